// Pooled HTTP/1.1 connections to one address.

import http from "node:http";
import https from "node:https";
import { getDefaultAutoSelectFamilyAttemptTimeout } from "node:net";
import { type ConnectionOptions, createSecureContext, TLSSocket } from "node:tls";
import { urlToHttpOptions } from "node:url";
import { Host } from "./host.js";

/**
 * Further calls queue for as long as the address keeps answering. Otherwise a burst would time out on its own
 * connections and look like an outage.
 */
const CONNECTIONS_MAX = 128;
/** Room for the 10,000 overrides of a domain. A longer response fails the attempt. */
const RESPONSE_LENGTH_MAX = 32 * 1024 * 1024;
/** A timeout passes in this many timer ticks. However long the event loop is blocked, that costs the address one. */
const TICKS = 10;

export interface Response {
  status: number;
  headers: http.IncomingHttpHeaders;
  text: string;
}

export class Endpoint {
  avoidUntil = 0;
  notReadyUntil = 0;
  /** The start of the first attempt that a caller abandoned after the last answer. */
  unansweredSince?: number;
  #answeredAt = 0;
  #failedAt = 0;
  #calls = 0;
  readonly #queue: (() => void)[] = [];
  readonly #host = new Host();
  readonly #agent: http.Agent;
  readonly #target: http.RequestOptions;
  readonly #headers: http.OutgoingHttpHeaders;

  constructor(
    readonly address: string,
    tls?: ConnectionOptions,
    apiKey?: string,
  ) {
    const socketPath = /^unix:(?:\/\/)?(\/[^/].*)$/.exec(address)?.[1];
    if (!socketPath && !(/^https?:\/\/[^/@]+\/?$/i.test(address) && URL.canParse(address))) {
      throw new TypeError(
        `addresses: cannot use "${address}"; write http://HOST:PORT, https://HOST:PORT or unix:/PATH`,
      );
    }
    const { protocol, hostname, port } = urlToHttpOptions(new URL(address));
    if (tls && protocol === "http:") throw new TypeError(`tls: ${address} is not encrypted; write https://`);
    if (typeof tls?.ca === "string" && !tls.ca.includes("-----BEGIN")) {
      throw new TypeError('tls.ca: use the contents of the file, such as readFileSync("ca.pem")');
    }
    const pool = { keepAlive: true, maxFreeSockets: CONNECTIONS_MAX };
    this.#agent =
      protocol === "https:"
        ? new https.Agent({ secureContext: createSecureContext(tls), ...tls, ALPNProtocols: ["http/1.1"], ...pool })
        : new http.Agent(pool);
    this.#target = {
      ...(socketPath ? { socketPath } : { protocol, hostname, port }),
      method: "POST",
      agent: this.#agent,
    };
    this.#headers = { "content-type": "application/json", ...(apiKey && { "x-leasehold-key": apiKey }) };
  }

  async post(path: string, body: Buffer, timeoutMs: number, signal?: AbortSignal): Promise<Response> {
    const queuedAt = performance.now();
    if (++this.#calls > CONNECTIONS_MAX) await new Promise<void>((resume) => this.#queue.push(resume));
    try {
      if (this.#failedAt - Math.max(queuedAt, this.#answeredAt) >= timeoutMs) throw new Error("timed out");
      const started = performance.now();
      const response = await this.#send(path, body, timeoutMs, signal).catch((error) => {
        if (signal?.aborted) throw error;
        this.#failedAt = performance.now();
        // If the machine has died, each idle connection would cost another call its timeout.
        if (this.#answeredAt < started) this.closeIdle();
        throw error;
      });
      this.#answeredAt = performance.now();
      return response;
    } finally {
      this.#calls--;
      this.#queue.shift()?.();
    }
  }

  #send(path: string, body: Buffer, remainingMs: number, signal?: AbortSignal): Promise<Response> {
    return new Promise((resolve, reject) => {
      const timeoutMs = Math.max(1, Math.floor(remainingMs));
      const tickMs = Math.ceil(timeoutMs / TICKS);
      const headers = { ...this.#headers, "content-length": body.length };
      // An IP address that drops packets must leave time for the next.
      const attemptMs = Math.min(getDefaultAutoSelectFamilyAttemptTimeout(), Math.ceil(timeoutMs / 2));
      const connecting = { lookup: this.#host.lookup(timeoutMs), autoSelectFamilyAttemptTimeout: attemptMs };
      const request = http.request({ ...this.#target, ...connecting, path, headers, signal });
      let tickedAt = performance.now();
      const timer = setInterval(() => {
        tickedAt = performance.now();
        remainingMs -= tickMs;
        // Timers run before I/O. Read a response that has arrived before giving up.
        if (remainingMs <= 0) setImmediate(() => request.destroy(new Error("timed out")));
      }, tickMs);
      request.on("close", () => clearInterval(timer));
      request.on("error", (error: NodeJS.ErrnoException) => {
        // Node also gives up on an IP address if the event loop was blocked. Nothing has been sent.
        if (error instanceof AggregateError && error.errors[0]?.code === "ETIMEDOUT") {
          const leftMs = Math.min(remainingMs, timeoutMs - attemptMs);
          if (leftMs > 0) return resolve(this.#send(path, body, leftMs, signal));
        }
        if (!request.reusedSocket || !(error.code === "ECONNRESET" || error.code === "EPIPE")) return reject(error);
        // The server closed this idle connection, and probably the others.
        this.closeIdle();
        resolve(this.#send(path, body, remainingMs, signal));
      });
      request.on("response", (response) => {
        let text = "";
        response.setEncoding("utf8").on("error", reject);
        response.on("data", (chunk: string) => {
          text += chunk;
          if (text.length > RESPONSE_LENGTH_MAX) request.destroy(new Error("the response is too long"));
        });
        response.on("end", () => resolve({ status: response.statusCode ?? 0, headers: response.headers, text }));
      });
      const write = () => {
        const leftMs = remainingMs - Math.min(tickMs, performance.now() - tickedAt);
        request.setHeader("x-request-timeout-ms", Math.max(1, Math.floor(leftMs))).end(body);
      };
      // Connecting uses up part of the timeout.
      request.on("socket", (socket) => {
        if (!socket.connecting) return write();
        socket.once("connect", () => this.#host.connected(socket));
        socket.once(socket instanceof TLSSocket ? "secureConnect" : "connect", write);
      });
    });
  }

  closeIdle(): void {
    for (const socket of Object.values(this.#agent.freeSockets).flat()) socket?.destroy();
  }
}

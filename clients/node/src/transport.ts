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
/** An address that failed, or whose server is not ready, is probed at most once in this time. */
const PROBE_INTERVAL_MS = 5000;

interface SendOptions {
  signal?: AbortSignal;
  /** The process may exit without the response. */
  unref?: boolean;
}

export interface Response {
  status: number;
  headers: http.IncomingHttpHeaders;
  text: string;
}

export class Endpoint {
  /** Zero if the address has answered since it failed. */
  failedAt = 0;
  /** The call that found the server not ready. Only a probe clears it, because other calls may need no node. */
  notReadyFor?: Buffer;
  probeAt = 0;
  /** Set while a probe runs. */
  probe?: AbortController;
  /** The start of the first attempt that a caller abandoned after the last answer. */
  unansweredSince?: number;
  #answeredAt = 0;
  #erroredAt = 0;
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

  get isWorking(): boolean {
    return !this.failedAt && !this.notReadyFor;
  }

  markFailed(): void {
    if (this.isWorking) this.postponeProbe();
    this.failedAt = performance.now();
  }

  markNotReady(body: Buffer): void {
    if (this.isWorking) this.postponeProbe();
    this.notReadyFor = body;
  }

  postponeProbe(): void {
    this.probeAt = performance.now() + PROBE_INTERVAL_MS;
  }

  async post(path: string, body: Buffer, timeoutMs: number, options: SendOptions): Promise<Response> {
    const queuedAt = performance.now();
    if (++this.#calls > CONNECTIONS_MAX) await new Promise<void>((resume) => this.#queue.push(resume));
    try {
      if (this.#erroredAt - Math.max(queuedAt, this.#answeredAt) >= timeoutMs) throw new Error("timed out");
      const started = performance.now();
      const response = await this.#send(path, body, timeoutMs, options).catch((error) => {
        if (options.signal?.aborted) throw error;
        this.#erroredAt = performance.now();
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

  #send(path: string, body: Buffer, remainingMs: number, options: SendOptions): Promise<Response> {
    return new Promise((resolve, reject) => {
      const timeoutMs = Math.max(1, Math.floor(remainingMs));
      const tickMs = Math.ceil(timeoutMs / TICKS);
      const headers = { ...this.#headers, "content-length": body.length };
      // An IP address that drops packets must leave time for the next.
      const attemptMs = Math.min(getDefaultAutoSelectFamilyAttemptTimeout(), Math.ceil(timeoutMs / 2));
      const connecting = { lookup: this.#host.lookup(timeoutMs), autoSelectFamilyAttemptTimeout: attemptMs };
      const request = http.request({ ...this.#target, ...connecting, path, headers, signal: options.signal });
      let tickedAt = performance.now();
      const timer = setInterval(() => {
        tickedAt = performance.now();
        remainingMs -= tickMs;
        // Timers run before I/O. Read a response that has arrived before giving up.
        if (remainingMs <= 0) setImmediate(() => request.destroy(new Error("timed out")));
      }, tickMs);
      if (options.unref) timer.unref();
      request.on("close", () => clearInterval(timer));
      request.on("error", (error: NodeJS.ErrnoException) => {
        // Node also gives up on an IP address if the event loop was blocked. Nothing has been sent.
        if (error instanceof AggregateError && error.errors[0]?.code === "ETIMEDOUT") {
          const leftMs = Math.min(remainingMs, timeoutMs - attemptMs);
          if (leftMs > 0) return resolve(this.#send(path, body, leftMs, options));
        }
        if (!request.reusedSocket || !(error.code === "ECONNRESET" || error.code === "EPIPE")) return reject(error);
        // The server closed this idle connection, and probably the others.
        this.closeIdle();
        resolve(this.#send(path, body, remainingMs, options));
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
        if (options.unref) socket.unref();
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

// What all middleware shares: a request's attributes, the response to a denial, and settling its reservation.

import { isUtf8 } from "node:buffer";
import { type IncomingMessage, type ServerResponse, STATUS_CODES } from "node:http";
import type { Socket } from "node:net";
import { AddressResolver } from "./address.js";
import { Client } from "./client.js";
import { Hold } from "./hold.js";
import { type Attributes, type Limits, RejectedError } from "./messages.js";
import { checkOptions, list } from "./options.js";
import { abortOnClose, closeIfUpgrade, settleBeforeResponse } from "./response.js";

export interface MiddlewareOptions<Request> {
  client: Client;
  /** Adds to the default attributes, or replaces some. */
  attributes?: (request: Request) => Attributes | Promise<Attributes>;
  cost?: (request: Request) => number | Promise<number>;
  /** The customer's own limits. */
  limits?: (request: Request) => Limits | undefined | Promise<Limits | undefined>;
  /** Requests that pass without a check, even during an outage. */
  skip?: (request: Request) => boolean | Promise<boolean>;
  /** By rule name, or "*" for the other rules: the response statuses that count. The rest are free. */
  countIf?: Record<string, (status: number) => boolean>;
  /** A denied request is held and retried for up to this long. */
  maxWaitMs?: number;
  /** Networks, addresses or "unix". Without it, the framework's `request.ip` is the client. */
  trustedProxies?: string | readonly string[];
  forwardedHeader?: string;
  ipv6Prefix?: number;
}

interface Admission {
  headers: Record<string, string>;
  /** The response, if the request must not reach the application. */
  refusal?: { status: number; body: Buffer };
}

export class Gate<Request extends Pick<IncomingMessage, "headers" | "method" | "socket"> & { ip?: string }> {
  readonly #addresses: AddressResolver;
  readonly #countIf: Map<string, (status: number) => boolean>;

  constructor(
    private readonly options: MiddlewareOptions<Request>,
    private readonly pathAndRoute: (request: Request) => Attributes,
  ) {
    if (!(options?.client instanceof Client)) throw new TypeError("client: pass { client: new Client(...) }");
    const { countIf = {} } = options;
    if (typeof countIf !== "object" || Object.values(countIf).some((counts) => typeof counts !== "function")) {
      throw new TypeError('countIf: map rule names to functions, such as { "*": (status) => status < 500 }');
    }
    checkOptions(options, {
      client: "object",
      attributes: "function",
      cost: "function",
      limits: "function",
      skip: "function",
      countIf: "object",
      maxWaitMs: "number",
      trustedProxies: "string or object",
      forwardedHeader: "string",
      ipv6Prefix: "number",
    });
    this.#countIf = new Map(Object.entries(countIf));
    this.#addresses = new AddressResolver(
      list(options.trustedProxies),
      options.forwardedHeader?.toLowerCase(),
      options.ipv6Prefix,
    );
  }

  async admit(request: Request, response: ServerResponse): Promise<Admission> {
    const admission = await this.#decide(request, response);
    if (admission.refusal) closeIfUpgrade(response);
    return admission;
  }

  async #decide(request: Request, response: ServerResponse): Promise<Admission> {
    const { options } = this;
    const { client, maxWaitMs } = options;
    if (options.skip && (await options.skip(request))) return { headers: {} };
    // A request from Fastify's `injectWS` has no socket.
    const socket = request.socket ?? response.socket;
    if (hasLostPeer(socket)) return refusal(503);
    const attributes = { ...this.#attributes(request, socket), ...(await options.attributes?.(request)) };
    const cost = (await options.cost?.(request)) ?? 1;
    const limits = await options.limits?.(request);
    // Without a request id and a full reservation, a sidecar can answer from its leases.
    const call = { attributes, slots_only: this.#countIf.size === 0 || cost === 0 };
    let closed: AbortSignal | undefined;
    const watchClose = () => (closed ??= abortOnClose(socket, response));
    const signal = maxWaitMs ? watchClose() : undefined;
    try {
      const decision = await client.decide("reserve", call, { cost, limits, maxWaitMs, signal }, undefined, watchClose);
      if (!decision.allowed) return refusal(decision.status, decision.headers);
      if (decision.reservation) {
        const hold = new Hold(client, decision);
        if (socket.destroyed || response.writableEnded) {
          // The events that would release the slot may have passed.
          await hold.cancel();
          return refusal(503);
        }
        const hasSlot = decision.matched.some((rule) => rule.algorithm === "concurrency");
        settleBeforeResponse(socket, response, hasSlot, (status) =>
          this.#settle(hold, status).catch((error) => client.warn("settling failed", error)),
        );
      }
      return { headers: decision.headers };
    } catch (error) {
      if (closed?.aborted) return refusal(503);
      if (!(error instanceof RejectedError)) throw error;
      client.warn("request refused", error);
      return refusal([400, 413].includes(error.serverStatus) ? 400 : 500);
    }
  }

  #attributes(request: Request, socket: Socket): Attributes {
    const { headers, method } = request;
    const peer = this.options.trustedProxies ? socket.remoteAddress : request.ip;
    return {
      // Frameworks answer HEAD with the GET handler.
      method: method === "HEAD" ? "GET" : method,
      ...this.pathAndRoute(request),
      host: hostName(String(headers[":authority"] ?? headers.host ?? "")) || null,
      ip: this.#addresses.resolve(peer ?? "", String(headers[this.#addresses.header] ?? "")),
      api_key: asText(String(headers["x-api-key"] ?? "")) || null,
    };
  }

  /** A request without a status stays charged. */
  async #settle(hold: Hold, status?: number): Promise<void> {
    try {
      for (const { rule } of hold.decision.matched) {
        const counts = this.#countIf.get(rule) ?? this.#countIf.get("*");
        if (counts && status && !counts(status)) hold.costs[rule] = 0;
      }
    } finally {
      await hold.release();
    }
  }
}

/** Keeps what another limiter has set: its list items, and its X-RateLimit-* if it has less remaining. */
export function headersToSet(
  own: Record<string, string>,
  response: { getHeader(name: string): unknown },
): Record<string, string> {
  const isLooser = Number(response.getHeader("x-ratelimit-remaining")) < Number(own["x-ratelimit-remaining"]);
  const headers: Record<string, string> = {};
  for (const [name, value] of Object.entries(own)) {
    const items = (name === "ratelimit" || name === "ratelimit-policy") && response.getHeader(name);
    if (!(isLooser && name.startsWith("x-ratelimit-"))) headers[name] = items ? `${items}, ${value}` : value;
  }
  return headers;
}

/** Drops the port even if it is malformed, as frameworks do. */
function hostName(host: string): string {
  return (/^\[[^\]]*\]?|^[^:]*/.exec(host)?.[0] ?? "").replace(/\.$/, "").toLowerCase();
}

/** Reads a header's bytes as UTF-8, or else as Latin-1, as Node does. Fastify's `inject` can pass any text. */
function asText(header: string): string {
  const bytes = Buffer.from(header, "latin1");
  return isUtf8(bytes) && bytes.toString("latin1") === header ? bytes.toString() : header;
}

/** A reset or closed TCP connection has no peer address, and must not pass for a Unix socket. */
function hasLostPeer(socket: Socket): boolean {
  return !socket.remoteAddress && (socket.destroyed || Boolean(socket.localAddress));
}

function refusal(status: number, headers: Record<string, string> = {}): Admission {
  return {
    headers: { ...headers, "content-type": "application/problem+json", "cache-control": "no-store" },
    refusal: { status, body: Buffer.from(JSON.stringify({ title: STATUS_CODES[status], status })) },
  };
}

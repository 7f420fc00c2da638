// The client: failover, deadlines and waiting.

import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import type { ConnectionOptions } from "node:tls";
import {
  type Attributes,
  type Decision,
  decisionOf,
  decode,
  encode,
  fallback,
  RejectedError,
  type Reply,
  UnavailableError,
} from "./messages.js";
import { checkOptions, list } from "./options.js";
import { Endpoint } from "./transport.js";

/** An address that failed is tried last for this long. */
const AVOID_MS = 5000;
/** Each kind of warning is logged at most once in this time. */
const WARNING_INTERVAL_MS = 10_000;
/** Spreads the retries of callers that wait for the same token. */
const JITTER_MS = 20;
/** Node fires a longer timer at once. */
const TIMER_MS_MAX = 2 ** 31 - 1;

export interface ClientOptions {
  /** In order of preference. */
  addresses: string | readonly string[];
  domain: string;
  /** Decides a check that no address answers. */
  onUnavailable: "allow" | "deny";
  /** For one call, over all addresses. The default is 1000. */
  timeoutMs?: number;
  apiKey?: string;
  tls?: ConnectionOptions;
  /** The default is `console`. */
  logger?: { warn(message: string): void };
}

export interface CheckOptions {
  cost?: number;
  /** A retry with the same id is charged once. */
  requestId?: string;
  /** Retries a denial for up to this long. */
  maxWaitMs?: number;
  signal?: AbortSignal;
}

export interface UsageOptions {
  cost?: number;
  /** Only this rule, instead of all that match. */
  rule?: string;
  requestId?: string;
}

/** Connects on first use. Share one in a process. */
export class Client {
  readonly #options: ClientOptions;
  readonly #timeoutMs: number;
  readonly #endpoints: Endpoint[];
  readonly #warnedAt = new Map<string, number>();

  constructor(options: ClientOptions) {
    checkOptions(options, {
      addresses: "string or object",
      domain: "string",
      onUnavailable: "string",
      timeoutMs: "number",
      apiKey: "string",
      tls: "object",
      logger: "object",
    });
    const { addresses, domain, onUnavailable, timeoutMs = 1000, tls } = options;
    const apiKey = options.apiKey?.trim() ?? "";
    if (!addresses?.length) throw new TypeError("addresses: name at least one, such as http://127.0.0.1:7600");
    if (!domain) throw new TypeError("domain: name the domain of your rules");
    if (onUnavailable !== "allow" && onUnavailable !== "deny") {
      throw new TypeError('onUnavailable: choose "allow" (fail open) or "deny" (fail closed)');
    }
    if (timeoutMs < 1 || timeoutMs > TIMER_MS_MAX) throw new TypeError(`timeoutMs: use 1 to ${TIMER_MS_MAX}`);
    if (/[^ -~]/.test(apiKey)) throw new TypeError("apiKey: use the one line that `leasehold certs key` prints");
    this.#options = { ...options };
    this.#timeoutMs = timeoutMs;
    this.#endpoints = list(addresses).map((address) => new Endpoint(address, tls, apiKey));
  }

  /** Charges a request. Always waits for a shaper's turn. */
  async check(attributes: Attributes, options: CheckOptions = {}): Promise<Decision> {
    const { cost = 1, requestId, maxWaitMs = 0, signal } = options;
    checkCost(cost);
    checkOptions(options, { cost: "number", requestId: "string", maxWaitMs: "number", signal: "object" });
    const waitUntil = performance.now() + maxWaitMs;
    for (let attempt = 0; ; attempt++) {
      // The server repeats a denial for the same id.
      const id = requestId && attempt > 0 ? `${requestId}#${attempt}` : requestId;
      const decision = await this.#checkOnce(attributes, cost, id, signal);
      const remainingMs = waitUntil - performance.now();
      if (decision.retryAfterMs === undefined || decision.retryAfterMs > remainingMs) return decision;
      await sleep(Math.min(decision.retryAfterMs + Math.random() * JITTER_MS, remainingMs, TIMER_MS_MAX), null, {
        signal,
      });
    }
  }

  /** Tests whether one more request would pass. Charges nothing. */
  peek(attributes: Attributes): Promise<Decision> {
    return this.check(attributes, { cost: 0 });
  }

  /** Records usage, even beyond the limit. */
  report(attributes: Attributes, options: UsageOptions = {}): Promise<void> {
    return this.#record("report", attributes, options);
  }

  /** Returns tokens. */
  refund(attributes: Attributes, options: UsageOptions = {}): Promise<void> {
    return this.#record("refund", attributes, options);
  }

  /** Resets the counter of every matching rule, or only that of `rule`. */
  async reset(attributes: Attributes, options: { rule?: string } = {}): Promise<void> {
    checkOptions(options, { rule: "string" });
    await this.#call("reset", attributes, options);
  }

  /** Closes the idle connections. They never keep the process alive. */
  close(): void {
    for (const endpoint of this.#endpoints) endpoint.closeIdle();
  }

  /** @internal */
  warn(kind: string, detail: unknown): void {
    const now = performance.now();
    if (now - (this.#warnedAt.get(kind) ?? -Infinity) < WARNING_INTERVAL_MS) return;
    this.#warnedAt.set(kind, now);
    (this.#options.logger ?? console).warn(`leasehold: ${kind}: ${describe(detail)}`);
  }

  async #checkOnce(attributes: Attributes, cost: number, id?: string, signal?: AbortSignal): Promise<Decision> {
    try {
      const reply = await this.#call("check", attributes, { cost, request_id: id }, signal);
      const decision = decisionOf(reply);
      if (decision.allowed && cost > 0 && reply.body.wait_ms)
        await sleep(Math.min(reply.body.wait_ms, TIMER_MS_MAX), null, { signal });
      return decision;
    } catch (error) {
      if (!(error instanceof UnavailableError)) throw error;
      this.warn(`unavailable, so checks ${this.#options.onUnavailable}`, error);
      return fallback(this.#options.onUnavailable === "allow");
    }
  }

  async #record(operation: string, attributes: Attributes, options: UsageOptions): Promise<void> {
    // The id keeps a failover from applying it twice.
    const { cost = 1, rule, requestId = randomUUID() } = options;
    checkCost(cost);
    checkOptions(options, { cost: "number", rule: "string", requestId: "string" });
    await this.#call(operation, attributes, { cost, rule, request_id: requestId });
  }

  async #call(operation: string, attributes: Attributes, fields: object, signal?: AbortSignal): Promise<Reply> {
    const { domain } = this.#options;
    const body = encode(attributes, { domain, ...fields });
    const now = performance.now();
    let remainingMs = this.#timeoutMs;
    const endpoints = this.#endpoints.toSorted((a, b) => Math.max(a.avoidUntil, now) - Math.max(b.avoidUntil, now));
    const failures: string[] = [];
    for (const endpoint of endpoints) {
      // An address that hangs must leave time for the next.
      const timeoutMs = endpoint === endpoints.at(-1) ? remainingMs : remainingMs / 2;
      const started = performance.now();
      try {
        const reply = decode(operation, await endpoint.post(`/v1/${operation}`, body, timeoutMs, signal));
        endpoint.avoidUntil = 0;
        if (failures.length > 0) this.warn("failed over", failures.join("; "));
        if (reply.body.unknown_domain) this.warn("nothing is limited", `the domain "${domain}" has no rules`);
        return reply;
      } catch (error) {
        if (error instanceof RejectedError || signal?.aborted) throw error;
        remainingMs -= Math.min(timeoutMs, performance.now() - started);
        endpoint.avoidUntil = performance.now() + AVOID_MS;
        failures.push(`${endpoint.address}: ${describe(error)}`);
      }
    }
    throw new UnavailableError(failures.join("; "));
  }
}

/** JSON turns NaN and Infinity into null, which would cost 1. */
function checkCost(cost: number): void {
  if (!Number.isSafeInteger(cost) || cost < 0) throw new RejectedError(400, "cost: send a whole number from 0");
}

function describe(error: unknown): string {
  if (error instanceof AggregateError) return error.errors.map(describe).join(", ");
  return error instanceof Error ? error.message : String(error);
}

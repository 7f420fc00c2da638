// The client: failover, deadlines and waiting.

import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import type { ConnectionOptions } from "node:tls";
import { Backlog } from "./backlog.js";
import { Hold } from "./hold.js";
import {
  type Attributes,
  type Call,
  type Decision,
  DeniedError,
  decisionOf,
  decode,
  encode,
  fallback,
  type Limits,
  lacksOnlySlots,
  NOT_READY_HEADER,
  type Override,
  overridesOf,
  RejectedError,
  type Reply,
  UnavailableError,
  type Usage,
  usageOf,
} from "./messages.js";
import { checkOptions, list, TIMER_MS_MAX } from "./options.js";
import { probeIfDue } from "./probe.js";
import { AdmittedIds, attemptId, jitterOf, needsNewId } from "./request-ids.js";
import { Endpoint } from "./transport.js";

/** Each kind of warning is logged at most once in this time. */
const WARNING_INTERVAL_MS = 10_000;
/** Spreads the retries of callers that wait for the same token. */
const JITTER_MS = 20;
/** The pause between attempts to get a slot doubles within these bounds. Jitter shortens it by up to half. */
const SLOT_BACKOFF_MS_MIN = 25;
const SLOT_BACKOFF_MS_MAX = 250;
/** How often closing looks whether everything is settled. */
const CLOSE_POLL_MS = 5;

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
  limits?: Limits;
  /** A retry with the same id is charged once. */
  requestId?: string;
  /** Retries a denial for up to this long. */
  maxWaitMs?: number;
  signal?: AbortSignal;
}

export interface ReportOptions {
  cost?: number;
  limits?: Limits;
  /** Only this rule, instead of all that match. */
  rule?: string;
  requestId?: string;
}

export interface SettleOptions {
  /** The true cost, for every rule. Without it, the estimate stands. */
  cost?: number;
  /** The true cost for single rules. */
  costs?: Record<string, number>;
}

export interface OverrideOptions {
  burst?: number;
  /** Without it, the override never expires. */
  ttlMs?: number;
}

/** Connects on first use. Share one in a process. */
export class Client {
  /** @internal */
  readonly backlog = new Backlog(this);
  /** @internal The holds and calls that closing waits for. */
  readonly unsettled = new Set<Hold | Call | Promise<unknown>>();
  readonly #options: ClientOptions;
  readonly #timeoutMs: number;
  readonly #endpoints: Endpoint[];
  readonly #admittedIds = new AdmittedIds();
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
  check(attributes: Attributes, options: CheckOptions = {}): Promise<Decision> {
    return this.decide("check", { attributes }, options);
  }

  /** Tests whether one more request would pass. Charges nothing. */
  peek(attributes: Attributes, options: { limits?: Limits } = {}): Promise<Decision> {
    return this.check(attributes, { ...options, cost: 0 });
  }

  /** Like `check`, but `cost` is an estimate, and concurrency rules give a slot. Settle the `reservation`. */
  reserve(attributes: Attributes, options: CheckOptions = {}): Promise<Decision> {
    // The id keeps a failover from reserving twice.
    return this.decide("reserve", { attributes }, options, options.requestId || randomUUID());
  }

  /** Charges the true cost and releases slots. False if the reservation is not open. */
  async settle(reservation: string | undefined, options: SettleOptions = {}): Promise<boolean> {
    checkOptions(options, { cost: "number", costs: "object" });
    return !!reservation && (await this.#send("settle", { reservation, ...options })).body.settled;
  }

  /** Restarts the time until the reservation expires. False if it is not open. */
  renew(reservation: string | undefined): Promise<boolean> {
    return this.renewWithin(reservation, Infinity);
  }

  /** @internal */
  async renewWithin(reservation: string | undefined, withinMs: number): Promise<boolean> {
    return !!reservation && (await this.#send("renew", { reservation }, undefined, withinMs)).body.renewed;
  }

  /** Reserves, renews slots while `work` runs, and settles however it ends. Throws DeniedError if not allowed. */
  async hold<T>(attributes: Attributes, work: (hold: Hold) => T | Promise<T>, options: CheckOptions = {}): Promise<T> {
    if (typeof work !== "function") throw new TypeError("work: call hold(attributes, async (hold) => ..., options)");
    const decision = await this.reserve(attributes, options);
    if (!decision.allowed) throw new DeniedError(decision);
    const hold = new Hold(this, decision);
    try {
      return await work(hold);
    } finally {
      await hold.release();
    }
  }

  /** Records usage, even beyond the limit. */
  report(attributes: Attributes, options: ReportOptions = {}): Promise<void> {
    return this.#record("report", attributes, options);
  }

  /** Returns tokens. */
  refund(attributes: Attributes, options: ReportOptions = {}): Promise<void> {
    return this.#record("refund", attributes, options);
  }

  /** Resets the counter of every matching rule, or only that of `rule`. */
  async reset(attributes: Attributes, options: { rule?: string } = {}): Promise<void> {
    checkOptions(options, { rule: "string" });
    await this.#call("reset", { attributes, ...options });
  }

  /** Lists every rule that counts by these attributes. */
  async usage(attributes: Attributes, options: { limits?: Limits } = {}): Promise<Usage[]> {
    checkOptions(options, { limits: "object" });
    return usageOf(await this.#call("usage", { attributes, ...options }));
  }

  /** Stores a rate, "unlimited", "blocked" or a number of slots. Needs an admin listener. */
  async setOverride(
    rule: string,
    attributes: Attributes,
    limit: string | number,
    options: OverrideOptions = {},
  ): Promise<void> {
    checkOptions(options, { burst: "number", ttlMs: "number" });
    await this.#call("overrides/set", { rule, attributes, limit, burst: options.burst, ttl_ms: options.ttlMs });
  }

  /** Lists the domain's stored overrides. Needs an admin listener. */
  async listOverrides(): Promise<Override[]> {
    return overridesOf(await this.#call("overrides/list", {}));
  }

  /** Throws RejectedError with `serverStatus` 404 if there is none. Needs an admin listener. */
  async removeOverride(rule: string, attributes: Attributes): Promise<void> {
    await this.#call("overrides/remove", { rule, attributes });
  }

  /**
   * Waits up to `timeoutMs` for holds to be settled, then stops retrying and closes the idle connections. It never
   * rejects. Await it before `process.exit`; a process that ends by itself does not need it.
   */
  async close(): Promise<void> {
    const deadline = performance.now() + this.#timeoutMs;
    // Open holds count too, because a server reports that it has closed before its responses do.
    while ((this.unsettled.size > 0 || this.backlog.isAdvancing) && performance.now() < deadline) {
      await sleep(CLOSE_POLL_MS);
    }
    this.backlog.clear();
    for (const endpoint of this.#endpoints) {
      endpoint.probe?.abort();
      endpoint.closeIdle();
    }
  }

  /** @internal */
  warn(kind: string, detail: unknown): void {
    const now = performance.now();
    if (now - (this.#warnedAt.get(kind) ?? -Infinity) < WARNING_INTERVAL_MS) return;
    this.#warnedAt.set(kind, now);
    (this.#options.logger ?? console).warn(`leasehold: ${kind}: ${describe(detail)}`);
  }

  /** @internal */
  get failsOpen(): boolean {
    return this.#options.onUnavailable === "allow";
  }

  /** @internal `turnSignal` ends only the wait for a shaper's turn, and is made only if there is one. */
  async decide(
    operation: "check" | "reserve",
    call: Call,
    options: CheckOptions,
    requestId = options.requestId,
    turnSignal?: () => AbortSignal,
  ): Promise<Decision> {
    const { cost = 1, limits, maxWaitMs = 0, signal } = options;
    checkCost(cost);
    checkOptions(options, {
      cost: "number",
      limits: "object",
      requestId: "string",
      maxWaitMs: "number",
      signal: "object",
    });
    const waitUntil = performance.now() + maxWaitMs;
    // Under the caller's id, its retry may hold the same reservation.
    const mayCancel = operation === "reserve" && !options.requestId;
    let attempt = 0;
    let backoffMs = SLOT_BACKOFF_MS_MIN;
    let unresolved: Decision | undefined;
    for (;;) {
      const id = attemptId(requestId, attempt);
      const sent = { ...call, cost, limits, request_id: id };
      const decision = await this.#decideOnce(operation, sent, mayCancel, signal, turnSignal);
      if (unresolved && decision.degraded && !decision.reservation) {
        decision.reservation = unresolved.reservation;
        decision.expiresInMs = unresolved.expiresInMs;
      }
      let idIsSpent = needsNewId(decision);
      if (mayCancel && !decision.allowed && decision.reservation) {
        // What a failure mode refused may still have been charged.
        this.backlog.add(decision.reservation, { cost: 0 });
        decision.reservation = decision.expiresInMs = undefined;
        idIsSpent = true;
      }
      const remainingMs = waitUntil - performance.now();
      const { retryAfterMs } = decision;
      let pauseMs: number;
      if (remainingMs > 0 && lacksOnlySlots(decision)) {
        pauseMs = backoffMs * (1 - jitterOf(id) / 2);
        backoffMs = Math.min(2 * backoffMs, SLOT_BACKOFF_MS_MAX);
      } else if (retryAfterMs !== undefined && retryAfterMs <= remainingMs) {
        pauseMs = retryAfterMs + Math.random() * JITTER_MS;
      } else {
        if (options.requestId) {
          decision.requestId = id;
          this.#admittedIds.record(options.requestId, decision);
        }
        return decision;
      }
      await sleep(Math.min(pauseMs, remainingMs, TIMER_MS_MAX), null, { signal });
      if (idIsSpent) attempt++;
      unresolved = idIsSpent ? undefined : decision;
    }
  }

  async #decideOnce(
    operation: string,
    call: Call,
    mayCancel: boolean,
    signal?: AbortSignal,
    turnSignal?: () => AbortSignal,
  ): Promise<Decision> {
    signal?.throwIfAborted();
    if (operation === "reserve") this.unsettled.add(call);
    try {
      // Only the response has the id that releases a slot, so it is read even if the caller aborts.
      const reply = await this.#call(operation, call, mayCancel ? undefined : signal);
      const decision = decisionOf(reply);
      const waitMs = decision.allowed && call.cost ? (reply.body.wait_ms ?? 0) : 0;
      if (waitMs || signal?.aborted) await this.#waitForTurn(decision, waitMs, mayCancel, signal ?? turnSignal?.());
      return decision;
    } catch (error) {
      if (!(error instanceof UnavailableError)) throw error;
      signal?.throwIfAborted();
      this.warn(`unavailable, so checks ${this.#options.onUnavailable}`, error);
      return fallback(this.failsOpen);
    } finally {
      this.unsettled.delete(call);
    }
  }

  async #waitForTurn(decision: Decision, waitMs: number, mayCancel: boolean, signal?: AbortSignal): Promise<void> {
    const hold = new Hold(this, decision);
    try {
      await sleep(Math.min(waitMs, TIMER_MS_MAX), null, { signal });
    } catch (error) {
      if (mayCancel) await hold.cancel();
      throw error;
    } finally {
      hold.forget();
    }
  }

  async #record(operation: string, attributes: Attributes, options: ReportOptions): Promise<void> {
    const { cost = 1, limits, rule } = options;
    // The id keeps a failover from applying it twice.
    const requestId = options.requestId || randomUUID();
    checkCost(cost);
    checkOptions(options, { cost: "number", limits: "object", rule: "string", requestId: "string" });
    const id = operation === "refund" ? this.#admittedIds.resolve(requestId) : requestId;
    const { body } = await this.#call(operation, { attributes, cost, limits, rule, request_id: id }).catch((error) => {
      throw error instanceof UnavailableError ? new UnavailableError(error.message, id) : error;
    });
    // The caller decides on a retry: this server keeps trying the owner, and another region may not know the id.
    if (body.matched.some(({ source, shadow }) => source === "fallback" && !shadow)) {
      throw new UnavailableError(`the owner has not recorded the ${operation}`, id);
    }
  }

  #call(operation: string, call: Call, signal?: AbortSignal): Promise<Reply> {
    return this.#send(operation, { domain: this.#options.domain, ...call }, signal);
  }

  #startProbes(operation: string, body: Buffer): void {
    // A single address gets every call anyway, and a reservation's id has no attributes to peek at.
    if (this.#endpoints.length === 1 || operation === "settle" || operation === "renew") return;
    for (const endpoint of this.#endpoints) probeIfDue(endpoint, body, this.#timeoutMs);
  }

  async #send(operation: string, call: Call, signal?: AbortSignal, withinMs = Infinity): Promise<Reply> {
    const body = encode(call);
    let remainingMs = Math.min(this.#timeoutMs, withinMs);
    const endpoints = this.#endpoints.toSorted(
      (a, b) => a.failedAt - b.failedAt || Number(!!a.notReadyFor) - Number(!!b.notReadyFor),
    );
    this.#startProbes(operation, body);
    const failures: string[] = [];
    for (const endpoint of endpoints) {
      // An address that hangs must leave time for the next.
      const timeoutMs = endpoint === endpoints.at(-1) ? remainingMs : remainingMs / 2;
      const started = performance.now();
      try {
        const reply = decode(operation, await endpoint.post(`/v1/${operation}`, body, timeoutMs, { signal }));
        endpoint.failedAt = 0;
        endpoint.unansweredSince = undefined;
        if (NOT_READY_HEADER in reply.headers) {
          endpoint.markNotReady(body);
          this.warn("server not ready", endpoint.address);
        }
        if (failures.length > 0) this.warn("failed over", failures.join("; "));
        if (reply.body.unknown_domain) this.warn("nothing is limited", `the domain "${call.domain}" has no rules`);
        return reply;
      } catch (error) {
        if (error instanceof RejectedError) {
          endpoint.failedAt = 0;
          throw error;
        }
        if (signal?.aborted) {
          // Callers that all give up before the timeout must still get away from an address that hangs.
          endpoint.unansweredSince ??= started;
          if (performance.now() - endpoint.unansweredSince >= timeoutMs) endpoint.markFailed();
          throw error;
        }
        remainingMs -= Math.min(timeoutMs, performance.now() - started);
        endpoint.markFailed();
        failures.push(`${endpoint.address}: ${describe(error)}`);
      }
    }
    throw new UnavailableError(failures.join("; "));
  }
}

/** A cost may come from the end user, so a wrong one is a 400 and not a TypeError. */
function checkCost(cost: number): void {
  if (!Number.isSafeInteger(cost) || cost < 0) throw new RejectedError(400, "cost: send a whole number from 0");
}

function describe(error: unknown): string {
  if (error instanceof AggregateError) return error.errors.map(describe).join(", ");
  return error instanceof Error ? error.message : String(error);
}

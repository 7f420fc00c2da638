// Keeps a reservation open while work runs.

import type { Client, SettleOptions } from "./client.js";
import { type Decision, UnavailableError } from "./messages.js";
import { TIMER_MS_MAX } from "./options.js";

/** A reservation outlives one failed renewal. */
const RENEWALS_PER_TTL = 3;

/** A reservation that is renewed while a function runs, and settled when it ends. */
export class Hold {
  /** Set it to the true cost. Otherwise the estimate stands. */
  cost?: number;
  /** The true cost for single rules. */
  costs: Record<string, number> = {};
  readonly decision: Decision;
  readonly #client: Client;
  readonly #lost = new AbortController();
  #renewedAt = performance.now();
  #timer?: NodeJS.Timeout;
  #expiry?: NodeJS.Timeout;

  /** @internal */
  constructor(client: Client, decision: Decision) {
    this.#client = client;
    this.decision = decision;
    if (!decision.reservation || !decision.expiresInMs) return;
    client.unsettled.add(this);
    this.#schedule(decision.expiresInMs);
    this.#expectRenewal(decision.expiresInMs);
  }

  /** Aborts if the reservation has expired, so that another caller may have its slot. */
  get signal(): AbortSignal {
    return this.#lost.signal;
  }

  /** @internal An outage is no error, because the work is done. */
  async release(): Promise<void> {
    this.#stopRenewing();
    try {
      await this.#settle({ cost: this.cost, costs: this.costs });
    } catch (error) {
      // An invalid cost must not keep the slot.
      await this.#settle({}).catch(() => {});
      throw error;
    } finally {
      this.forget();
    }
  }

  /** @internal Returns a reservation whose caller has gone. */
  cancel(): Promise<void> {
    this.cost = 0;
    return this.release();
  }

  /** @internal Ends the hold without settling it. */
  forget(): void {
    this.#stopRenewing();
    this.#client.unsettled.delete(this);
  }

  #stopRenewing(): void {
    clearTimeout(this.#timer);
    clearTimeout(this.#expiry);
    this.#timer = undefined;
  }

  async #settle(options: SettleOptions): Promise<void> {
    const { reservation = "" } = this.decision;
    try {
      await this.#client.settle(reservation, options);
    } catch (error) {
      if (!(error instanceof UnavailableError)) throw error;
      this.#client.warn("settling failed", error);
      this.#client.backlog.add(reservation, { ...options, costs: { ...options.costs } });
    }
  }

  #schedule(ttlMs: number): void {
    this.#timer = setTimeout(() => this.#renew(ttlMs), Math.min(ttlMs / RENEWALS_PER_TTL, TIMER_MS_MAX)).unref();
  }

  async #renew(ttlMs: number): Promise<void> {
    const started = performance.now();
    // An address that hangs must leave time for the next before the reservation expires.
    const withinMs = Math.max(this.#renewedAt + ttlMs - started, ttlMs / RENEWALS_PER_TTL);
    const renewed = await this.#client
      .renewWithin(this.decision.reservation, withinMs)
      .catch((error) => this.#client.warn("renewal failed", error));
    if (!this.#timer) return;
    this.#schedule(ttlMs);
    if (renewed) {
      this.#renewedAt = started;
      this.#expectRenewal(ttlMs);
    } else if (renewed === false) this.#lose();
  }

  #expectRenewal(ttlMs: number): void {
    clearTimeout(this.#expiry);
    if (this.#client.failsOpen) return;
    const leftMs = this.#renewedAt + ttlMs - performance.now();
    if (leftMs <= 0) this.#lose();
    else this.#expiry = setTimeout(() => this.#expectRenewal(ttlMs), Math.min(leftMs, TIMER_MS_MAX)).unref();
  }

  #lose(): void {
    // What a failure mode allowed may never have had a slot.
    if (this.decision.degraded) return;
    this.#client.warn("reservation lost", "it was not renewed within the rule's reservation_ttl");
    this.#lost.abort(new Error("reservation lost"));
  }
}

// Keeps a reservation open while work runs.

import type { Client, SettleOptions } from "./client.js";
import { type Decision, RejectedError, UnavailableError } from "./messages.js";
import { TIMER_MS_MAX } from "./options.js";

/** A reservation outlives one failed renewal. */
const RENEWALS_PER_TTL = 3;

/** A reservation whose slots are renewed while a function runs. It is settled when that ends. */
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
    if (!decision.reservation) return;
    client.unsettled.add(this);
    if (!decision.expiresInMs) return;
    this.#schedule(decision.expiresInMs);
    this.#expectRenewal(decision.expiresInMs);
  }

  /** Aborts if the reservation has expired, so that another caller may have its slot. */
  get signal(): AbortSignal {
    return this.#lost.signal;
  }

  /** @internal Only an invalid cost is an error, because the work is done. */
  async release(): Promise<void> {
    this.#stopRenewing();
    try {
      const { cost, costs } = this;
      const settled = await this.#settle({ cost, costs });
      if (settled === false && (cost !== undefined || Object.keys(costs).length > 0) && !this.decision.degraded) {
        this.#client.warn("reservation not open", "the true cost is lost if the work outlasted reservation_ttl");
      }
    } catch (error) {
      // An invalid cost must not keep the slot.
      const retried = await this.#settle({}).catch((again: unknown) => again);
      if (!(retried instanceof RejectedError)) throw error;
      this.#client.warn("settling failed", retried);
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

  /** Returns whether the reservation was open, or undefined if it is left to the retries. */
  async #settle(options: SettleOptions): Promise<boolean | undefined> {
    const { reservation = "" } = this.decision;
    try {
      return await this.#client.settle(reservation, options);
    } catch (error) {
      if (!(error instanceof UnavailableError)) throw error;
      this.#client.warn("settling failed", error);
      this.#client.backlog.add(reservation, { ...options, costs: { ...options.costs } });
      return undefined;
    }
  }

  #schedule(ttlMs: number): void {
    this.#timer = setTimeout(() => this.#renew(ttlMs), Math.min(ttlMs / RENEWALS_PER_TTL, TIMER_MS_MAX)).unref();
  }

  async #renew(ttlMs: number): Promise<void> {
    const started = performance.now();
    // An address that hangs must leave time for the next before the reservation expires.
    const withinMs = Math.max(this.#renewedAt + ttlMs - started, ttlMs / RENEWALS_PER_TTL);
    const renewed = await this.#client.renewWithin(this.decision.reservation, withinMs).catch((error) => {
      this.#client.warn("renewal failed", error);
      return error instanceof RejectedError && error.serverStatus === 400 ? false : undefined;
    });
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
    const { degraded, matched } = this.decision;
    // What a failure mode allowed may never have had a slot.
    if (degraded || !matched.some(({ algorithm, shadow }) => algorithm === "concurrency" && !shadow)) return;
    this.#client.warn("reservation lost", "its renewal was refused, or failed for the rule's reservation_ttl");
    this.#lost.abort(new Error("reservation lost"));
  }
}

// Retries settlements in the background, one at a time, so that a recovering server gets no burst.

import { setTimeout as sleep } from "node:timers/promises";
import type { Client, SettleOptions } from "./client.js";
import { UnavailableError } from "./messages.js";

/** Outlasts a failover. After it, the estimate stays charged and the slot expires. */
const RETRY_MS = 30_000;
/** Bounds memory in an outage. Further settlements are dropped. */
const PENDING_MAX = 10_000;
const BACKOFF_MS_MIN = 100;
const BACKOFF_MS_MAX = 2000;

interface Settlement {
  reservation: string;
  options?: SettleOptions;
  until: number;
}

export class Backlog {
  /** Absent while no worker runs. A worker ends once this is no longer its own queue. */
  #pending?: Settlement[];
  #backoffMs = 0;

  constructor(private readonly client: Client) {}

  /** Settlements are pending, and the last attempt met no outage. */
  get isAdvancing(): boolean {
    return !!this.#pending && !this.#backoffMs;
  }

  add(reservation: string, options: SettleOptions): void {
    const settlement = { reservation, options, until: performance.now() + RETRY_MS };
    if (!this.#pending) {
      this.#pending = [settlement];
      void this.#drain(this.#pending);
    } else if (this.#pending.length < PENDING_MAX) this.#pending.push(settlement);
    else this.client.warn("settlement dropped", "too many are pending");
  }

  clear(): void {
    this.#pending = undefined;
  }

  async #drain(pending: Settlement[]): Promise<void> {
    for (this.#backoffMs = 0; ; ) {
      await sleep((this.#backoffMs * (1 + Math.random())) / 2, null, { ref: false });
      if (pending !== this.#pending) return;
      const settlement = this.#next(pending);
      if (!settlement) return this.clear();
      try {
        await this.client.settle(settlement.reservation, settlement.options);
        this.#backoffMs = 0;
      } catch (error) {
        this.client.warn("settling failed", error);
        if (error instanceof UnavailableError) {
          // To the back, because only its shard may be down.
          pending.push(settlement);
          this.#backoffMs = Math.min(this.#backoffMs * 2 || BACKOFF_MS_MIN, BACKOFF_MS_MAX);
        } else if (settlement.options) {
          // An invalid cost must not keep the slot.
          pending.push({ ...settlement, options: undefined });
        }
      }
    }
  }

  #next(pending: Settlement[]): Settlement | undefined {
    for (;;) {
      const settlement = pending.shift();
      if (!settlement || settlement.until > performance.now()) return settlement;
      this.client.warn("settlement dropped", "no server accepted it in time");
    }
  }
}

// A store for express-rate-limit. A Leasehold rule with `per: [key]` holds the count and defines the window.

import type { ClientRateLimitInfo, Options, Store } from "express-rate-limit";
import { Client } from "./client.js";
import { type Attributes, type Decision, UnavailableError } from "./messages.js";
import { checkOptions } from "./options.js";

/** Beyond this many keys with uncharged hits, all refunds pause until those hits have expired. */
const UNCHARGED_KEYS_MAX = 100_000;
/** Time for the response to a denied request, whose end triggers its decrement. */
const RESPONSE_MS = 1000;

export interface StoreOptions {
  client: Client;
  /** Sent with `key`, so that rules can tell several limiters apart. */
  attributes?: Attributes;
}

export class LeaseholdStore implements Store {
  readonly prefix: string;
  readonly #client: Client;
  readonly #attributes: Attributes;
  #options: Partial<Options> = {};
  /** express-rate-limit also decrements hits that Leasehold never charged. Refunding those would lift the limit. */
  readonly #uncharged = new Map<string, { hits: number; until: number }>();
  #refundsPausedUntil = 0;
  /** By key. express-rate-limit decrements after the response, so the next request could overtake the refund. */
  readonly #refunding = new Map<string, Promise<unknown>>();

  constructor(options: StoreOptions) {
    if (!(options?.client instanceof Client)) throw new TypeError("client: pass { client: new Client(...) }");
    checkOptions(options, { client: "object", attributes: "object" });
    this.#client = options.client;
    this.#attributes = options.attributes ?? {};
    this.prefix = Object.entries(this.#attributes).join();
  }

  init(options: Options): void {
    this.#options = options;
  }

  async increment(key: string): Promise<ClientRateLimitInfo> {
    await this.#refunding.get(key);
    const decision = await this.#client.check({ ...this.#attributes, key });
    const { totalHits, resetTime } = this.#usage(decision);
    if (!decision.allowed || decision.degraded) this.#rememberUncharged(key, resetTime.getTime() + RESPONSE_MS);
    if (decision.allowed) return { totalHits: Math.max(totalHits, 1), resetTime };
    const { limit } = this.#options;
    return { totalHits: typeof limit === "number" ? limit + 1 : Number.MAX_SAFE_INTEGER, resetTime };
  }

  async get(key: string): Promise<ClientRateLimitInfo> {
    return this.#usage(await this.#client.peek({ ...this.#attributes, key }));
  }

  async decrement(key: string): Promise<void> {
    const uncharged = this.#uncharged.get(key);
    if (uncharged && uncharged.until > Date.now()) {
      if (--uncharged.hits === 0) this.#uncharged.delete(key);
    } else if (this.#refundsPausedUntil <= Date.now()) {
      const refund = this.#client
        .refund({ ...this.#attributes, key })
        .catch((error) => this.#client.warn("refund failed", error));
      const refunds = Promise.all([this.#refunding.get(key), refund]).then(() => {
        if (this.#refunding.get(key) === refunds) this.#refunding.delete(key);
        this.#client.unsettled.delete(refunds);
      });
      this.#client.unsettled.add(refunds);
      this.#refunding.set(key, refunds);
      await refunds;
    }
  }

  resetKey(key: string): Promise<void> {
    return this.#client.reset({ ...this.#attributes, key });
  }

  #usage({ verdict, matched, degraded, retryAfterMs }: Decision): { totalHits: number; resetTime: Date } {
    if (verdict === "unavailable") throw new UnavailableError("the rate limit cannot be decided");
    if (matched.length === 0 && !degraded)
      this.#client.warn("a key is not limited", "the store needs a rule with per: [key]");
    const counted = matched
      .filter((rule) => !rule.shadow && rule.remaining !== undefined)
      .map((rule) => ({ ...rule, hits: rule.capacity - Number(rule.remaining) }))
      .sort((a, b) => a.hits - b.hits);
    // express-rate-limit compares the hits with `limit`, so those of a rule that other keys share would refuse this one.
    const own = counted.find((rule) => rule.capacity === this.#options.limit) ?? counted[0];
    return { totalHits: own?.hits ?? 0, resetTime: new Date(Date.now() + (retryAfterMs ?? own?.resetAfterMs ?? 0)) };
  }

  #rememberUncharged(key: string, until: number): void {
    if (!this.#options.skipFailedRequests && !this.#options.skipSuccessfulRequests) return;
    const now = Date.now();
    for (const [oldest, entry] of this.#uncharged) {
      if (entry.until > now) break;
      this.#uncharged.delete(oldest);
    }
    const earlier = this.#uncharged.get(key);
    const hits = earlier && earlier.until > now ? earlier.hits + 1 : 1;
    this.#uncharged.delete(key);
    if (this.#uncharged.size < UNCHARGED_KEYS_MAX) this.#uncharged.set(key, { hits, until });
    else this.#refundsPausedUntil = Math.max(this.#refundsPausedUntil, until);
  }
}

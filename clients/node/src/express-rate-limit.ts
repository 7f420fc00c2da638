// A store for express-rate-limit. A Leasehold rule with `per: [key]` holds the count and defines the window.

import type { ClientRateLimitInfo, Options, Store } from "express-rate-limit";
import { Client } from "./client.js";
import { type Attributes, type Decision, type MatchedRule, UnavailableError } from "./messages.js";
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
    const { totalHits, resetTime } = await this.#usage(decision);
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

  async resetKey(key: string): Promise<void> {
    const attributes = { ...this.#attributes, key };
    const [all, shared] = await Promise.all([this.#client.peek(attributes), this.#peekWithoutKey()]);
    if (all.degraded || shared.degraded) throw new UnavailableError("the key cannot be reset");
    await Promise.all(without(all.matched, shared).map(({ rule }) => this.#client.reset(attributes, { rule })));
  }

  get #refunds(): boolean {
    return Boolean(this.#options.skipFailedRequests || this.#options.skipSuccessfulRequests);
  }

  async #usage(decision: Decision): Promise<{ totalHits: number; resetTime: Date }> {
    const { verdict, allowed, matched, degraded, retryAfterMs } = decision;
    if (verdict === "unavailable") throw new UnavailableError("the rate limit cannot be decided");
    if (matched.length === 0 && !degraded)
      this.#client.warn("a key is not limited", "the store needs a rule with per: [key], unless the key is unlimited");
    const counted = matched.filter((rule) => !rule.shadow && rule.remaining !== undefined);
    const { limit, windowMs } = this.#options;
    let own = this.#ruleOfKey(counted);
    // express-rate-limit would refuse the request, which must not be for the hits of other keys.
    if (allowed && typeof limit === "number" && hitsOf(own) > limit)
      own = this.#ruleOfKey(without(counted, await this.#peekWithoutKey()));
    // It skips a refund after the reset time, so that must cover every rule.
    const resetAfterMs = Math.max(0, ...(this.#refunds ? counted : [own]).map((rule) => rule?.resetAfterMs ?? 0));
    const afterMs = allowed ? resetAfterMs : (retryAfterMs ?? windowMs ?? 0);
    return { totalHits: hitsOf(own), resetTime: new Date(Date.now() + afterMs) };
  }

  /** A shaper's usage is its queue, whose requests have been admitted. */
  #ruleOfKey(rules: MatchedRule[]): MatchedRule | undefined {
    const byHits = rules.filter((rule) => rule.algorithm !== "shaper").sort((a, b) => hitsOf(a) - hitsOf(b));
    return byHits.find((rule) => rule.capacity === this.#options.limit) ?? byHits[0];
  }

  #peekWithoutKey(): Promise<Decision> {
    // A request needs at least one attribute.
    return this.#client.peek({ ...this.#attributes, without_key: true });
  }

  #rememberUncharged(key: string, until: number): void {
    if (!this.#refunds) return;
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

function hitsOf(rule: MatchedRule | undefined): number {
  return rule ? rule.capacity - Number(rule.remaining) : 0;
}

/** Leaves out the rules that have hits in `shared`, the answer to a request without a key. */
function without(rules: MatchedRule[], shared: Decision): MatchedRule[] {
  return rules.filter(({ rule }) => !shared.matched.some((one) => one.rule === rule && hitsOf(one) > 0));
}

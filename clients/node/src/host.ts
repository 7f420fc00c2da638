// The IP addresses of a host name. Each new connection looks them up, and the last result covers for a lookup that
// fails or is slow. Lookups wait in libuv's thread pool, which the application may have filled with password hashing.

import dns, { type LookupAddress, type LookupOptions } from "node:dns";
import type { LookupFunction } from "node:net";

/** A lookup gets this long, or a quarter of the timeout, before the last result is used. It still updates that. */
const LOOKUP_MS_MAX = 250;

export class Host {
  #known: LookupAddress[] = [];
  #running?: Promise<void>;

  /** For one connection. */
  lookup(timeoutMs: number): LookupFunction {
    return (name, options, callback) => {
      const finish = (error?: Error) => {
        const [first] = this.#known;
        if (!first) callback(error ?? new Error(`${name} has no address`), []);
        else if (options.all) callback(null, this.#known);
        else callback(null, first.address, first.family);
      };
      new Promise<void>((resolve, reject) => {
        if (this.#known.length > 0) setTimeout(resolve, Math.min(LOOKUP_MS_MAX, timeoutMs / 4)).unref();
        this.#refresh(name, options).then(resolve, reject);
      }).then(() => finish(), finish);
    };
  }

  /** Connections share a running lookup. */
  #refresh(name: string, options: LookupOptions): Promise<void> {
    this.#running ??= new Promise<void>((resolve, reject) => {
      dns.lookup(name, { ...options, all: true }, (error, found) => {
        if (error) return reject(error);
        this.#known = found;
        resolve();
      });
    }).finally(() => {
      this.#running = undefined;
    });
    return this.#running;
  }
}

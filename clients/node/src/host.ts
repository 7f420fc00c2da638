// The IP addresses of a host name. Each new connection looks them up, and the last result covers for a lookup that
// fails or is slow. Lookups wait in libuv's thread pool, which the application may have filled with password hashing.

import dns, { type LookupAddress, type LookupOptions } from "node:dns";
import type { LookupFunction, Socket } from "node:net";

/** A lookup gets this long, or a quarter of the timeout, before the last result is used. It still updates that. */
const LOOKUP_MS_MAX = 250;
/** An IP address that connected in place of the first is tried first for this long. Then DNS spreads the load again. */
const PREFER_MS = 60_000;

export class Host {
  #known: LookupAddress[] = [];
  #running?: Promise<void>;
  #preferred?: string;
  #preferredUntil = 0;

  /** For one connection. */
  lookup(timeoutMs: number): LookupFunction {
    return (name, options, callback) => {
      const finish = (error?: Error) => {
        const preferred = performance.now() < this.#preferredUntil ? this.#preferred : undefined;
        const found = this.#known.toSorted((a, b) => Number(b.address === preferred) - Number(a.address === preferred));
        const [first] = found;
        if (!first) callback(error ?? new Error(`${name} has no address`), []);
        else if (options.all) callback(null, found);
        else callback(null, first.address, first.family);
      };
      new Promise<void>((resolve, reject) => {
        if (this.#known.length > 0) setTimeout(resolve, Math.min(LOOKUP_MS_MAX, timeoutMs / 4)).unref();
        this.#refresh(name, options).then(resolve, reject);
      }).then(() => finish(), finish);
    };
  }

  connected(socket: Socket): void {
    if ((socket.autoSelectFamilyAttemptedAddresses?.length ?? 0) < 2) return;
    this.#preferred = socket.remoteAddress;
    this.#preferredUntil = performance.now() + PREFER_MS;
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

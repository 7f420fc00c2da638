// The request ids of a call that waits. The server repeats a denial for the same id, so the next attempt needs another.
// Every package derives the same ids, so that a retry from any process finds the attempt that was admitted.

import { createHash } from "node:crypto";
import type { Decision } from "./messages.js";

/** The server's bound. */
const ID_BYTES_MAX = 128;
/** Bounds memory. The refund of an older check is sent under the caller's id. */
const ADMITTED_MAX = 10_000;

export function attemptId(firstId: string | undefined, attempt: number): string | undefined {
  if (!firstId || attempt === 0) return firstId;
  const id = `${firstId}#${attempt}`;
  if (Buffer.byteLength(id) <= ID_BYTES_MAX) return id;
  return `${createHash("sha256").update(firstId).digest("hex")}#${attempt}`;
}

/** From 0 to 1. It follows from the id, so that a retry of the whole call gets as far within the same wait. */
export function jitterOf(sentId: string | undefined): number {
  return sentId ? createHash("sha256").update(sentId).digest().readUInt8() / 256 : Math.random();
}

/** False if only a failure mode refused. That attempt may have been charged, and its id finds the charge. */
export function needsNewId({ degraded, matched }: Decision): boolean {
  return (
    !degraded || matched.some(({ allowed, shadow, source }) => !allowed && !shadow && source && source !== "fallback")
  );
}

/** The ids under which calls were admitted after waiting. A refund under the denied first id credits nothing. */
export class AdmittedIds {
  readonly #byCallerId = new Map<string, string>();

  record(callerId: string, { allowed, requestId = callerId }: Decision): void {
    if (!allowed || requestId === callerId) {
      this.#byCallerId.delete(callerId);
      return;
    }
    this.#byCallerId.set(callerId, requestId);
    for (const oldest of this.#byCallerId.keys()) {
      if (this.#byCallerId.size <= ADMITTED_MAX) break;
      this.#byCallerId.delete(oldest);
    }
  }

  resolve(callerId: string): string {
    return this.#byCallerId.get(callerId) ?? callerId;
  }
}

// Requests, decisions and errors of the HTTP API.

import type { Response } from "./transport.js";

/** The server's bound. It may close the connection on a larger body, which would look like an outage. */
const BODY_BYTES_MAX = 64 * 1024;
const FORWARDED_HEADERS = /^(ratelimit|x-ratelimit-|retry-after|x-leasehold-degraded)/;
export const NOT_READY_HEADER = "leasehold-not-ready";

/** What rules match and count by. `null` and `undefined` are absent; a list repeats the attribute. */
export type Attributes = Record<string, string | number | bigint | boolean | null | undefined | readonly string[]>;

/** By the name of a rule with `caller_limit`: a rate such as "10/s", or slots. `null` keeps the rule's default. */
export type Limits = Record<string, string | number | { limit: string; burst?: number } | null | undefined>;

/** The answer to a check or a reservation. */
export interface Decision {
  verdict: "allowed" | "over_limit" | "unavailable";
  allowed: boolean;
  /** 200, 429 or 503. */
  status: number;
  /** A failure mode decided, here or on the server. */
  degraded: boolean;
  /** Absent if the request is allowed, or can never be. */
  retryAfterMs?: number;
  matched: MatchedRule[];
  /** Headers for the response to the end user. */
  headers: Record<string, string>;
  /** The id to settle. Absent if nothing was reserved. A refusal under your own `requestId` can have one too. */
  reservation?: string;
  /** How long the reservation lasts unless it is renewed. */
  expiresInMs?: number;
  /** Your `requestId`, or the one derived from it after waiting. Another client needs it for a refund. */
  requestId?: string;
}

/** One rule's part in a decision. Optional fields are absent if no counter decided. */
export interface MatchedRule {
  rule: string;
  algorithm?: string;
  allowed: boolean;
  shadow: boolean;
  /** The tokens that a fresh counter has. */
  capacity: number;
  remaining?: number;
  /** Until the counter equals a fresh one. */
  resetAfterMs?: number;
  source?: string;
}

/** What a customer has used of one rule. */
export interface Usage {
  rule: string;
  /** For display, such as "10/s" or "3 in flight". */
  limit: string;
  used: number;
  remaining: number;
  resetAfterMs: number;
  lockedForMs: number;
  /** The part of `used` charged to every key as a precaution after an owner's crash. Some may be real usage. */
  crashCharge: number;
}

/** One customer's stored limit. */
export interface Override {
  rule: string;
  attributes: Record<string, string>;
  limit: string;
  burst?: number;
  expiresAt?: Date;
  /** False while its rule is missing or no longer fits it. */
  active: boolean;
}

/** `hold` did not run its function. Express and Fastify turn this error into a 429 or 503. */
export class DeniedError extends Error {
  override name = "DeniedError";
  readonly status: number;
  readonly headers: Record<string, string>;

  constructor(readonly decision: Decision) {
    super(`reservation denied (${decision.status})`);
    this.status = decision.status;
    this.headers = decision.headers;
  }
}

/** The call is malformed or not authorised. Retrying does not help, and it never fails open. */
export class RejectedError extends Error {
  override name = "RejectedError";

  /** Not named `status`, which frameworks would send to the end user. */
  constructor(
    readonly serverStatus: number,
    detail: string,
  ) {
    super(`call rejected (${serverStatus}): ${detail}`);
  }
}

/**
 * No address answered, or the owner did not confirm a report or refund. The call may still have been applied.
 * Express and Fastify turn this error into a 503.
 */
export class UnavailableError extends Error {
  override name = "UnavailableError";
  readonly status = 503;
  readonly headers = { "retry-after": "1" };

  constructor(
    detail: string,
    /** The id under which to retry a report or refund. */
    readonly requestId?: string,
  ) {
    super(requestId ? `${detail}; it is safe to retry under the request id ${requestId}` : detail);
  }
}

interface Body {
  verdict: Decision["verdict"];
  degraded: boolean;
  matched: {
    rule: string;
    algorithm?: string;
    allowed: boolean;
    shadow?: boolean;
    n: number;
    burst?: number;
    queue?: number;
    remaining?: number;
    reset_after_ms?: number;
    source?: string;
  }[];
  retry_after_ms?: number;
  wait_ms?: number;
  reservation?: string;
  expires_in_ms?: number;
  settled: boolean;
  renewed: boolean;
  usage: (Omit<Usage, "resetAfterMs" | "lockedForMs" | "crashCharge"> & {
    reset_after_ms: number;
    locked_for_ms: number;
    crash_charge: number;
  })[];
  overrides: (Omit<Override, "expiresAt"> & { expires_at_ms?: number })[];
  unknown_domain?: boolean;
  detail?: string;
}

export type Reply = Response & { body: Body };

export type Call = { attributes?: Attributes; limits?: Limits; [field: string]: unknown };

export function encode({ attributes, ...fields }: Call): Buffer {
  checkValues(fields);
  const limits = fields.limits
    ? Object.fromEntries(Object.entries(fields.limits).filter(([, limit]) => limit !== null))
    : undefined;
  const body = Buffer.from(
    JSON.stringify({ ...fields, attributes: attributes && encodeAttributes(attributes), limits }),
  );
  if (body.length > BODY_BYTES_MAX) {
    throw new RejectedError(413, `attributes: the call has ${body.length} bytes; send at most ${BODY_BYTES_MAX}`);
  }
  return body;
}

/** JSON turns NaN and Infinity into null, and a Map or Promise into {}. Each would select a default. */
function checkValues(fields: object, prefix = ""): void {
  for (const [name, value] of Object.entries(fields)) {
    if (typeof value === "number" && !(Number.isSafeInteger(value) && value >= 0)) {
      throw new RejectedError(400, `${prefix}${name}: send a whole number from 0`);
    }
    if (typeof value !== "object" || value === null) continue;
    if (Symbol.toStringTag in value) throw new RejectedError(400, `${prefix}${name}: send a plain object`);
    checkValues(value, `${prefix}${name}.`);
  }
}

function encodeAttributes(attributes: Attributes): object {
  const pairs = Object.entries(attributes).flatMap(([name, values]) =>
    (Array.isArray(values) && values.length === 0 ? [null] : [values].flat()).map((value) => [name, text(name, value)]),
  );
  // Older servers reject null, so it is sent only if there is nothing else.
  const present = pairs.filter(([, value]) => value !== null);
  const sent = present.length > 0 ? present : pairs;
  // Only a list of pairs can repeat a name.
  return Object.values(attributes).some(Array.isArray) ? sent : Object.fromEntries(sent);
}

function text(name: string, value: unknown): string | null {
  if (value === null || value === undefined) return null;
  if (["string", "boolean", "bigint"].includes(typeof value) || Number.isInteger(value))
    return String(value).toWellFormed();
  throw new RejectedError(400, `attributes.${name}: send a string, an integer or a boolean`);
}

/** Throws a plain Error if another address may do better. */
export function decode(operation: string, response: Response): Reply {
  const { status } = response;
  const body = parse(response.text);
  const decides = operation === "check" || operation === "reserve";
  if (body && (body.verdict || (!decides && status === 200))) return { ...response, body };
  const detail = body?.detail ?? "not a Leasehold response; check the address";
  throw status >= 500 || status === 408 ? new Error(`status ${status}: ${detail}`) : new RejectedError(status, detail);
}

function parse(json: string): Body | undefined {
  try {
    return JSON.parse(json);
  } catch {
    return undefined;
  }
}

export function decisionOf({ status, headers, body }: Reply): Decision {
  const forwarded = Object.keys(headers).filter((name) => FORWARDED_HEADERS.test(name));
  return {
    verdict: body.verdict,
    allowed: body.verdict === "allowed",
    status,
    degraded: body.degraded,
    retryAfterMs: body.retry_after_ms,
    reservation: body.reservation,
    expiresInMs: body.expires_in_ms,
    matched: body.matched.map((rule) => ({
      rule: rule.rule,
      algorithm: rule.algorithm,
      allowed: rule.allowed,
      shadow: rule.shadow ?? false,
      capacity: rule.burst ?? rule.queue ?? rule.n,
      remaining: rule.remaining,
      resetAfterMs: rule.reset_after_ms,
      source: rule.source,
    })),
    headers: Object.fromEntries(forwarded.map((name) => [name, String(headers[name])])),
  };
}

/** The retry time is then a guess. False if degraded, because each such attempt may be charged. */
export function lacksOnlySlots({ degraded, matched, retryAfterMs }: Decision): boolean {
  if (degraded || retryAfterMs === undefined) return false;
  const violated = matched.filter(({ allowed, shadow }) => !allowed && !shadow);
  return violated.length > 0 && violated.every(({ algorithm }) => algorithm === "concurrency");
}

export function usageOf({ body }: Reply): Usage[] {
  return body.usage.map(({ reset_after_ms, locked_for_ms, crash_charge, ...rest }) => ({
    ...rest,
    resetAfterMs: reset_after_ms,
    lockedForMs: locked_for_ms,
    crashCharge: crash_charge,
  }));
}

export function overridesOf({ body }: Reply): Override[] {
  return body.overrides.map(({ expires_at_ms, ...rest }) =>
    expires_at_ms ? { ...rest, expiresAt: new Date(expires_at_ms) } : rest,
  );
}

export function fallback(allowed: boolean): Decision {
  const common = { allowed, degraded: true, matched: [] };
  const headers = { "x-leasehold-degraded": "true" };
  return allowed
    ? { ...common, verdict: "allowed", status: 200, headers }
    : {
        ...common,
        verdict: "unavailable",
        status: 503,
        retryAfterMs: 1000,
        headers: { ...headers, "retry-after": "1" },
      };
}

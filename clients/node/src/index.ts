// Client for the Leasehold rate limiter. Middleware is in leasehold/express, /fastify and /express-rate-limit.

export {
  type CheckOptions,
  Client,
  type ClientOptions,
  type OverrideOptions,
  type ReportOptions,
  type SettleOptions,
} from "./client.js";
export type { Hold } from "./hold.js";
export {
  type Attributes,
  type Decision,
  DeniedError,
  type Limits,
  type MatchedRule,
  type Override,
  RejectedError,
  UnavailableError,
  type Usage,
} from "./messages.js";
export type { MiddlewareOptions } from "./middleware.js";

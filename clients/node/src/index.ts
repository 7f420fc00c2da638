// Client for the Leasehold rate limiter. Middleware is in leasehold/express, /fastify and /express-rate-limit.

export { type CheckOptions, Client, type ClientOptions, type UsageOptions } from "./client.js";
export { type Attributes, type Decision, type MatchedRule, RejectedError, UnavailableError } from "./messages.js";
export type { MiddlewareOptions } from "./middleware.js";

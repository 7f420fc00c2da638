// Middleware for Express 4 and 5.

import type { Request, RequestHandler } from "express";
import { isFromExpressWs, pathAndRoute } from "./express-route.js";
import { Gate, headersToSet, type MiddlewareOptions } from "./middleware.js";

/** Checks each request. Use it on an application, a router or one route, before the handlers. */
export function rateLimit(options: MiddlewareOptions<Request>): RequestHandler {
  const gate = new Gate(options, pathAndRoute);
  return (request, response, next) => {
    // The WebSocket is already open, and drops messages until the handler listens for them.
    const paused = isFromExpressWs(request) && !request.socket.isPaused() ? request.socket.pause() : undefined;
    gate
      .admit(request, response)
      .finally(() => paused?.resume())
      .then(({ headers, refusal }) => {
        // Other middleware, such as a timeout, may have answered meanwhile.
        if (response.headersSent) return;
        for (const [name, value] of Object.entries(headersToSet(headers, response))) response.setHeader(name, value);
        if (refusal) response.status(refusal.status).end(refusal.body);
        else next();
      })
      .catch(next);
  };
}

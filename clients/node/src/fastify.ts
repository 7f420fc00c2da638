// A plugin for Fastify.

import { unescape as percentDecode } from "node:querystring";
import type { FastifyPluginAsync, FastifyRequest, onRequestHookHandler } from "fastify";
import { Gate, headersToSet, type MiddlewareOptions } from "./middleware.js";
import { respell, segmentsOf, spellingsUnderWildcard, withBraces } from "./path.js";

export interface PluginOptions extends MiddlewareOptions<FastifyRequest> {
  /** The default is `onRequest`. At `preHandler`, the body is parsed. */
  hook?: "onRequest" | "preHandler";
}

/** Fastify's own type of `routerOptions` lacks some of these. */
interface RouterConfig {
  ignoreDuplicateSlashes?: boolean;
  useSemicolonDelimiter?: boolean;
}

/** Checks each request to the instance that registers it. */
export const rateLimit: FastifyPluginAsync<PluginOptions> = async (app, { hook = "onRequest", ...options }) => {
  const gate = new Gate(options, pathAndRoute);
  const admitted = new WeakSet<FastifyRequest>();
  // With a callback, a refused request cannot reach its handler, even if the end user disconnects meanwhile.
  const check: onRequestHookHandler = (request, reply, done) => {
    // `reply.callNotFound` runs the `preHandler` hooks again.
    if (admitted.has(request)) return done();
    gate
      .admit(request, reply.raw)
      .then(({ headers, refusal }) => {
        reply.headers(headersToSet(headers, reply));
        if (refusal) return void reply.code(refusal.status).send(refusal.body);
        admitted.add(request);
        done();
      })
      .catch(done);
  };
  if (hook === "onRequest") app.addHook("onRequest", check);
  else if (hook === "preHandler") app.addHook("preHandler", check);
  else throw new TypeError('hook: use "onRequest" or "preHandler"');
};

// Without this, Fastify would apply the hook only to routes inside the plugin.
Object.assign(rateLimit, { [Symbol.for("skip-override")]: true });

function pathAndRoute(request: FastifyRequest): { path: string | string[]; route?: string } {
  const declared = request.routeOptions.url;
  const route = declared && withBraces(declared);
  const sent = declared && !/[:*]/.test(declared) ? declared : fillEmptyParameters(routedPath(request), declared);
  const { path } = respell(withDeclaredPrefixes(sent, route), route);
  return { path: declared?.endsWith("*") ? spellingsUnderWildcard(path, sent) : path, route };
}

function routedPath({ url, server }: FastifyRequest): string {
  // Older routers take an asterisk for the first slash.
  let path = url.replace(/^\*/, "/").replace(/^https?:\/\/[^/]*|[?#].*/gi, "");
  const config: RouterConfig & { routerOptions?: object } = server.initialConfig;
  const router: RouterConfig = config.routerOptions ?? {};
  if (config.ignoreDuplicateSlashes || router.ignoreDuplicateSlashes) path = path.replace(/\/+/g, "/");
  return config.useSemicolonDelimiter || router.useSemicolonDelimiter ? path.replace(/;.*/, "") : path;
}

/** Fastify routes `/orgs//keys` to `/orgs/:org/keys`, but `{org}` in a rule matches no empty segment. */
function fillEmptyParameters(path: string, declared = ""): string {
  const required = withBraces(declared.replace(/\/:[^/]*\?\/?$/, "")).split("/");
  const fill = (segment: string, index: number) => segment || (required[index]?.startsWith("{") ? "-" : "");
  return path.split("/").map(fill).join("/");
}

/** A router that ignores case also ignores it before a parameter or wildcard within a segment, as in `/pre*`. */
function withDeclaredPrefixes(path: string, route = ""): string {
  const prefixes = segmentsOf(route).map((segment) => /^[^{*]+(?=[{*])/.exec(segment)?.[0]);
  let index = 0;
  return path.replace(/[^/]+/g, (segment) => {
    const prefix = prefixes[index++];
    if (!prefix) return segment;
    const text = percentDecode(segment);
    if (text.slice(0, prefix.length).toLowerCase() !== prefix.toLowerCase()) return segment;
    return encodeURIComponent((prefix + text.slice(prefix.length)).toWellFormed());
  });
}

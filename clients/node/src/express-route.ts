// Finds the route that Express will choose. Application-level middleware runs before it does, so this asks the
// router's own layers.

import { unescape as percentDecode } from "node:querystring";
import type { Request } from "express";
import { respell, segmentsOf, withBraces } from "./path.js";

interface Match {
  path: string;
  params: Record<string, unknown>;
}

interface Layer extends Match {
  /** Older routers return a boolean, and store the match in the layer. */
  match(path: string): boolean | Match;
  route?: { path: unknown; methods: Record<string, boolean> };
  handle: { stack?: Layer[] };
  rawPath?: unknown;
  regexp?: RegExp;
}

interface Route {
  template: string;
  wildcard: boolean;
}

/** express-ws completes the handshake, and then routes the request with `/.websocket` after its path. */
export function isFromExpressWs(request: Request): boolean {
  return "wsHandled" in request;
}

export function pathAndRoute(request: Request): { path: string[]; route?: string } {
  const { app } = request;
  const sent = request.baseUrl + request.path;
  const mount = segmentsOf(app.path());
  const withinApp = sent.replace(new RegExp(`^(/+[^/]+){${mount.length}}`), "") || "/";
  const prefix = mount.map((segment) => `/${segment}`).join("");
  let chosen: Route | undefined;
  for (const candidate of routes((app._router ?? app.router).stack, withinApp, request.method.toLowerCase(), prefix)) {
    // A wildcard before a more specific route is middleware that passes the request on.
    if (!chosen || !candidate.wildcard) chosen = candidate;
    if (!candidate.wildcard) break;
  }
  const original = (path: string) => (isFromExpressWs(request) ? path.replace(/\/\.websocket$/, "") || "/" : path);
  const route = chosen && original(chosen.template);
  const { path, exact } = respell(original(sent), route);
  // Handlers that no route describes also ignore case and a trailing slash. Rules match either value and count by the first.
  const folded = respell(path.toLowerCase().replace(/\/$/, "")).path;
  return { path: [...new Set(exact && !chosen?.wildcard ? [path, folded] : [folded, path])], route };
}

function* routes(stack: Layer[], path: string, method: string, prefix: string): Generator<Route> {
  for (const layer of stack) {
    if (layer.route) {
      const { methods } = layer.route;
      if ((methods[method] || methods._all || (method === "head" && methods.get)) && match(layer, path)) {
        const aliases = [layer.route.path].flat();
        const own = aliases.find((alias) => respell(path, withBraces(String(alias))).exact) ?? aliases[0];
        yield typeof own === "string"
          ? { template: withBraces(prefix + (prefix && own === "/" ? "" : own)), wildcard: own.includes("*") }
          : { template: withBraces(prefix) + String(own), wildcard: true };
      }
    } else if (layer.handle.stack) {
      const found = match(layer, path);
      if (!found) continue;
      const rest = path.slice(found.path.length).replace(/^\/?/, "/");
      yield* routes(layer.handle.stack, rest, method, prefix + mountPath(layer, found));
    }
  }
}

function match(layer: Layer, path: string): Match | undefined {
  const scratch: Layer = Object.create(layer);
  try {
    const result = scratch.match(path);
    return result === true ? scratch : result || undefined;
  } catch (error) {
    // Express answers a malformed escape itself.
    if (error instanceof URIError) return undefined;
    throw error;
  }
}

/** The path that a router is mounted at. Older versions do not keep it, so it is rebuilt from the match. */
function mountPath(layer: Layer, found: Match): string {
  if (typeof layer.rawPath === "string") return layer.rawPath.replace(/\/$/, "");
  const literals = String(layer.rawPath ?? layer.regexp?.source ?? "")
    .replaceAll("\\", "")
    .split(/[^\w.~-]/);
  const segments = segmentsOf(found.path);
  const parts = segments.map((segment, index) => {
    // A parameter's value may equal a literal, so see whether the segment can change.
    const changed = `${segment}0`;
    const probe = match(layer, `/${segments.with(index, changed).join("/")}`);
    const isUnique = segments.indexOf(segment) === segments.lastIndexOf(segment);
    const name = Object.keys(found.params).find(
      (name) =>
        probe?.params[name] === percentDecode(changed) || (isUnique && found.params[name] === percentDecode(segment)),
    );
    const lower = segment.toLowerCase();
    return name ? `/:${name}` : `/${literals.find((literal) => literal.toLowerCase() === lower) ?? lower}`;
  });
  return parts.join("");
}

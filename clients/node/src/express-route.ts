// Finds the route that Express will choose. Application-level middleware runs before it does, so this asks the
// router's own layers.

import { unescape as percentDecode } from "node:querystring";
import type { Application, Request } from "express";
import { foldCase, type Step } from "./express-case.js";
import { innerLayers, type Layer, layersOf, type Match, match } from "./express-layer.js";
import { respell, segmentsOf, spellingsUnderWildcard, withBraces } from "./path.js";

/** A route or middleware that matches the request. */
interface Candidate {
  /** The mounts that lead to it, and then its own layer. */
  steps: Step[];
  route?: Route;
}

interface Route {
  template: string;
  /** Its segments without a parameter or a pattern. A route with more is more specific. */
  literals: number;
  wildcard: boolean;
  /** Whether it was declared with `all`, as middleware is. */
  allMethods: boolean;
}

/** express-ws completes the handshake, and then routes the request with `/.websocket` after its path. */
export function isFromExpressWs(request: Request): boolean {
  return "wsHandled" in request;
}

export function pathAndRoute(request: Request): { path: string[]; route?: string } {
  const { app } = request;
  const sent = request.baseUrl + request.path;
  const mount = mountOf(request);
  const withinApp = withoutSegments(sent, mount.length);
  const prefix = mount.map((segment) => `/${segment}`).join("");
  const { chosen, steps } = choose(
    candidates(layersOf(app) ?? [], withinApp, request.method.toLowerCase(), prefix, []),
  );
  const original = (path: string) => (isFromExpressWs(request) ? path.replace(/\/\.websocket$/, "") || "/" : path);
  const route = chosen && original(chosen.template);
  const { path, exact } = respell(original(sent), route);
  // Handlers that no route describes also ignore case and a trailing slash.
  const folded = respell(path.toLowerCase().replace(/\/$/, "")).path;
  const above = segmentsOf(sent)
    .slice(0, mount.length)
    .map((segment, index) => `/${/^\{\w+\}$/.test(withBraces(mount[index] ?? "")) ? segment : segment.toLowerCase()}`);
  const slash = exact && !chosen?.wildcard && path.endsWith("/") ? "/" : "";
  const counted = withLiterals(original(above.join("") + foldCase(withinApp, steps)), slash, route);
  const first = exact && !chosen?.wildcard ? [counted] : spellingsUnderWildcard(counted, original(sent));
  // Rules match any of these values, and count by the first that matches.
  return { path: [...new Set([...first, folded, path])], route };
}

/**
 * The segments above the request's application. It knows only its last mount, and none in a router. If that does not explain
 * `baseUrl`, the request's own segments stand in.
 */
function mountOf({ app, baseUrl, path }: Request): string[] {
  const base = segmentsOf(baseUrl.toLowerCase());
  const explainsRest = (depth: number) =>
    depth >= base.length || hasMount(layersOf(app), withoutSegments(baseUrl + path, depth));
  const fits = (segment: string, index: number) => !/^[\w.~-]+$/.test(segment) || segment.toLowerCase() === base[index];
  const declared = mountPaths(app)
    .map(segmentsOf)
    .find((mount) => mount.every(fits) && explainsRest(mount.length));
  return declared ?? base.slice(0, [...base.keys()].find(explainsRest));
}

/** Whether anything is mounted at the start of `path`, also within routers that have no path of their own. */
function hasMount(stack: Layer[] | undefined, path: string): boolean {
  return (stack ?? []).some((layer) => {
    const found = !layer.route && match(layer, path);
    return found && (found.path !== "" || hasMount(innerLayers(layer), path));
  });
}

function mountPaths(app: Application & { parent?: Application }): string[] {
  return app.parent
    ? mountPaths(app.parent).flatMap((above) => [app.mountpath].flat().map((own) => above + own))
    : [""];
}

function withoutSegments(path: string, count: number): string {
  return path.replace(new RegExp(`^(/+[^/]+){${count}}`), "") || "/";
}

/** The route, and the steps that describe the path. Without a specific route, those are the steps of all candidates. */
function choose(matching: Iterable<Candidate>): { chosen?: Route; steps: Step[] } {
  let chosen: Route | undefined;
  const all = new Set<Step>();
  for (const { route, steps } of matching) {
    // A wildcard before a more specific route is middleware that passes the request on.
    if (route && !route.wildcard) {
      if (chosen && !chosen.allMethods && chosen.literals > route.literals) break;
      return { chosen: route, steps };
    }
    if (route && (!chosen || route.literals > chosen.literals)) chosen = route;
    for (const step of steps) all.add(step);
  }
  return { chosen, steps: [...all] };
}

function countLiterals(template: string): number {
  return segmentsOf(template).filter((segment) => !/[{*+?()[\]\\^$|]/.test(segment)).length;
}

/** Spells the segments in which no capital matters as the route does. */
function withLiterals(folded: string, slash: string, route = ""): string {
  const segments = segmentsOf(folded);
  const declared = segmentsOf(route).map((literal, index) =>
    /[A-Z]/.test(segments[index] ?? "") ? "{kept}" : literal,
  );
  return respell(folded, `/${declared.join("/")}`).path.replace(/\/$/, "") + slash || "/";
}

function* candidates(
  stack: Layer[],
  path: string,
  method: string,
  prefix: string,
  outer: Step[],
): Generator<Candidate> {
  for (const layer of stack) {
    const methods = layer.route?.methods;
    if (methods && !(methods[method] || methods._all || (method === "head" && methods.get))) continue;
    const found = match(layer, path);
    if (!found) continue;
    const steps = layer.route || found.path ? [...outer, { layer, path }] : outer;
    if (layer.route) {
      const aliases = [layer.route.path].flat();
      const own = aliases.find((alias) => respell(path, withBraces(String(alias))).exact) ?? aliases[0];
      const route =
        typeof own === "string"
          ? { template: withBraces(prefix + (prefix && own === "/" ? "" : own)), wildcard: own.includes("*") }
          : { template: withBraces(prefix) + String(own), wildcard: true };
      // A regular expression's flags look like a last segment.
      const literals = countLiterals(own instanceof RegExp ? `${withBraces(prefix)}/${own.source}` : route.template);
      // `app.all` declares every method, and nobody else declares TRACE.
      yield { steps, route: { ...route, literals, allMethods: Boolean(methods?._all || methods?.trace) } };
      continue;
    }
    yield { steps };
    const inner = innerLayers(layer);
    if (!inner) continue;
    const rest = path.slice(found.path.length).replace(/^\/?/, "/");
    yield* candidates(inner, rest, method, prefix + mountPath(layer, found), steps);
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

// Gives all paths that reach one route the same spelling.

import { posix } from "node:path";
import { unescape as percentDecode } from "node:querystring";

/** Rewrites `:id`, `:id(\d+)` and `*rest` as `{id}` and `{rest}`. Optional parts are written as if present. */
export function withBraces(route: string): string {
  const parameter = /(?:\\|:):|[:*](\w+)(?:\((?:[^()]|\([^()]*\))*\))?\??/g;
  return route.replace(/\{\/\}|[{}]/g, "").replace(parameter, (_, name) => (name ? `{${name}}` : ":"));
}

export function segmentsOf(path: string): string[] {
  return path.split("/").filter(Boolean);
}

/** Takes the case of literal segments and the trailing slash from the route. `exact`: it explains every segment. */
export function respell(path: string, route = ""): { path: string; exact: boolean } {
  const declared = segmentsOf(route);
  const sent = segmentsOf(path).map((segment) => percentDecode(segment));
  let exact = declared.length === sent.length;
  const segments = sent.map((segment, index) => {
    const literal = percentDecode(declared[index] ?? "");
    if (literal.toLowerCase() === segment.toLowerCase()) return literal;
    exact &&= /^\{\w+\}$/.test(literal);
    return segment;
  });
  const encoded = segments.map(
    (segment) => `/${encodeURI(segment.toWellFormed()).replace(/[/?#]/g, encodeURIComponent)}`,
  );
  return { path: encoded.join("") + ((route || path).endsWith("/") || sent.length === 0 ? "/" : ""), exact };
}

/** A wildcard takes the end of the path too. Some handlers tell `a/` from `a`, and file servers take even `a/.` for `a`. */
export function spellingsUnderWildcard(path: string, sent: string): string[] {
  const resolved = /\/\.\.?$/.test(path) ? [posix.normalize(path)] : [];
  return [...resolved, path, ...(sent.endsWith("/") && !path.endsWith("/") ? [`${path}/`] : [])];
}

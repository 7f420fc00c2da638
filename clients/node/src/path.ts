// Gives all paths that reach one route the same spelling.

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

/** The values to send under a wildcard, which takes a trailing slash too. Its handler may or may not ignore that. */
export function withSlashAsSent(path: string, sent: string): string[] {
  return sent.endsWith("/") && !path.endsWith("/") ? [path, `${path}/`] : [path];
}

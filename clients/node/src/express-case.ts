// Tells the capitals in a path that matter to Express, as in a parameter, from those that it ignores.
//
// Route syntax differs between versions and includes regular expressions, so this parses none. It lowers letters, and
// sees whether the match changes. A capital is named by its distance from the path's end, which mounting leaves alone.

import { type Layer, type Match, match } from "./express-layer.js";

/** A layer, and the end of the request's path that it matched. */
export interface Step {
  layer: Layer;
  path: string;
}

/** Keeps a capital only if it matters to one of the steps, and is in a literal of none. */
export function foldCase(sent: string, steps: Step[]): string {
  const path = decodeLetters(sent);
  if (!/[A-Z]/.test(path)) return path;
  const kept = new Set<number>();
  const literal = new Set<number>();
  for (const step of steps) {
    const { layer } = step;
    const rest = decodeLetters(step.path);
    const found = match(layer, rest);
    if (!found) continue;
    const matched = capitals(rest).filter((distance) => layer.route || rest.length - distance < found.path.length);
    const significant = new Set(significantAmong(matched, layer, rest, found));
    // What a regular expression does not capture may be any text, as in `/.*/`.
    const hasLiterals = ![layer.route?.path ?? layer.rawPath].flat().some((alias) => alias instanceof RegExp);
    for (const distance of matched) {
      if (significant.has(distance)) kept.add(distance);
      else if (hasLiterals) literal.add(distance);
    }
  }
  const ignored = capitals(path).filter((distance) => literal.has(distance) || !kept.has(distance));
  return lower(path, ignored);
}

/** Bisects, so that each end of a parameter takes at most a logarithmic number of matches. */
function significantAmong(letters: number[], layer: Layer, path: string, found: Match): number[] {
  if (letters.length === 0) return [];
  const probe = match(layer, lower(path, letters));
  // The layer is case-sensitive.
  if (!probe) return letters;
  const count = ({ params }: Match, name: string): number => String(params[name]).replace(/[^A-Z]+/g, "").length;
  const changes = Object.keys(found.params).map((name) => Math.abs(count(found, name) - count(probe, name)));
  const changed = Math.max(0, ...changes);
  if (changed === 0) return [];
  if (changed >= letters.length) return letters;
  // A parameter is contiguous, so one that has most of the letters has those in the middle.
  const start = Math.min(letters.length - changed, letters.length >> 1);
  const end = Math.max(start, changed);
  return [
    ...significantAmong(letters.slice(0, start), layer, path, found),
    ...letters.slice(start, end),
    ...significantAmong(letters.slice(end), layer, path, found),
  ];
}

/** Also lowers the digits of the other escapes, so that they do not pass for capitals. */
function decodeLetters(path: string): string {
  return path.replace(/%[\da-f]{2}/gi, (escaped) => {
    const character = String.fromCharCode(Number.parseInt(escaped.slice(1), 16));
    return /[A-Za-z]/.test(character) ? character : escaped.toLowerCase();
  });
}

function capitals(path: string): number[] {
  return Array.from(path.matchAll(/[A-Z]/g), ({ index }) => path.length - index);
}

function lower(path: string, letters: number[]): string {
  const characters = path.split("");
  for (const distance of letters)
    characters[path.length - distance] = path.charAt(path.length - distance).toLowerCase();
  return characters.join("");
}

// Each rule's decisions over the last minutes.

import { byId, drawn, rows } from "./dom.js";
import { count, percent, rate } from "./format.js";

const WIDTH = 120;
const HEIGHT = 24;

export function showTraffic({ traffic }) {
  if (!traffic) return;
  const note = document.querySelector("#rules > .note");
  const of = traffic.nodes > 1 ? `of ${traffic.nodes} nodes` : "of this process";
  note.dataset.usual = traffic.more ? `${of}, the ${traffic.rules.length} busiest` : of;
  rows(byId("rules-rows"), traffic.rules.map((rule) => row(rule, traffic)), "no rule is in force");
}

function row(rule, { step_ms, steps_max }) {
  const sum = (steps) => steps.reduce((all, step) => all + step, 0);
  const [allowed, denied] = [sum(rule.allowed_steps), sum(rule.denied_steps)];
  const latest = (steps) => (steps.at(-1) ?? 0) / (step_ms / 1000);
  return {
    key: `${rule.domain}\n${rule.rule}`,
    cells: [
      { text: `${rule.domain} / ${rule.rule}${rule.shadow ? " (shadow)" : ""}`, kind: "name" },
      { text: rule.limit ?? "–", kind: "limit" },
      { node: chart(rule, steps_max, `${count(allowed)} allowed and ${count(denied)} denied in the last ten minutes`) },
      { text: rate(latest(rule.allowed_steps)) },
      { text: rate(latest(rule.denied_steps)) },
      { text: percent(denied, allowed + denied) },
      { text: count(rule.degraded), title: "decisions by the failure mode since the start" },
    ],
  };
}

/** Denied at the bottom, allowed above it, the newest at the right; as high as the rule's own highest step. */
function chart({ allowed_steps, denied_steps }, steps_max, label) {
  const all = allowed_steps.map((allowed, index) => allowed + denied_steps[index]);
  const scale = (HEIGHT - 1) / Math.max(1, ...all);
  const begin = steps_max - all.length;
  const shape = { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, class: "chart", role: "img", "aria-label": label, preserveAspectRatio: "none" };
  const line = drawn("line", { x1: 0, x2: WIDTH, y1: HEIGHT - 0.5, y2: HEIGHT - 0.5 });
  const area = (kind, from, to) => drawn("path", { class: kind, d: path(begin, steps_max, from, to, scale) });
  const none = all.map(() => 0);
  return drawn("svg", shape, drawn("title", {}, label), line, area("allowed", denied_steps, all), area("denied", none, denied_steps));
}

/** A band from `from` up to `to`, a step as wide as it is long. */
function path(begin, steps_max, from, to, scale) {
  if (to.length === 0) return "M0 0";
  const x = (index) => round(((begin + index) * WIDTH) / steps_max);
  const y = (value) => round(HEIGHT - 0.5 - value * scale);
  const top = to.map((value, index) => `L${x(index)} ${y(value)}L${x(index + 1)} ${y(value)}`);
  const bottom = from.map((value, index) => `L${x(index + 1)} ${y(value)}L${x(index)} ${y(value)}`).reverse();
  return `M${x(0)} ${y(from[0])}${top.join("")}${bottom.join("")}Z`;
}

const round = (number) => Math.round(number * 10) / 10;

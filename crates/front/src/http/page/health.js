// The health summary at the top of the page.

import { byId, setText, terms } from "./dom.js";
import { count, names, offset, rate, span } from "./format.js";

/** More clock skew than this gets a warning, because calendar windows follow the wall clock. */
const CLOCK_APART_US = 500_000;

export function showHealth({ overview, cluster, traffic }) {
  if (!overview) return;
  where(overview, cluster);
  const living = (cluster?.members ?? []).filter((member) => member.standing !== "dead");
  const items = [
    overview.role === "node" ? nodes(overview, living) : process(overview),
    leaderless(overview, cluster),
    rules(overview),
    clocks(overview),
    failover(overview),
    decisions(traffic),
  ];
  terms(byId("strip"), items.filter(Boolean));
}

function where({ name, role, version, uptime_ms }, cluster) {
  const parts = [
    cluster ? `cluster ${cluster.name}` : null,
    role === "edge" ? "a sidecar" : name ? `seen from ${name}` : "a standalone node",
    version,
    `up ${span(uptime_ms)}`,
  ];
  setText(byId("where"), parts.filter(Boolean).join(" · "));
  document.title = cluster ? `${cluster.name} · Leasehold` : "Leasehold";
}

function process({ ready, reason, keys }) {
  return { term: "This process", text: ready ? "ready" : "not ready", kind: ready ? "" : "bad", more: reason ?? `${count(keys)} keys` };
}

function nodes({ nodes }, living) {
  const answer = nodes.filter((node) => node.answers).length;
  const silent = nodes.filter((node) => !node.answers).map((node) => node.name);
  const draining = living.filter((member) => member.standing === "draining").map((member) => member.name);
  const more = silent.length > 0 ? `no answer: ${names(silent)}` : draining.length > 0 ? `draining: ${names(draining)}` : "all answer";
  return { term: "Nodes", text: `${answer} of ${nodes.length}`, kind: silent.length > 0 ? "bad" : "", more };
}

function leaderless({ role }, cluster) {
  if (role !== "node" || !cluster) return null;
  const without = cluster.shards.filter((shard) => shard.leader === null).length;
  const control = cluster.control.leader === null ? "the control group has none either" : "the control group has one";
  return {
    term: "Shards without leader",
    text: `${without} of ${cluster.shards.length}`,
    kind: without > 0 || cluster.control.leader === null ? "bad" : "",
    more: without > 0 || cluster.control.leader === null ? control : "all have a leader",
  };
}

function rules({ rules_version, nodes }) {
  const behind = nodes.filter((node) => node.rules_version !== null && node.rules_version !== rules_version);
  const same = nodes.every((node) => node.answers) ? "the same everywhere" : "at the nodes that answer";
  const more = behind.length > 0 ? behind.map((node) => `${node.name}: ${node.rules_version}`).join(", ") : same;
  return { term: "Rules version", text: String(rules_version), kind: behind.length > 0 ? "warn" : "", more: nodes.length > 0 ? more : "in force" };
}

function clocks({ role, nodes }) {
  if (role !== "node") return null;
  const measured = nodes.filter((node) => node.clock_offset_us !== null);
  const far = measured.reduce((a, b) => (Math.abs(b.clock_offset_us) > Math.abs(a.clock_offset_us) ? b : a), measured[0]);
  if (!far) return null;
  const apart = Math.abs(far.clock_offset_us) > CLOCK_APART_US;
  return { term: "Clocks", text: offset(far.clock_offset_us), kind: apart ? "warn" : "", more: measured.length > 1 ? "the furthest from this node's" : "of this node only" };
}

function failover({ role, last_leader_change: change, now_unix_ms }) {
  if (role !== "node") return null;
  if (!change) return { term: "Last leader change", text: "none", kind: "", more: "since this node started" };
  const group = change.shard === null ? "control group" : `shard ${change.shard}`;
  const without = change.took_ms > 0 ? `, ${count(change.took_ms)} ms without` : "";
  return { term: "Last leader change", text: `${span(now_unix_ms - change.at_unix_ms)} ago`, kind: "", more: `${group} to ${change.node}${without}` };
}

function decisions(traffic) {
  if (!traffic) return null;
  const latest = (steps) => steps.at(-1) ?? 0;
  const enforced = traffic.rules.filter((rule) => !rule.shadow);
  const sum = (pick) => enforced.reduce((all, rule) => all + latest(pick(rule)), 0);
  const seconds = traffic.step_ms / 1000;
  const denied = sum((rule) => rule.denied_steps) / seconds;
  const all = sum((rule) => rule.allowed_steps) / seconds + denied;
  return { term: "Rule decisions", text: `${rate(all)}/s`, kind: "", more: `${rate(denied)}/s denied${enforced.length < traffic.rules.length ? "; without shadow rules" : ""}` };
}

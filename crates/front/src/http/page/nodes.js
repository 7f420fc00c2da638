// Nodes, shards and their leaders, regions.

import { byId, element, keyed, rows, setText } from "./dom.js";
import { count, micros, offset, percent } from "./format.js";

export function showNodes({ cluster, overview }) {
  if (!overview) return;
  byId("nodes").hidden = overview.role !== "node";
  if (!cluster) return;
  const glance = new Map(overview.nodes.map((node) => [node.id, node]));
  rows(byId("nodes-rows"), cluster.members.map((member) => row(member, glance.get(member.id), cluster)), "no node is registered yet");
  showShards(cluster);
}

function row(member, glance, cluster) {
  const here = member.id === cluster.node;
  const place = [member.region, member.zone].filter(Boolean).join(" / ");
  const [state, kind] = standing(member, here);
  const behind = member.rules_version !== null && member.rules_version !== cluster.rules_version;
  return {
    key: member.id,
    cells: [
      { text: here ? `${member.name} (this one)` : member.name, kind: "name", title: [place, member.client_address].filter(Boolean).join(", ") },
      { text: state, kind },
      { text: count(member.leads) },
      { text: count(member.replicas) },
      { text: count(member.keys) },
      { text: count(member.rules_version), kind: behind ? "warn" : "" },
      { text: micros(member.round_trip_us) },
      { text: here ? "–" : offset(glance?.clock_offset_us), title: glance?.clock_error_us ? `±${micros(glance.clock_error_us)}` : "" },
    ],
  };
}

function standing(member, here) {
  if (member.standing === "dead") return ["declared dead", "quiet"];
  if (!member.answers && !here) return ["no answer", "bad"];
  if (member.standing === "draining") return ["draining", "warn"];
  return ["up", ""];
}

function showShards({ shards, control, members }) {
  const name = (id) => members.find((member) => member.id === id)?.name ?? (id === null ? "none" : `node ${id}`);
  const groups = [{ label: "control", group: control }, ...shards.map((group) => ({ label: String(group.shard), group }))];
  const make = () => element("li", {}, element("b"), element("span"));
  keyed(byId("shards"), groups, (item) => item.label, make, (cell, { label, group }) => {
    setText(cell.children[0], label);
    setText(cell.children[1], name(group.leader));
    cell.className = group.leader === null ? "bad" : group.move ? "warn" : "";
    cell.title = described(label, group, name);
  });
}

function described(label, group, name) {
  const replicas = group.replicas.map((replica) => `${name(replica.node)} ${replica.role ?? "no answer"}${replica.behind ? ` (${count(replica.behind)} behind)` : ""}`);
  const moving = group.move ? `; a replica is ${group.move.phase}` : "";
  const home = group.home ? `, home region ${group.home}` : "";
  return `${label === "control" ? "control group" : `shard ${label}`}${home}: ${replicas.join(", ")}${moving}`;
}

export function showRegions({ regions }) {
  if (!regions) return;
  const items = regions.regions.map((region) => ({
    key: region.region,
    cells: [
      { text: region.region === regions.here ? `${region.region || "unnamed"} (here)` : region.region || "unnamed", kind: "name" },
      { text: region.answered === region.nodes ? count(region.nodes) : `${region.answered} of ${region.nodes}`, kind: region.answered === region.nodes ? "" : "bad" },
      { text: micros(region.round_trip_us) },
      { text: percent(region.local_decisions, region.decisions) },
      { text: count(region.granted) },
      { text: count(region.returned) },
      { text: count(region.lent) },
      { text: count(region.far_messages) },
    ],
  }));
  rows(byId("regions-rows"), items, "no region is known yet");
}

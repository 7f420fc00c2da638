// Dispatches the stream's messages to the panels, and marks stale data.

import { byId, setText } from "./dom.js";
import { showEvent } from "./events.js";
import { names, time } from "./format.js";
import { showHealth } from "./health.js";
import { showNodes, showRegions } from "./nodes.js";
import { showTraffic } from "./rules.js";
import { listen } from "./stream.js";
import { prepareTry } from "./try.js";
import { showKeys, showLeases } from "./usage.js";

/** Each panel's latest data and its arrival time. `problem` says why later updates failed. */
const last = {};
let live = null;
let receivedAt = null;

/** The renderers of each message. Several may use the same one. */
const SHOWN_BY = {
  overview: [showHealth, showNodes],
  cluster: [showHealth, showNodes],
  traffic: [showHealth, showTraffic],
  regions: [showRegions],
  leases: [showLeases],
  keys: [showKeys],
};

/** The message behind each panel's status note. */
const NOTE_OF = { cluster: "nodes", traffic: "rules", regions: "regions", leases: "leases", keys: "keys" };

function onMessage(name, value) {
  if (name === "event") return showEvent(value);
  if (value.problem) {
    last[name] = { ...last[name], problem: value.problem.detail };
  } else {
    last[name] = { value, at: Date.now() };
  }
  for (const show of SHOWN_BY[name]) show(values());
  note(name);
  banner();
}

const values = () => Object.fromEntries(Object.entries(last).map(([name, { value }]) => [name, value]));

/** Shows beside a panel's title whether its data is stale or incomplete. */
function note(name) {
  const panel = NOTE_OF[name];
  if (!panel) return;
  const line = document.querySelector(`#${panel} > .note`);
  const { value, at, problem } = last[name] ?? {};
  const silent = value?.nodes_unanswered ?? [];
  let text = "";
  if (problem) text = value ? `as of ${time(at)}: ${problem}` : problem;
  else if (!live && at) text = `as of ${time(at)}`;
  else if (silent.length > 0) text = `without ${names(silent)}, which did not answer`;
  else if (value?.shards_unanswered > 0) text = `shards that did not answer: ${value.shards_unanswered}`;
  setText(line, text || (line.dataset.usual ?? ""));
  line.classList.toggle("stale", text !== "" && Boolean(value));
  // Data that never arrived must not look like an empty result.
  line.parentElement.classList.toggle("empty", Boolean(problem) && !value);
}

/** The banner that warns when the page is stale or incomplete. */
function banner() {
  const line = byId("banner");
  const text = trouble();
  line.hidden = text === null;
  line.dataset.state = live === false ? "lost" : "partial";
  setText(line, text ?? "");
}

function trouble() {
  if (live === false) {
    const since = receivedAt ? `since ${time(receivedAt)}: what follows is as it was then` : "yet";
    return `This page has had no update from its node ${since}. It keeps trying.`;
  }
  const overview = last.overview?.value;
  if (!overview) return null;
  const silent = overview.nodes.filter((node) => !node.answers).map((node) => node.name);
  const cut = silent.length > 0 ? `${names(silent)} did not answer this node: what they hold is missing, or as it was.` : "";
  if (!overview.ready) return `This node is not ready for clients: ${overview.reason}. ${cut}`.trim();
  if (overview.degraded) return `Failure modes decide some requests: ${overview.degraded}.`;
  return cut || null;
}

function state(now, at) {
  live = now;
  receivedAt = at;
  const shown = byId("state");
  shown.dataset.state = live ? "live" : "lost";
  setText(shown, live ? "live" : "disconnected");
  Object.keys(last).forEach(note);
  banner();
}

prepareTry();
listen(onMessage, state);

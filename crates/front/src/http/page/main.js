// Puts what comes over the stream into the panels, and says how old it is.

import { byId, setText } from "./dom.js";
import { showEvent } from "./events.js";
import { names, time } from "./format.js";
import { showHealth } from "./health.js";
import { showNodes, showRegions } from "./nodes.js";
import { showTraffic } from "./rules.js";
import { listen } from "./stream.js";
import { prepareTry } from "./try.js";
import { showKeys, showLeases } from "./usage.js";

/** What was told last, by panel, and when; `problem` is why it couldn't be told since. */
const last = {};
let live = null;
let heardAt = null;

/** Who shows what. Several may need the same. */
const SHOWN_BY = {
  overview: [showHealth, showNodes],
  cluster: [showHealth, showNodes],
  traffic: [showHealth, showTraffic],
  regions: [showRegions],
  leases: [showLeases],
  keys: [showKeys],
};

/** Which panel has its note from which message. */
const NOTE_OF = { cluster: "nodes", traffic: "rules", regions: "regions", leases: "leases", keys: "keys" };

function told(name, value) {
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

/** Says beside a panel's title how old it is, or what is missing in it. */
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
  setText(line, text || (line.dataset.usual ?? ""));
  line.classList.toggle("stale", text !== "" && Boolean(value));
  // What was never told isn't shown as nothing.
  line.parentElement.classList.toggle("empty", Boolean(problem) && !value);
}

/** One line above everything, where what follows isn't the whole of what is. */
function banner() {
  const line = byId("banner");
  const text = trouble();
  line.hidden = text === null;
  line.dataset.state = live === false ? "lost" : "partial";
  setText(line, text ?? "");
}

function trouble() {
  if (live === false) {
    const since = heardAt ? `since ${time(heardAt)}: what follows is as it was then` : "yet";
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
  heardAt = at;
  const shown = byId("state");
  shown.dataset.state = live ? "live" : "lost";
  setText(shown, live ? "live" : "disconnected");
  Object.keys(last).forEach(note);
  banner();
}

prepareTry();
listen(told, state);

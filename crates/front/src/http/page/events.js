// The feed of events, newest first.

import { byId, element } from "./dom.js";
import { moment } from "./format.js";

/** Lines that are kept; the node keeps more. */
const LINES_MAX = 100;

/** The sequence numbers on display. A reconnected stream repeats its last events. */
const seen = new Set();

export function showEvent(event) {
  if (seen.has(event.seq)) return;
  seen.add(event.seq);
  const feed = byId("feed");
  const at = new Date(event.at_unix_ms).toISOString();
  const line = element(
    "li",
    { "data-kind": event.kind, "data-seq": event.seq },
    element("time", { datetime: at, title: at }, moment(event.at_unix_ms)),
    element("span", { class: event.severity === "warn" ? "warn" : "" }, event.text),
  );
  const older = [...feed.children].find((other) => Number(other.dataset.seq) < event.seq);
  feed.insertBefore(line, older ?? null);
  while (feed.children.length > LINES_MAX) {
    seen.delete(Number(feed.lastChild.dataset.seq));
    feed.lastChild.remove();
  }
}

// The event stream from the node. `overview` arrives every second, so silence means that the connection is lost.

const SILENT_MAX_MS = 5000;
const AGAIN_AFTER_MS = 2000;

/** Names of messages whose text is a panel's JSON. */
const PANELS = ["overview", "cluster", "traffic", "regions", "leases", "keys"];

/**
 * Listens while the page is visible. Calls `onMessage(name, value)` for each message, and `state(live, receivedAt)` when the
 * connection is lost or restored.
 */
export function listen(onMessage, state) {
  let source = null;
  let receivedAt = null;
  let live = null;
  let again = null;

  const say = (now) => {
    if (now === live) return;
    live = now;
    state(live, receivedAt);
  };

  const hear = (name, message) => {
    receivedAt = Date.now();
    onMessage(name, JSON.parse(message.data));
    say(true);
  };

  const close = () => {
    clearTimeout(again);
    source?.close();
    source = null;
  };

  const open = () => {
    close();
    source = new EventSource("/v1/live");
    for (const name of [...PANELS, "event"]) source.addEventListener(name, (message) => hear(name, message));
    // The browser tries again by itself, unless it was refused.
    source.addEventListener("error", () => {
      say(false);
      if (source?.readyState === EventSource.CLOSED) again = setTimeout(open, AGAIN_AFTER_MS);
    });
  };

  setInterval(() => {
    if (source && receivedAt !== null && Date.now() - receivedAt > SILENT_MAX_MS) say(false);
  }, 500);
  document.addEventListener("visibilitychange", () => (document.hidden ? close() : open()));
  open();
}

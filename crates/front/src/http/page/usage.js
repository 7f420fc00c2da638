// Hot keys, leases, and whether all leased tokens are accounted for.

import { byId, element, keyed, rows, setText, terms } from "./dom.js";
import { about, count, left, shortKey, span } from "./format.js";

export function showKeys({ keys, traffic }) {
  if (!keys) return;
  const note = document.querySelector("#keys > .note");
  note.dataset.usual = `of the last ${span(keys.window_ms)}, by hashes; sampled 1 in ${keys.sampled_one_in}`;
  // A key that was sampled only a few times may have had a single request for each.
  const hot = keys.keys.filter((key) => key.error < key.requests);
  const isShadow = (key) => traffic?.rules.some((rule) => rule.shadow && rule.domain === key.domain && rule.rule === key.rule);
  const items = hot.map((key) => ({
    key: `${key.domain}\n${key.rule}\n${key.key}`,
    cells: [
      { text: `${key.domain} / ${key.rule}${isShadow(key) ? " (shadow)" : ""}`, kind: "name" },
      { text: shortKey(key.key), kind: "key", title: key.key },
      { text: about(key.requests), title: `${count(key.requests - key.error)} to ${count(key.requests + key.error)}, with 95 % confidence` },
      { text: key.refused === 0 ? "0" : about(key.refused) },
    ],
  }));
  rows(byId("keys-rows"), items, "no key has enough requests to be estimated");
}

export function showLeases({ leases }) {
  if (!leases) return;
  const { totals } = leases;
  terms(byId("leases-totals"), [
    { term: "Leases now", text: count(totals.leases) },
    { term: "Outstanding tokens", text: count(totals.out) },
    { term: "Leased in total", text: count(totals.granted) },
    { term: "Spent", text: count(totals.spent) },
    { term: "Returned", text: count(totals.returned) },
    { term: "Expired", text: count(totals.lapsed) },
  ]);
  showBound(leases);
  rows(byId("leases-rows"), leases.leases.map(row), "no tokens are leased");
}

/** Shows the runtime check of the lease invariant. It counts tokens, not admitted requests. */
function showBound({ totals, shards_unanswered }) {
  const missing = totals.granted - totals.spent - totals.returned - totals.lapsed - totals.out;
  const unheard = shards_unanswered > 0 ? `; ${count(shards_unanswered)} shards did not answer` : "";
  const items = [
    { term: "Proven", text: "Leases add nothing to a limit: a counter's remaining and outstanding tokens never exceed its capacity. A rule's max_overshoot, 0 unless it says otherwise, is all that may be added." },
    {
      term: "Measured",
      text: `${count(totals.excess_max)} tokens: the most by which remaining plus outstanding tokens exceeded a counter's capacity; checked on every lease since the leaders started`,
      kind: totals.excess_max === 0 ? "" : "bad",
    },
    {
      term: "Counted",
      text: `${count(Math.abs(missing))} of ${count(totals.granted)} leased tokens are unaccounted for: neither spent, returned, expired nor outstanding${unheard}`,
      kind: missing === 0 ? "" : "bad",
    },
    {
      term: "Violations",
      text: totals.violations === 0 ? "0 noticed by the leaders, which check each step" : `${count(totals.violations)}: please report it`,
      kind: totals.violations === 0 ? "" : "bad",
    },
  ];
  const pairs = items.flatMap((item) => [{ key: `${item.term}-term`, tag: "dt", text: item.term }, { key: item.term, tag: "dd", text: item.text, kind: item.kind }]);
  keyed(byId("leases-bound"), pairs, (pair) => pair.key, (pair) => element(pair.tag), (made, pair) => {
    setText(made, pair.text);
    made.className = pair.kind ?? "";
  });
}

function row(lease) {
  return {
    key: `${lease.edge}\n${lease.key}`,
    cells: [
      { text: lease.edge_name ?? shortKey(lease.edge), kind: lease.edge_name ? "name" : "key", title: lease.edge },
      { text: lease.domain ?? "–" },
      { text: shortKey(lease.key), kind: "key", title: `${lease.key}, shard ${lease.shard}` },
      { text: count(lease.out) },
      { text: count(lease.granted) },
      { text: left(lease.expires_in_ms) },
    ],
  };
}

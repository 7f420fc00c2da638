// Tries a request, and shows the matching rules and their decisions. It is a peek, so nothing is charged.

import { byId, element, rows } from "./dom.js";
import { count, left } from "./format.js";

export function prepareTry() {
  byId("try-form").addEventListener("submit", submit);
  offerDomains();
}

/** The domains that have rules, to choose from. */
async function offerDomains() {
  const answer = await fetch("/v1/rules").catch(() => null);
  if (!answer?.ok) return;
  const { domains } = await answer.json();
  byId("try-domains").replaceChildren(...domains.map(({ name }) => element("option", { value: name })));
  const input = byId("try-domain");
  if (!input.value && domains.length > 0) input.value = domains[0].name;
}

async function submit(event) {
  event.preventDefault();
  const button = event.target.querySelector("button");
  button.disabled = true;
  const answer = await ask().catch((error) => [said(`The request failed: ${error.message}`, "bad")]);
  button.disabled = false;
  byId("try-answer").replaceChildren(...answer);
}

async function ask() {
  const request = { domain: byId("try-domain").value, attributes: attributes(byId("try-attributes").value) };
  const reply = await fetch("/v1/peek", {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify(request),
  });
  const answer = await reply.json();
  if (!answer.matched) return [said(`Not a request that can be decided: ${answer.detail}`, "bad")];
  return [verdict(answer), ...(answer.matched.length > 0 ? [table(answer.matched)] : [])];
}

/** Lines `name=value` as pairs, in their order; a value may hold further `=`. */
function attributes(text) {
  const lines = text.split("\n").filter((line) => line.trim() !== "");
  return lines.map((line) => {
    const at = line.indexOf("=");
    if (at < 1) throw new Error(`write name=value, not ${JSON.stringify(line)}`);
    return [line.slice(0, at).trim(), line.slice(at + 1)];
  });
}

const said = (text, kind) => element("p", { class: `verdict ${kind}` }, text);

function verdict({ verdict, matched, retry_after_ms, retryable, degraded, wait_ms, unknown_domain }) {
  const by = degraded ? " Counters were unavailable, so the failure mode decided." : "";
  if (unknown_domain) return said("It would pass: this domain has no rules. Check its spelling.", "warn");
  if (matched.length === 0) return said(`It would pass: no rule limits it.${by}`, "");
  if (verdict === "allowed") return said(`It would be allowed${wait_ms ? `, after waiting ${left(wait_ms)}` : ""}.${by}`, "good");
  const when = retryable === false ? "; no wait helps" : retry_after_ms ? `; retry in ${left(retry_after_ms)}` : "";
  return said(`It would be refused (${verdict.replace("_", " ")})${when}.${by}`, "bad");
}

function table(matched) {
  const head = ["Rule", "Limit", "Left", "Says"].map((name, index) => element("th", { scope: "col", class: index === 2 ? "n" : "" }, name));
  const body = element("tbody");
  const made = element("table", {}, element("thead", {}, element("tr", {}, ...head)), body);
  rows(body, matched.map((rule, index) => ({
    key: index,
    cells: [
      { text: rule.shadow ? `${rule.rule} (shadow)` : rule.rule, kind: "name" },
      { text: `${rule.limit}, ${rule.algorithm.replaceAll("_", " ")}` },
      { text: rule.remaining === undefined ? "–" : count(rule.remaining) },
      { text: outcome(rule), kind: rule.allowed ? "limit" : "limit warn" },
    ],
  })), "");
  return element("div", { class: "scroll" }, made);
}

function outcome(rule) {
  if (rule.outcome === "unidentified") return "refuses: an attribute that it counts by is absent or ambiguous";
  if (rule.outcome === "unavailable") return `unavailable: ${rule.on_unavailable}`;
  if (rule.allowed) return "allows";
  return rule.retry_after_ms ? `refuses, for ${left(rule.retry_after_ms)}` : "refuses";
}

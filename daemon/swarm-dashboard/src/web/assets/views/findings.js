// The problems that the nodes report, with their remedies.

import { h } from "../dom.js";
import { capitalised, plural } from "../format.js";
import { viewLink } from "../route.js";
import { matches, state } from "../store.js";
import { badge, empty } from "./parts.js";

/** The number of findings below the nodes and the links. */
const SUMMARY_LENGTH = 2;

export function findingsView() {
  const findings = matchingFindings();
  if (findings.length > 0) return findingList(findings);

  return empty(state.links ? "No findings. The nodes keep checking their links and their hosts." : "Asking the nodes…");
}

/** It is below the view, so that a new finding does not move what the operator is looking at. */
export function findingsSummary() {
  const findings = matchingFindings();
  const more = findings.length - SUMMARY_LENGTH;

  return [
    findingList(findings.slice(0, SUMMARY_LENGTH)),
    more > 0 && h("a.more", { href: viewLink("findings") }, plural(more, "more finding")),
  ];
}

export function findingList(findings) {
  return findings.length > 0 && h("div.findings", null, findings.map(findingCard));
}

export function findingsOf(node) {
  return state.findings.filter((finding) => finding.node === node.name);
}

export function remedy(advice) {
  // The reader may not have `docker`, and `swarm-bin` has these commands with the same syntax.
  const text = advice.replace(/(["`\n]|&& )docker (?=info|network|node|service|swarm)/g, "$1swarm-bin ");
  return h("p.remedy", null, h("strong", null, "Remedy"), h("span", null, withCode(capitalised(text))));
}

/** Commands are between backticks. One click selects a whole command. */
export function withCode(text) {
  return text.split("`").map((part, index) => (index % 2 === 1 ? h("code", null, part) : part));
}

function matchingFindings() {
  return state.findings.filter((it) => matches("problem", it.node, it.cause, it.problem, it.remedy));
}

function findingCard(finding) {
  return h(
    "article.finding",
    { key: `${finding.node} ${finding.cause}` },
    h("header", null, badge("bad", finding.cause.replaceAll("_", " ")), `reported by ${finding.node ?? "the managers"}`),
    h("p", null, withCode(finding.problem)),
    remedy(finding.remedy),
  );
}

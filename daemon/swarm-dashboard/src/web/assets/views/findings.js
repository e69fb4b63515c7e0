// The problems that the nodes report, with their remedies.

import { h } from "../dom.js";
import { capitalised, plural, time } from "../format.js";
import { freshnessClass, staleness } from "../freshness.js";
import { reports, verdict } from "../health.js";
import { viewLink } from "../route.js";
import { reportMatches } from "../search.js";
import { feeds, state } from "../store.js";
import { badge, empty, withCode } from "./parts.js";

/** The number of findings below the nodes and the links, and in the details of a service. */
const SUMMARY_LENGTH = 2;
/** The two ends of a tunnel see the same problem, but each has its own evidence. */
const MAX_REMEDIES = 2;
const MAX_REPORTERS = 4;
const LINK_CAUSES = /^(blocked_|lossy_tunnel|small_path_mtu|node_down|silent_node)/;

export function findingsView() {
  const findings = matchingFindings();
  if (findings.length > 0) return h("div.stack", null, findingList(findings), timeOfDiagnosis());

  return [empty(withoutFindings()), timeOfDiagnosis()];
}

/** A large swarm is asked less often than the rest of the page is updated. */
export function timeOfDiagnosis() {
  const { updatedAt } = feeds.diagnosis;
  return updatedAt !== null && h("p.muted.checked", null, `Checked at ${time(updatedAt)}.`);
}

function withoutFindings() {
  if (staleness("overview") || staleness("diagnosis")) return "No findings are known, but there may be some by now.";

  const { tone, text } = verdict();
  if (tone === "warning") return "Some tunnels have just lost probes, which may be temporary. If it lasts, a finding follows.";
  return state.diagnosis ? `No findings: ${text}.` : capitalised(text);
}

/** It is below the view, so that a new finding does not move what the operator is looking at. */
export function findingsSummary() {
  // Both views that have a summary draw the links, so whatever explains those comes first.
  const isFirst = (report) => report.severity === "problem" && LINK_CAUSES.test(report.cause);
  return shortFindingList(matchingFindings().sort((a, b) => isFirst(b) - isFirst(a)));
}

export function shortFindingList(findings) {
  const more = findings.length - SUMMARY_LENGTH;

  return [
    findingList(findings.slice(0, SUMMARY_LENGTH)),
    more > 0 && h("a.more", { href: viewLink("findings") }, plural(more, "more finding")),
  ];
}

export function findingList(findings) {
  return findings.length > 0 && h("div.findings", null, findings.map(findingCard));
}

export function remedy(advice) {
  // The reader may not have `docker`, and `swarm-bin` has these commands with the same syntax.
  const text = advice.replace(/(["`\n]|&& )docker (?=info|network|node|service|swarm)/g, "$1swarm-bin ");
  return h("p.remedy", null, h("strong", null, "Remedy"), h("span", null, withCode(capitalised(text))));
}

function matchingFindings() {
  return reports().filter(reportMatches);
}

function findingCard({ severity, cause, problem, remedies, reporters, feed }) {
  const tone = severity === "problem" ? "bad" : "plain";
  const others = reporters.length - MAX_REPORTERS;
  const names = reporters.slice(0, MAX_REPORTERS).join(", ") + (others > 0 ? ` and ${others} more` : "");

  return h(
    "article.finding",
    { key: `${reporters[0]} ${cause}`, class: `${tone} ${severity} ${freshnessClass(feed)}` },
    h("header", null, badge(tone, severity), h("strong", null, cause.replaceAll("_", " ")), `reported by ${names || "the managers"}`),
    h("p", null, withCode(problem)),
    remedies.slice(0, MAX_REMEDIES).map(remedy),
  );
}

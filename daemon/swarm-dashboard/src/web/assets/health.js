// What is a problem, a note or healthy. All of it follows from the findings, which are those of `doctor`.

import { state } from "./store.js";

/**
 * The findings with the same text, which `doctor` prints once too.
 *
 * @typedef {object} Report
 * @property {Severity} severity
 * @property {string} cause
 * @property {string} problem
 * @property {string[]} remedies
 * @property {string[]} reporters The names of nodes. Empty for a finding of the managers.
 * @property {string[]} about
 * @property {"overview" | "diagnosis"} feed
 */

/** @typedef {{ tone: Tone, text: string }} Verdict */

/** The causes that confirm the lost probes of the node that reports them. */
const TUNNEL_CAUSES = ["blocked_tunnel", "lossy_tunnel"];
/** The causes that explain why a node answers no probes. */
const ABSENCE_CAUSES = ["node_down", "silent_node"];

/** @type {Link} */
const UNKNOWN_LINK = { state: "unknown", roundTrip: null, mtu: null, bytes: null, traffic: null };

/** @type {WeakMap<Finding[], { reports: Report[], byObject: Map<string, Report[]> }>} */
const indexes = new WeakMap();

/**
 * Returns all findings, with the problems before the notes.
 *
 * @returns {Report[]}
 */
export function reports() {
  return index().reports;
}

/**
 * @param {{ id: string }} object A node, a service or a network.
 * @returns {Report[]}
 */
export function reportsOf(object) {
  return index().byObject.get(object.id) ?? [];
}

/**
 * @param {Report[]} [list]
 * @returns {number}
 */
export function problemCount(list = reports()) {
  return list.filter((report) => report.severity === "problem").length;
}

/**
 * @param {{ id: string }} object
 * @returns {Severity | null}
 */
export function severityOf(object) {
  return reportsOf(object)[0]?.severity ?? null;
}

/**
 * @param {{ id: string } | undefined} object
 * @returns {boolean}
 */
export function hasProblem(object) {
  return object !== undefined && severityOf(object) === "problem";
}

/**
 * @param {Workload} workload
 * @returns {boolean}
 */
export function isFaulty(workload) {
  return ["troubled", "lost", "failed"].includes(workload.condition);
}

/**
 * A failure is a problem only if a finding says so. A single one that is followed by a restart is not.
 *
 * @param {Workload} workload
 * @returns {boolean}
 */
export function isPartOfProblem(workload) {
  const owners = [workload.service, workload.condition === "lost" ? workload.node : null];
  return isFaulty(workload) && owners.some((id) => id !== null && hasProblem({ id }));
}

/**
 * Returns a link with its tone. Lost probes are only a warning until a finding confirms them.
 *
 * @param {SwarmNode} sender
 * @param {SwarmNode} receiver
 * @returns {Link & { tone: Tone }}
 */
export function linkBetween(sender, receiver) {
  const link = state.diagnosis?.links.get(sender.id)?.get(receiver.id) ?? UNKNOWN_LINK;
  if (link.state === "up") return { ...link, tone: "good" };
  if (link.state === "unknown") return { ...link, tone: "plain" };

  const explanation =
    reportsOf(receiver).find((report) => ABSENCE_CAUSES.includes(report.cause)) ??
    reportsOf(sender).find((report) => TUNNEL_CAUSES.includes(report.cause));
  if (!explanation) return { ...link, tone: "warning" };

  return { ...link, tone: explanation.severity === "problem" ? "bad" : "plain" };
}

/**
 * Counts the links by their tone. Each direction is one link.
 *
 * @returns {Record<Tone, number>}
 */
export function linkTotals() {
  const totals = { good: 0, busy: 0, warning: 0, bad: 0, plain: 0 };
  const nodes = state.swarm?.nodes ?? [];

  for (const sender of nodes) {
    for (const receiver of nodes) {
      if (receiver !== sender) totals[linkBetween(sender, receiver).tone] += 1;
    }
  }
  return totals;
}

/**
 * Sums up the swarm, like the last line of `doctor`.
 *
 * @returns {Verdict}
 */
export function verdict() {
  if (problemCount() > 0) return { tone: "bad", text: "needs attention" };
  if (!state.diagnosis) return { tone: "plain", text: "asking the nodes…" };
  if (!state.diagnosis.isOfSwarm) return { tone: "plain", text: "only this node was checked" };
  if (linkTotals().warning > 0) return { tone: "warning", text: "checking lost probes…" };

  return { tone: "good", text: "the swarm is healthy" };
}

/** Every object asks for its findings whenever it is drawn, so they are grouped once for each list. */
function index() {
  const known = indexes.get(state.findings);
  if (known) return known;

  const groups = Map.groupBy(state.findings, ({ severity, cause, problem }) => `${severity} ${cause} ${problem}`);
  const merged = [...groups.values()].map(merge);
  merged.sort((a, b) => Number(a.severity === "note") - Number(b.severity === "note"));

  /** @type {Map<string, Report[]>} */
  const byObject = new Map();
  for (const report of merged) {
    for (const id of report.about) byObject.set(id, [...(byObject.get(id) ?? []), report]);
  }

  const result = { reports: merged, byObject };
  indexes.set(state.findings, result);
  return result;
}

/**
 * @param {Finding[]} findings At least one.
 * @returns {Report}
 */
function merge(findings) {
  const [first] = findings;

  return {
    severity: first.severity,
    cause: first.cause,
    problem: first.problem,
    remedies: [...new Set(findings.map((finding) => finding.remedy))],
    reporters: findings.flatMap((finding) => finding.node ?? []),
    about: [...new Set(findings.flatMap((finding) => finding.about))],
    feed: state.swarm?.findings.includes(first) ? "overview" : "diagnosis",
  };
}

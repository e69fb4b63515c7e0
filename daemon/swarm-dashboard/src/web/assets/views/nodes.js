// The nodes with their tasks and attachments.

import { h } from "../dom.js";
import { plural, roundTrip, traffic, workloadName } from "../format.js";
import { hasProblem, isPartOfProblem, linkBetween, reportsOf, severityOf } from "../health.js";
import { detailsLink } from "../route.js";
import { matches, nodeTerms, serviceMatches, workloadMatches } from "../search.js";
import { state } from "../store.js";
import { blockButton, blockedLinks, demoHints, hostOf, powerButton } from "./demo.js";
import { findingList, findingsSummary } from "./findings.js";
import { linkGraph } from "./link-graph.js";
import * as parts from "./parts.js";

/** With more nodes or workloads, a workload is a square without a name. */
const MAX_NAMED_NODES = 12;
const MAX_NAMED_WORKLOADS = 100;

export function nodesView() {
  const { nodes, workloads, services, byId } = state.swarm;
  const isDense = nodes.length > MAX_NAMED_NODES || workloads.length > MAX_NAMED_WORKLOADS;

  const shown = nodes.filter((node) => matches(nodeTerms(node)) || node.workloads.some(workloadMatches));
  const unplaced = workloads.filter((workload) => !byId.has(workload.node) && workloadMatches(workload));
  const cards = [shown.map((node) => nodeCard(node, isDense)), unplaced.length > 0 && unplacedCard(unplaced, isDense)];
  const grid = shown.length + unplaced.length > 0 ? h("div.cards", { class: isDense && "dense" }, cards) : parts.empty("");

  return h(
    "div.columns",
    null,
    h("div.stack", null, grid, blockedLinks(), findingsSummary(), demoHints()),
    h("div.stack", null, linkGraph(), parts.panel("Services", legend(services))),
  );
}

export function nodeDetails(node) {
  const workloads = node.workloads.map((workload) => {
    const service = state.swarm.byId.get(workload.service);
    const name = workloadName(workload);
    return parts.row(
      workload.id,
      service ? parts.serviceLink({ ...service, name }) : name,
      [parts.workloadBadge(workload), workload.error && h("p.error", null, workload.error)],
      h("span.mono", null, workload.addresses.join(" ")),
    );
  });

  const peers = state.swarm.nodes.filter((peer) => peer !== node);
  const links = peers.map((peer) => {
    const link = linkBetween(node, peer);
    const values = [roundTrip(link.roundTrip), link.mtu ?? "–", traffic(link.traffic)];
    return parts.row(peer.id, parts.nodeLink(peer.id), parts.linkBadge(link), ...values, blockButton(node, peer));
  });

  const linkTable = parts.table(["To", "State", "RTT", "MTU", "Sent", ""], links);

  // The status message of a node with findings repeats them.
  const findings = reportsOf(node);
  const message = findings.length > 0 ? "" : node.message;

  return [
    h("div.actions", null, statusBadges(node), powerButton(node)),
    parts.facts(["Role", node.role], ["Address", node.address], ["Message", message], ["ID", node.id]),
    findingList(findings),
    h("h3", null, "Tasks and attachments"),
    workloads.length > 0 ? parts.table(["Name", "State", "Addresses"], workloads) : h("p.muted", null, "None."),
    links.length > 0 && [h("h3", null, "Links"), parts.fromFeed("diagnosis", "links", state.diagnosis && linkTable)],
  ];
}

function nodeCard(node, isDense) {
  const isDown = node.state !== "ready" || hostOf(node)?.has_power === false;
  const title = h("h2", null, h("a", { href: detailsLink({ node: node.id }), title: node.name }, node.name));

  return h(
    "article.card.node",
    { key: node.id, class: `${nodeTone(node, isDown)}${isDown ? " down" : ""}`, "data-name": node.name },
    h("header", null, title, statusBadges(node)),
    h("p.subtitle", null, h("span.mono", null, node.address), h("span.role", { class: node.role !== "worker" && "manager" }, node.role)),
    h("div.workloads", null, node.workloads.map((workload) => parts.workloadChip(workload, isDense))),
    h("footer", null, h("span", null, workloadCounts(node)), powerButton(node)),
  );
}

function nodeTone(node, isDown) {
  if (hasProblem(node)) return "bad";
  if (isDown) return severityOf(node) === "note" ? "plain" : "warning";

  return "good";
}

function statusBadges(node) {
  const isOff = hostOf(node)?.has_power === false;
  const isReady = node.state === "ready";

  return h(
    "span.badges",
    null,
    isReady && parts.findingBadges(node),
    node.availability !== "active" && parts.badge("plain", node.availability),
    isOff && isReady ? parts.badge("warning", "no power") : parts.badge(isReady ? "good" : nodeTone(node, true), node.state),
  );
}

function workloadCounts(node) {
  const running = node.workloads.filter((workload) => workload.condition === "running");
  const attachments = running.filter((workload) => workload.network).length;

  const tasks = plural(running.length - attachments, "task");
  return attachments > 0 ? `${tasks}, ${plural(attachments, "attachment")}` : tasks;
}

function unplacedCard(workloads, isDense) {
  const reason = workloads.find((workload) => workload.error)?.error;

  return h(
    "article.card.unplaced",
    { class: workloads.some(isPartOfProblem) ? "bad" : "plain" },
    h("header", null, h("h2", null, "Without a node")),
    h("p.subtitle", null, reason),
    h("div.workloads", null, workloads.map((workload) => parts.workloadChip(workload, isDense))),
  );
}

function legend(services) {
  const shown = services.filter((service) => serviceMatches(service));
  const items = shown.map((service) =>
    h(
      "li",
      { key: service.id },
      parts.serviceLink(service),
      parts.meter(service.running, service.desired, service.color),
      parts.replicas(service),
    ),
  );
  return items.length > 0 ? h("ul.legend", null, items) : parts.empty("No services.");
}

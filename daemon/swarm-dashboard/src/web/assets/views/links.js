// The matrix of the tunnels between all pairs of nodes. A row is what one node's probes see.

import { h } from "../dom.js";
import { roundTrip, traffic } from "../format.js";
import { detailsLink } from "../route.js";
import { change, matches, state } from "../store.js";
import { blockButton } from "./demo.js";
import { findingsSummary } from "./findings.js";
import { linkGraph } from "./link-graph.js";
import { badge, empty, nodeLink } from "./parts.js";

const STATES = {
  up: { tone: "good", text: "up", meaning: "probes are answered" },
  receive_only: { tone: "bad", text: "one way", meaning: "packets of the peer arrive, but it gets none" },
  silent: { tone: "bad", text: "silent", meaning: "nothing arrives from the peer" },
  unknown: { tone: "plain", text: "unknown", meaning: "not probed yet, or the node does not answer" },
};

const METRICS = { roundTrip: "Round-trip time", traffic: "Traffic", mtu: "MTU" };
const UNKNOWN_LINK = { state: "unknown", roundTrip: null, mtu: null, traffic: null };

/** With more nodes, or on a phone, a cell is a square whose shade shows one metric. */
const MAX_DETAILED_NODES = 8;
const PHONE = matchMedia("(width < 600px)");

export function linkBetween(sender, receiver) {
  return state.links?.get(sender.id)?.get(receiver.id) ?? UNKNOWN_LINK;
}

export function linkTone(link) {
  return describe(link).tone;
}

export function linkBadge(link) {
  return badge(linkTone(link), describe(link).text);
}

/** Each direction counts as one link. */
export function linkTotals() {
  const totals = { up: 0, broken: 0 };

  for (const link of allLinks()) {
    if (linkTone(link) === "good") totals.up += 1;
    if (linkTone(link) === "bad") totals.broken += 1;
  }
  return totals;
}

export function linksView() {
  const { nodes } = state.swarm;
  if (nodes.length < 2) return empty("A swarm of one node has no links.");

  const senders = nodes.filter((node) => matches(node.name, node.address, hasBrokenLink(node) && "problem"));
  const isDense = nodes.length > MAX_DETAILED_NODES || PHONE.matches;
  const panel = h(
    "section.panel",
    null,
    h("header", null, h("h2", null, "From the node of each row to that of each column"), isDense && metricSelector()),
    senders.length > 0 ? h("div.scroll", { tabindex: 0 }, matrix(senders, nodes, isDense)) : empty(""),
    isDense && h("p.muted", null, "Select a row for the numbers of its links."),
    h("ul.key", null, Object.values(STATES).map((it) => h("li", null, badge(it.tone, it.text), it.meaning))),
  );

  const content = h("div.stack", null, panel, findingsSummary());
  return isDense ? content : h("div.columns", null, content, linkGraph());
}

function describe(link) {
  return STATES[link.state] ?? STATES.unknown;
}

function hasBrokenLink(sender) {
  return state.swarm.nodes.some((receiver) => linkTone(linkBetween(sender, receiver)) === "bad");
}

function allLinks() {
  return [...(state.links?.values() ?? [])].flatMap((row) => [...row.values()]);
}

function metricSelector() {
  const options = Object.entries(METRICS).map(([value, text]) => h("option", { value }, text));
  const onchange = (event) => change({ linkMetric: event.target.value });
  return h("label.inline", null, "Shade", h("select", { value: state.linkMetric, onchange }, options));
}

function matrix(senders, receivers, isDense) {
  const largest = allLinks().reduce((max, link) => Math.max(max, link[state.linkMetric] ?? 0), 1);

  const head = receivers.map((node) => h("th", { key: node.id, scope: "col" }, h("span", null, node.name)));
  const rows = senders.map((sender) => {
    const cells = receivers.map((receiver) => {
      if (receiver === sender) return h("td.self");
      return isDense ? shadedCell(sender, receiver, largest) : detailedCell(sender, receiver);
    });

    // The details of a node list its links, also for the keyboard and for touch screens.
    const onclick = isDense ? () => location.assign(detailsLink({ node: sender.id })) : null;
    return h("tr", { key: sender.id, onclick }, h("th", { scope: "row" }, nodeLink(sender.id)), cells);
  });

  return h(
    "table.matrix",
    { class: isDense && (receivers.length > MAX_DETAILED_NODES ? "dense" : "dense few") },
    h("thead", null, h("tr", null, h("td"), head)),
    h("tbody", null, rows),
  );
}

function detailedCell(sender, receiver) {
  const link = linkBetween(sender, receiver);

  return h(
    "td",
    { key: receiver.id, class: linkTone(link) },
    h("header", null, h("strong", null, roundTrip(link.roundTrip)), linkBadge(link)),
    h("footer", null, h("small", null, `MTU ${link.mtu ?? "–"}`, h("br"), `sent ${traffic(link.traffic)}`), blockButton(sender, receiver)),
  );
}

function shadedCell(sender, receiver, largest) {
  const link = linkBetween(sender, receiver);
  const shade = Math.round((4 * (link[state.linkMetric] ?? 0)) / largest);
  const values = `${roundTrip(link.roundTrip)}, MTU ${link.mtu ?? "–"}, ${traffic(link.traffic)}`;

  return h("td", {
    key: receiver.id,
    class: `${linkTone(link)} shade-${shade}`,
    title: `${sender.name} → ${receiver.name}: ${describe(link).text}\n${values}`,
  });
}

// The matrix of the tunnels between all pairs of nodes. A row is what one node's probes see.

import { h } from "../dom.js";
import { roundTrip, traffic } from "../format.js";
import { staleness } from "../freshness.js";
import { linkBetween } from "../health.js";
import { detailsLink } from "../route.js";
import { matches, nodeTerms } from "../search.js";
import { change, state } from "../store.js";
import { blockButton, blockedLinks } from "./demo.js";
import { findingsSummary, timeOfDiagnosis } from "./findings.js";
import { linkGraph } from "./link-graph.js";
import { LINK_STATES, empty, linkBadge, linkText, nodeLink } from "./parts.js";

const METRICS = { roundTrip: "Round-trip time", traffic: "Traffic", mtu: "MTU" };
const KEY_TONES = { up: "good", unknown: "plain" };

/** With more nodes, or on a phone, a cell is a square whose shade shows one metric. */
const MAX_DETAILED_NODES = 8;
const PHONE = matchMedia("(width < 600px)");

export function linksView() {
  const { nodes } = state.swarm;
  if (nodes.length < 2) return empty("A swarm of one node has no links.");

  const senders = nodes.filter(senderMatches);
  const isDense = nodes.length > MAX_DETAILED_NODES || PHONE.matches;
  const panel = h(
    "section.panel",
    { class: staleness("diagnosis") && "outdated" },
    h("header", null, h("h2", null, "From the node of each row to that of each column"), isDense && metricSelector()),
    senders.length > 0 ? h("div.scroll", { tabindex: 0 }, matrix(senders, nodes, isDense)) : empty(""),
    isDense && h("p.muted", null, "Select a row for the numbers of its links."),
    h("ul.key", null, Object.entries(LINK_STATES).map(keyEntry), h("li", null, "A fault is yellow until a finding confirms it.")),
    timeOfDiagnosis(),
  );

  const content = h("div.stack", null, panel, blockedLinks(), findingsSummary());
  return isDense ? content : h("div.columns", null, content, linkGraph());
}

function keyEntry([name, { meaning }]) {
  return h("li", null, linkBadge({ state: name, tone: KEY_TONES[name] ?? "bad" }), meaning);
}

function senderMatches(sender) {
  const links = state.swarm.nodes.filter((node) => node !== sender).map((receiver) => linkBetween(sender, receiver));
  const states = new Set(links.flatMap((link) => [linkText(link), link.tone === "bad" ? ["broken", "problem"] : []].flat()));
  return matches(nodeTerms(sender), [...states]);
}

function allLinks() {
  return [...(state.diagnosis?.links.values() ?? [])].flatMap((row) => [...row.values()]);
}

function metricSelector() {
  const options = Object.entries(METRICS).map(([value, text]) => h("option", { value }, text));
  const onchange = (event) => change({ linkMetric: event.target.value });
  return h("label.inline", null, "Shade", h("select", { value: state.linkMetric, onchange }, options));
}

function matrix(senders, receivers, isDense) {
  const largest = allLinks().reduce((max, link) => Math.max(max, link[state.linkMetric] ?? 0), 1);

  const head = receivers.map((node) => h("th", { key: node.id, scope: "col" }, h("span", { title: node.name }, node.name)));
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
    { key: receiver.id, class: link.tone },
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
    class: `${link.tone} shade-${shade}`,
    title: `${sender.name} → ${receiver.name}: ${linkText(link)}\n${values}`,
  });
}

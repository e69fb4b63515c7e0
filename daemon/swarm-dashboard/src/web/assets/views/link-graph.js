// The nodes of a small swarm on a circle, with a line for each pair.

import { h } from "../dom.js";
import { roundTrip, shortened } from "../format.js";
import { staleness } from "../freshness.js";
import { linkBetween, severityOf } from "../health.js";
import { detailsLink } from "../route.js";
import { state } from "../store.js";
import { hostOf } from "./demo.js";
import { panel } from "./parts.js";

const MAX_NODES = 12;
/** With more nodes, the labels of the lines would overlap. */
const MAX_LABELLED_NODES = 3;

const WORST_FIRST = ["bad", "warning", "plain", "good"];

const WIDTH = 320;
const HEIGHT = 236;
const RADIUS = { x: 116, y: 78 };

export function linkGraph() {
  const { nodes } = state.swarm;
  if (nodes.length < 2 || nodes.length > MAX_NODES) return null;

  const points = nodes.map((node, index) => {
    const angle = (2 * Math.PI * index) / nodes.length;
    return { node, x: WIDTH / 2 + RADIUS.x * Math.sin(angle), y: HEIGHT / 2 - RADIUS.y * Math.cos(angle) };
  });
  const lines = points.flatMap((a, index) => points.slice(index + 1).map((b) => line(a, b)));

  // With an odd number of nodes, none is at the bottom of the circle.
  const height = Math.max(...points.map((point) => point.y)) + 40;
  const edges = h("g", { class: staleness("diagnosis") && "outdated" }, lines);
  return panel("Tunnels", h("svg.link-graph", { viewBox: `0 0 ${WIDTH} ${height}` }, edges, points.map(vertex)));
}

function line(a, b) {
  const both = [linkBetween(a.node, b.node), linkBetween(b.node, a.node)];
  const [link] = both.sort((first, second) => WORST_FIRST.indexOf(first.tone) - WORST_FIRST.indexOf(second.tone));
  const text = { good: roundTrip(link.roundTrip), bad: "broken", warning: "checking", plain: "unknown" }[link.tone];

  const x = (a.x + b.x) / 2;
  const y = (a.y + b.y) / 2;
  const label = [h("rect", { x: x - 33, y: y - 10, width: 66, height: 20, rx: 10 }), h("text", { x, y }, text)];

  return h(
    "g.edge",
    { key: a.node.id + b.node.id, class: link.tone },
    h("title", null, `${a.node.name} and ${b.node.name}: ${text}`),
    h("line", { x1: a.x, y1: a.y, x2: b.x, y2: b.y }),
    state.swarm.nodes.length <= MAX_LABELLED_NODES && label,
  );
}

function vertex({ node, x, y }) {
  const isUp = node.state === "ready" && hostOf(node)?.has_power !== false;
  const downTone = severityOf(node) === "note" ? "plain" : "bad";
  const running = node.workloads.filter((workload) => workload.condition === "running").length;

  return h(
    "a.vertex",
    { key: node.id, href: detailsLink({ node: node.id }), class: isUp ? "busy" : downTone },
    h("title", null, `${node.name}: ${running} running`),
    h("circle", { cx: x, cy: y, r: 16 }),
    h("text.number", { x, y }, isUp ? running : "×"),
    h("text.name", { x, y: y + (y < HEIGHT / 2 ? -27 : 28) }, shortened(node.name, 12)),
  );
}

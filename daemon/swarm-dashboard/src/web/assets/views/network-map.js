// Who can reach whom: published ports, services and networks in three columns.

import { h } from "../dom.js";
import { count, plural, shortened } from "../format.js";
import { hasProblem } from "../health.js";
import { detailsLink, route } from "../route.js";
import { networkTerms, serviceMatches } from "../search.js";
import { state } from "../store.js";
import { panel } from "./parts.js";

/** A larger map would not be readable. The search selects other services. */
const MAX_SERVICES = 16;

const WIDTH = 1000;
const ROW_HEIGHT = 58;
const BOX_HEIGHT = 46;
const PORTS = { x: 1, width: 170 };
const SERVICES = { x: 300, width: 240 };
const NETWORKS = { x: 759, width: 240 };

export function networkMap(allNetworks) {
  // Published ports stand for the ingress network, in which services do not reach each other.
  const candidates = allNetworks.filter((network) => !network.properties.includes("ingress"));
  const matching = state.swarm.services.filter(
    (service) => serviceMatches(service) || candidates.some((it) => it.id in service.networks && serviceMatches(service, networkTerms(it))),
  );
  if (matching.length === 0) return null;

  const services = matching.slice(0, MAX_SERVICES);
  const isUsed = (network) => services.some((service) => network.id in service.networks);
  const networks = candidates.length > MAX_SERVICES ? candidates.filter(isUsed) : candidates;

  const height = ROW_HEIGHT * Math.max(services.length, networks.length);
  const networkRows = spread(networks, height);
  const serviceRows = spread(services, height);
  const drawing = h(
    "svg.network-map",
    { viewBox: `0 0 ${WIDTH} ${height}` },
    serviceRows.map(([service, y]) => serviceWithEdges(service, y, networkRows)),
    networkRows.map(([network, y]) => box(NETWORKS, y, network.color, network.name, subnetsOf(network))),
  );

  const hidden = matching.length - services.length;
  return panel(
    "Published ports, services and their networks",
    h("div.scroll", null, drawing),
    hidden > 0 && h("p.muted", null, `The search finds ${plural(hidden, "more service")}.`),
  );
}

/** Pairs each object with the middle of its row. */
function spread(objects, height) {
  return objects.map((object, index) => [object, ((index + 0.5) * height) / objects.length]);
}

function serviceWithEdges(service, y, networkRows) {
  const joined = networkRows.filter(([network]) => network.id in service.networks);
  const edges = joined.map(([network, networkY]) => edge(SERVICES, y, NETWORKS, networkY, network.color));

  const ports = service.ports.map((port) => `${port.published || "any"}/${port.protocol}`).join(" ");
  const published = ports && [
    edge(PORTS, y, SERVICES, y, "var(--muted)"),
    box(PORTS, y, "var(--muted)", shortened(ports, 17), "published"),
  ];

  const status = `${count(service.running)}/${count(service.desired)} running`;
  const link = h(
    "a",
    { href: detailsLink({ service: service.id }), class: hasProblem(service) && "problem" },
    box(SERVICES, y, service.color, service.name, status),
  );
  return h("g.service", { key: service.id, class: route().service === service.id && "selected" }, edges, published, link);
}

function subnetsOf(network) {
  return shortened(network.subnets.map((usage) => usage.subnet).join(", "), 34);
}

function edge(from, fromY, to, toY, color) {
  const fromX = from.x + from.width;
  const middle = (fromX + to.x) / 2;
  return h("path", { d: `M${fromX} ${fromY} C${middle} ${fromY} ${middle} ${toY} ${to.x} ${toY}`, style: { stroke: color } });
}

function box({ x, width }, y, color, title, subtitle) {
  return h(
    "g.box",
    null,
    h("rect", { x, y: y - BOX_HEIGHT / 2, width, height: BOX_HEIGHT, rx: 9 }),
    h("circle", { cx: x + 18, cy: y, r: 6, style: { fill: color } }),
    h("text.title", { x: x + 34, y: y - 3 }, shortened(title, 25)),
    h("text.subtitle", { x: x + 34, y: y + 13 }, subtitle),
  );
}

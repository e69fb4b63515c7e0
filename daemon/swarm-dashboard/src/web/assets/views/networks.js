// The networks with their services and their address usage.

import { h } from "../dom.js";
import { count } from "../format.js";
import { hasProblem } from "../health.js";
import { networkMatches } from "../search.js";
import { state } from "../store.js";
import { networkMap } from "./network-map.js";
import { badge, empty, findingBadges, replicas, serviceLink, workloadChip } from "./parts.js";

/** A subnet stands out if more than this share of it is in use. */
const NEARLY_FULL = 0.9;
const MAX_NAMED_ATTACHMENTS = 20;

export function networksView() {
  const networks = state.swarm.networks.filter(networkMatches);
  if (networks.length === 0) return empty("No networks.");

  return h("div.stack", null, networkMap(networks), h("div.cards.wide", null, networks.map(networkCard)));
}

function servicesIn(network) {
  return state.swarm.services.filter((service) => network.id in service.networks);
}

function isNearlyFull(usage) {
  const assigned = usage.tasks + usage.vips + usage.nodes + usage.quarantined;
  return assigned > NEARLY_FULL * (assigned + usage.available);
}

function networkCard(network) {
  const properties = network.properties.map((property) => badge("busy", property));
  const attachments = state.swarm.workloads.filter((workload) => workload.network === network.id);
  const services = servicesIn(network).map((service) =>
    h(
      "li",
      { key: service.id },
      serviceLink(service),
      h("span.mono.muted", null, service.networks[network.id].join(" ") || "no VIP"),
      replicas(service),
    ),
  );

  return h(
    "article.card.network",
    { key: network.id, style: { "--tone": network.color }, "data-name": network.name },
    h("header", null, h("h2", { title: network.name }, network.name), h("span.badges", null, findingBadges(network), properties, badge("plain", `VNI ${network.vni}`))),
    network.subnets.map((usage) => subnetUsage(usage, hasProblem(network) ? "bad" : "warning")),
    services.length > 0 ? h("ul.legend", null, services) : h("p.muted", null, "No services."),
    attachments.length > 0 &&
      h("div.workloads", null, attachments.map((it) => workloadChip(it, attachments.length > MAX_NAMED_ATTACHMENTS))),
  );
}

function subnetUsage(usage, toneIfFull) {
  const holders = [
    ["tasks and attachments", usage.tasks, "var(--color-0)"],
    ["VIPs", usage.vips, "var(--color-1)"],
    ["nodes", usage.nodes, "var(--color-2)"],
    ["in quarantine", usage.quarantined, "var(--warning)"],
    ["reserved", usage.unassignable + usage.gateways + usage.aux, "var(--muted)"],
  ].filter(([, number]) => number > 0);

  // An IPv6 subnet is too large to subtract the free addresses from its capacity.
  const used = holders.reduce((sum, [, number]) => sum + number, 0);

  const segments = holders.map(([name, number, background]) =>
    h("span", { key: name, style: { width: `${(100 * number) / usage.capacity}%`, background } }),
  );
  const key = holders.map(([name, number, color]) =>
    h("li.swatch", { key: name, style: { "--color": color } }, `${name}: ${count(number)}`),
  );
  const summary = `${count(used)} of ${count(usage.capacity)} addresses`;

  return h(
    "div.subnet",
    { key: usage.subnet },
    h("header", null, h("span.mono", null, usage.subnet), isNearlyFull(usage) ? badge(toneIfFull, summary) : h("span.muted", null, summary)),
    h("span.meter", { "aria-hidden": "true" }, segments),
    h("ul.key", null, key),
  );
}

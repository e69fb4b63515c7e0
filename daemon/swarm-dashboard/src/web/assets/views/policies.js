// Which services are open, audited or enforced, and which nodes have not applied their policies.

import { h } from "../dom.js";
import { plural, shortened } from "../format.js";
import { namedServiceMatches } from "../search.js";
import { state } from "../store.js";
import { badge, empty, fromFeed, isInSelectedStack, panel, policyLabels, row, stackSelector, table } from "./parts.js";

const TONES = { open: "plain", audited: "warning", enforced: "good", bypassed: "bad" };
/** The table shows this many. The search selects others. */
const MAX_ROWS = 200;

export function policiesView() {
  return fromFeed("view", "policies", state.policies && policiesContent(state.policies));
}

function policiesContent(policies) {
  const services = policies.services.filter(isInSelectedStack).filter(serviceMatches);
  return h("div.stack", null, stackSelector(policies.services), nodePanel(policies.nodes), servicePanel(services));
}

function serviceMatches({ name, mode, enforced, audited, closed_by, pending_nodes }) {
  const lists = [...Object.entries(enforced), ...Object.entries(audited)].flat();
  return namedServiceMatches(name, [mode, closed_by, ...lists, ...pending_nodes, pending_nodes.length > 0 && "pending"]);
}

function nodePanel(nodes) {
  const pending = nodes.filter((node) => node.state !== "applied");
  const summary = `Applied on ${nodes.length - pending.length} of ${plural(nodes.length, "node")}.`;
  const notices = pending.map((node) => h("div.notice.warning", { key: node.id }, `${node.name}: ${node.reason}.`));
  return panel("Nodes", h("p.muted", null, summary), notices);
}

function servicePanel(services) {
  if (services.length === 0) return empty("No services yet.");

  const more = services.length - MAX_ROWS;
  return panel(
    "Services",
    table(["Service", "Mode", "Enforced", "Audited", "Pending on"], services.slice(0, MAX_ROWS).map(serviceRow)),
    more > 0 && h("p.muted", null, `${plural(more, "more row")}; use the search.`),
  );
}

function serviceRow({ name, mode, enforced, audited, closed_by, pending_nodes }) {
  const summary = [badge(TONES[mode], mode), closed_by && h("div.muted", null, `network ${closed_by} is closed`)];
  const pending = pending_nodes.length > 0 ? badge("warning", shortened(pending_nodes.join(", "), 60)) : "–";
  return row(name, name, summary, policyLabels(enforced, "–"), policyLabels(audited, "–"), pending);
}

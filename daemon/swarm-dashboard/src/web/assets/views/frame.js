// What surrounds each view: navigation, notices, totals and the details at the side.

import { h } from "../dom.js";
import { capitalised, count, plural } from "../format.js";
import { detailsLink, route, viewLink } from "../route.js";
import { change, isLive, state } from "../store.js";
import { demoNotice } from "./demo.js";
import { findingsView } from "./findings.js";
import { linkTotals, linksView } from "./links.js";
import { mapView } from "./map.js";
import { networksView } from "./networks.js";
import { nodeDetails, nodesView } from "./nodes.js";
import { hasProblem, isShortOfTasks } from "./parts.js";
import { policiesView } from "./policies.js";
import { serviceDetails, servicesView } from "./services.js";
import { traceView } from "./trace.js";

const VIEWS = new Map([
  ["nodes", nodesView],
  ["services", servicesView],
  ["networks", networksView],
  ["map", mapView],
  ["policies", policiesView],
  ["links", linksView],
  ["findings", findingsView],
  ["trace", traceView],
]);

/** Why a node does not show the swarm, by its membership. */
const EXPLANATIONS = {
  worker: "is a worker, so this page has only its own findings. It needs a manager to show the swarm: start a manager's daemon with --web.",
  inactive: "is not in a swarm. Create one with “swarm-bin swarm init”, or join one with “swarm-bin swarm join”.",
  pending: "is joining a swarm.",
  locked: "is locked. Unlock it with “swarm-bin swarm unlock”.",
  error: "could not start its part of the swarm. “swarm-bin info” has the reason.",
};

export function frame() {
  const view = VIEWS.has(route().view) ? route().view : "nodes";
  const side = state.swarm && details();

  return [
    header(view),
    h("main", { class: side && "beside-details" }, h("div.notices", { role: "status" }, notices()), content(view)),
    side,
  ];
}

function header(current) {
  const tabs = [...VIEWS.keys()].map((view) =>
    h(
      "a",
      { href: viewLink(view), "aria-current": view === current && "page" },
      capitalised(view),
      view === "findings" && state.findings.length > 0 && h("span.counter", null, state.findings.length),
    ),
  );
  const search = h("input", {
    id: "search",
    type: "search",
    placeholder: "Search, or type “problem”",
    "aria-label": "Search names, addresses and errors",
    "aria-keyshortcuts": "/",
    oninput: (event) => change({ search: event.target.value.trim() }),
  });
  const failure = state.connectionError ? "not connected" : "no manager";
  const status = isLive() ? `live from ${state.overview.node}` : failure;

  return h(
    "header.top",
    null,
    h("span.brand", null, h("img", { src: "assets/icon.svg", alt: "" }), "Swarm", state.demo && h("small", null, "demo")),
    h("nav", { "aria-label": "Views" }, tabs),
    search,
    h("span.connection", { class: isLive() ? "good" : "bad" }, state.overview && status),
  );
}

function notices() {
  const { connectionError, overview, refusal, diagnosisError } = state;
  const refused = refusal && notice("bad", `${capitalised(refusal)}.`);
  const ofDemo = demoNotice();

  if (ofDemo) return [refused, notice("warning", ofDemo)];
  if (connectionError) return notice("bad", `${capitalised(connectionError)}. The page tries again.`);
  if (overview && !isLive()) return notice("busy", `${overview.node} ${EXPLANATIONS[overview.membership]}`);

  return [refused, diagnosisError && notice("warning", `Only the findings of ${overview?.node} are known: ${diagnosisError}.`)];
}

function notice(tone, content) {
  return h("div.notice", { class: tone }, content);
}

function content(view) {
  if (!state.overview) return null;
  if (!state.swarm) return findingsView();

  return h(
    "div.view",
    { class: !isLive() && "outdated" },
    totals(),
    h("div", { key: view }, VIEWS.get(view)()),
  );
}

function totals() {
  const { nodes, services, networks, workloads } = state.swarm;
  const down = nodes.filter((node) => node.state !== "ready").length;
  const short = services.filter(isShortOfTasks).length;
  const running = workloads.filter((workload) => workload.condition === "running").length;
  const failing = workloads.filter(hasProblem).length;
  const links = linkTotals();
  const findings = state.findings.length;

  return h(
    "div.totals",
    null,
    total("nodes", "Nodes", nodes.length, down, `${down} not ready`, "all ready"),
    total("services", "Services", services.length, short, `${short} short of tasks`, `in ${plural(networks.length, "network")}`),
    total("nodes", "Running", running, failing, `${count(failing)} failed or lost`, "none failed"),
    total("links", "Links up", links.up, links.broken, `${count(links.broken)} broken`, "none broken"),
    total("findings", "Findings", findings, findings, "see the remedies", state.links ? "no problem found" : "checking…"),
  );
}

function total(view, title, number, problems, badText, goodText) {
  return h(
    "a.total",
    { href: viewLink(view), class: problems > 0 ? "bad" : "good" },
    h("span", null, title),
    h("strong", null, count(number)),
    h("small", null, problems > 0 ? badText : goodText),
  );
}

function details() {
  const { service, node } = route();
  if (!service && !node) return null;

  const object = (service ? state.swarm.services : state.swarm.nodes).find((it) => it.id === (service ?? node));
  const close = h("a.button", { href: detailsLink({}), title: "Escape" }, "Close");
  const body = object && (service ? serviceDetails(object) : nodeDetails(object));

  return h(
    "aside.details",
    { key: service ?? node, tabindex: -1, "aria-label": "Details" },
    h("header", null, h("div", null, h("small", null, service ? "Service" : "Node"), h("h2", null, object?.name)), close),
    body ?? h("p.empty", null, "It was removed."),
  );
}

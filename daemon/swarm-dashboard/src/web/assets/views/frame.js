// What surrounds each view: navigation, notices, totals and the details at the side.

import { h } from "../dom.js";
import { capitalised, count, plural, time } from "../format.js";
import { freshnessClass, staleness } from "../freshness.js";
import { hasProblem, isFaulty, isPartOfProblem, linkTotals, problemCount, reports, verdict } from "../health.js";
import { detailsLink, route, viewLink } from "../route.js";
import { change, state } from "../store.js";
import { demoNotice } from "./demo.js";
import { findingsView } from "./findings.js";
import { linksView } from "./links.js";
import { mapView } from "./map.js";
import { networksView } from "./networks.js";
import { nodeDetails, nodesView } from "./nodes.js";
import { isShortOfTasks, stalenessNotice } from "./parts.js";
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

const STATUSES = {
  inactive: { tone: "plain", text: "not in a swarm" },
  pending: { tone: "busy", text: "joining" },
  locked: { tone: "warning", text: "locked" },
  error: { tone: "bad", text: "failed" },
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

export function title() {
  const stale = staleness("overview") ?? staleness("diagnosis");
  const problems = problemCount() > 0 ? `(${problemCount()}) ` : "";
  const status = connection();

  // The tab has to show as much as the status in the header, because it may be all that is in view.
  const warning = stale ? lastKnown(stale) : ["bad", "warning"].includes(status.tone) && status.text;
  return [warning && capitalised(warning), `${problems}Swarm`, state.overview?.node].filter(Boolean).join(" · ");
}

function header(current) {
  const tabs = [...VIEWS.keys()].map((view) =>
    h(
      "a",
      { href: viewLink(view), "aria-current": view === current && "page" },
      capitalised(view),
      view === "findings" && counter(),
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
  const status = connection();

  return h(
    "header.top",
    null,
    h("span.brand", null, h("img", { src: "assets/icon.svg", alt: "" }), "Swarm", state.demo && h("small", null, "demo")),
    h("nav", { "aria-label": "Views" }, tabs),
    search,
    h("span.connection", { class: status.tone, title: status.text }, status.text),
  );
}

function counter() {
  const problems = problemCount();
  const [tone, number, noun] = problems > 0 ? ["bad", problems, "problem"] : ["plain", reports().length, "note"];
  const classes = `${tone} ${staleness("overview") ? "outdated" : freshnessClass("diagnosis")}`;
  return number > 0 && h("span.counter", { class: classes, title: plural(number, noun) }, number);
}

function connection() {
  const stale = staleness("overview");
  if (stale) return { tone: stale.kind === "paused" ? "warning" : "bad", text: lastKnown(stale) };
  if (!state.overview) return { tone: "plain", text: "connecting…" };

  const { node, membership, has_leader } = state.overview;
  if (membership === "manager") return { tone: "good", text: `live from ${node}` };
  if (membership === "worker") return has_leader ? { tone: "plain", text: `worker ${node}` } : { tone: "bad", text: "no leader" };
  return STATUSES[membership];
}

function lastKnown({ since }) {
  return since === null ? "not connected" : `last known ${time(since)}`;
}

function notices() {
  const { overview, refusal, diagnosis } = state;
  const stale = staleness("overview");
  const ofDemo = demoNotice();

  const close = h("button.button", { onclick: () => change({ refusal: null }) }, "Close");
  const common = [
    stale && stalenessNotice("state", stale),
    ofDemo && notice("warning", ofDemo),
    refusal && notice("bad", [h("p", null, `${capitalised(refusal)}.`), close]),
  ];
  if (stale || !overview) return common;

  const ofDiagnosis = staleness("diagnosis");
  const isCutOff = overview.membership === "worker" && !overview.has_leader;
  const isIncomplete = state.swarm && diagnosis?.error;
  return [
    common,
    isCutOff && notice("bad", `${overview.node} has no session with the leader. Its tasks keep running, but it receives no changes.`),
    !state.swarm && notice("busy", `${overview.node} ${EXPLANATIONS[overview.membership]}`),
    ofDiagnosis && stalenessNotice("findings and links", ofDiagnosis),
    !ofDiagnosis && isIncomplete && notice("warning", `Only the findings of ${overview.node} are known: ${diagnosis.error}.`),
  ];
}

function notice(tone, content) {
  return h("div.notice", { class: tone }, content);
}

function content(view) {
  if (!state.overview) return null;
  if (!state.swarm) return findingsView();

  return h("div.view", { class: freshnessClass("overview") }, totals(), h("div", { key: view }, VIEWS.get(view)()));
}

function totals() {
  const { nodes, services, workloads } = state.swarm;
  const running = workloads.filter((workload) => workload.condition === "running").length;
  const links = linkTotals();

  return h(
    "div.totals",
    null,
    total("nodes", "Nodes", nodes.length, nodesSummary(nodes)),
    total("services", "Services", services.length, servicesSummary(services)),
    total("nodes", "Running", running, workloadsSummary(workloads)),
    total("links", "Links up", state.diagnosis?.isOfSwarm ? links.good : null, linksSummary(links), "diagnosis"),
    total("findings", "Problems", problemCount(), verdict(), "diagnosis"),
  );
}

function nodesSummary(nodes) {
  const down = nodes.filter((node) => node.state !== "ready");
  const troubled = nodes.filter(hasProblem).length;

  if (down.length > 0) return { tone: troubled > 0 ? "bad" : "plain", text: `${down.length} not ready` };
  return troubled > 0 ? { tone: "bad", text: `${troubled} with a problem` } : { tone: "good", text: "all ready" };
}

function servicesSummary(services) {
  const troubled = services.filter(hasProblem).length;
  const short = services.filter(isShortOfTasks).length;

  if (troubled > 0) return { tone: "bad", text: `${troubled} with a problem` };
  if (short > 0) return { tone: "busy", text: `${short} short of tasks` };
  return { tone: "good", text: `in ${plural(state.swarm.networks.length, "network")}` };
}

function workloadsSummary(workloads) {
  const faulty = workloads.filter(isFaulty);
  if (faulty.length === 0) return { tone: "good", text: "none failed" };

  return { tone: faulty.some(isPartOfProblem) ? "bad" : "plain", text: `${count(faulty.length)} failed or stuck` };
}

function linksSummary(links) {
  if (!state.diagnosis?.isOfSwarm) return { tone: "plain", text: "unknown" };
  if (links.bad > 0) return { tone: "bad", text: `${count(links.bad)} broken` };
  if (links.warning > 0) return { tone: "warning", text: `${count(links.warning)} losing probes` };

  return links.plain > 0 ? { tone: "plain", text: `${count(links.plain)} unknown` } : { tone: "good", text: "none broken" };
}

/** An old number is shown with its time, in place of a judgement such as "all ready". */
function total(view, title, number, summary, feed = "overview") {
  const stale = staleness("overview") ?? staleness(feed);
  const { tone, text } = stale ? { tone: "plain outdated", text: stale.since === null ? "unknown" : lastKnown(stale) } : summary;

  return h(
    "a.total",
    { href: viewLink(view), class: tone },
    h("span", null, title),
    h("strong", null, number === null ? "–" : count(number)),
    h("small", { title: text }, text),
  );
}

function details() {
  const { service, node } = route();
  if (!service && !node) return null;

  const object = (service ? state.swarm.services : state.swarm.nodes).find((it) => it.id === (service ?? node));
  const close = h("a.button", { href: detailsLink({}), title: "Escape" }, "Close");
  const body = object && (service ? serviceDetails(object) : nodeDetails(object));
  const stale = staleness("overview");

  return h(
    "aside.details",
    { key: service ?? node, tabindex: -1, "aria-label": "Details", class: freshnessClass("overview") },
    h("header", null, h("div", null, h("small", null, service ? "Service" : "Node"), h("h2", null, object?.name)), close),
    stale && stalenessNotice("state", stale),
    body ?? h("p.empty", null, stale ? "It is not part of that state." : "It was removed."),
  );
}

// The form that runs a trace, and the path that it has found.

import { h } from "../dom.js";
import { capitalised, time } from "../format.js";
import { matches } from "../search.js";
import { change, runTrace, state } from "../store.js";
import { remedy } from "./findings.js";
import { badge, empty, facts, withCode } from "./parts.js";

const OUTCOMES = {
  ok: { tone: "good", symbol: "✓" },
  warning: { tone: "warning", symbol: "!" },
  failed: { tone: "bad", symbol: "✕" },
  skipped: { tone: "plain", symbol: "–" },
};

/** The names of steps that are not ordinary words. */
const ACRONYMS = { dns: "DNS", vip: "VIP" };

export function traceView() {
  const { request, result, error } = state.trace;
  if (!request) return h("div.stack", null, form(), h("div", { role: "status" }));

  const steps = result?.steps.filter(stepMatches);

  return h(
    "div.stack",
    null,
    form(),
    h("div", { role: "status" }, error && h("div.notice.bad", null, withCode(error)), result && path(result, request.at)),
    result && (steps.length > 0 ? h("ol.steps", null, steps.map(stepDetails)) : empty("")),
  );
}

function stepMatches(step) {
  const { node, outcome, configured, observed } = step;
  return matches(nameOf(step), node, outcome, configured, observed, step.remedy, outcome === "failed" && "problem");
}

function form() {
  const services = state.swarm.services.filter((service) => service.workloads.some(isRunning));
  const nodes = state.swarm.nodes.filter((node) => node.state === "ready");
  const sources = [...services, ...nodes].map((object) => object.name);

  // Suggest only what the source can reach, or the first source as long as the field is empty.
  const source = state.trace.source.trim() || sources[0];
  const resolvable = services.filter((service) => canResolve(source, service));

  // A name without a known port has to be completed, so it comes last.
  const destinations = [
    ...resolvable.flatMap(({ name, ports }) => ports.map((port) => `${name}:${port.target}${suffixOf(port)}`)),
    ...services.flatMap((service) => publishedPorts(service, nodes)),
    ...resolvable.filter(({ ports }) => ports.length === 0).map(({ name }) => `${name}:`),
  ];

  const onsubmit = (event) => {
    event.preventDefault();
    if (!state.trace.isRunning) runTrace();
  };
  return h(
    "form.panel.trace-form",
    { onsubmit },
    field("source", "From", "service, task, node or client address", sources),
    field("destination", "To", "name or address, and port: db:5432", destinations),
    h("button.button.primary", null, state.trace.isRunning ? "Tracing…" : "Trace"),
    h("p.muted", null, "Follows a connection step by step with real probes. It changes nothing in the swarm."),
  );
}

function isRunning(workload) {
  return workload.condition === "running";
}

/** A name resolves only in the service's own networks, not counting ingress, and never on a node. */
function canResolve(source, service) {
  const { byId, nodes, servicesByName } = state.swarm;
  if (nodes.some((node) => node.name === source)) return false;

  const client = servicesByName.get(source);
  const networks = Object.keys(service.networks).filter((id) => !byId.get(id)?.properties.includes("ingress"));
  return networks.some((id) => !client || id in client.networks);
}

function publishedPorts(service, nodes) {
  // A port in host mode is open only where a task runs.
  const node = nodes.find(({ id }) => service.workloads.some((workload) => workload.node === id && isRunning(workload)));
  const ports = node ? service.ports.filter((port) => port.published) : [];
  return ports.map((port) => `${node.name}:${port.published}${suffixOf(port)}`);
}

function suffixOf({ protocol }) {
  return protocol === "tcp" ? "" : `/${protocol}`;
}

function field(name, label, placeholder, suggestions) {
  const input = h("input", {
    name,
    placeholder,
    value: state.trace[name],
    list: `${name}-suggestions`,
    required: "",
    autocomplete: "off",
    autocapitalize: "none",
    spellcheck: "false",
    oninput: (event) => change({ trace: Object.assign(state.trace, { [name]: event.target.value }) }),
  });
  const options = suggestions.map((value) => h("option", { key: value, value }));
  return h("label", null, label, input, h("datalist", { id: `${name}-suggestions` }, options));
}

function path({ source, destination, connected, steps }, at) {
  const hasWarning = steps.some((step) => step.outcome === "warning");
  const success = hasWarning ? badge("warning", "connected, with warnings") : badge("good", "connected");
  const verdict = connected ? success : badge("bad", "not connected");
  const places = groupedByNode(steps).map((group) =>
    h(
      "li.place",
      { class: group.node && "host", style: { "flex-grow": group.steps.length } },
      h("small", null, group.node),
      h("ol", null, group.steps.map(hop)),
    ),
  );

  const heading = h("h2", null, `${source} → ${destination}`, h("small.muted", null, ` at ${time(at)}`));
  return h("section.panel", null, h("header", null, heading, verdict), h("ol.path", null, places));
}

/** Successive steps on the same node share a box. */
function groupedByNode(steps) {
  const groups = [];

  for (const step of steps) {
    if (groups.length === 0 || groups.at(-1).node !== step.node) groups.push({ node: step.node, steps: [] });
    groups.at(-1).steps.push(step);
  }
  return groups;
}

function hop(step) {
  const { tone, symbol } = outcomeOf(step);
  return h("li.hop", { class: tone, title: step.observed }, h("span", { role: "img", "aria-label": step.outcome }, symbol), nameOf(step));
}

function stepDetails(step) {
  const { tone } = outcomeOf(step);
  const text = (value) => value && withCode(value);

  return h(
    "li.step",
    { class: tone },
    h("header", null, h("strong", null, nameOf(step)), badge(tone, step.outcome), h("small.muted", null, step.node)),
    h("div", null, facts(["Configured", text(step.configured)], ["Observed", text(step.observed)]), step.remedy && remedy(step.remedy)),
  );
}

function outcomeOf(step) {
  return OUTCOMES[step.outcome] ?? OUTCOMES.skipped;
}

function nameOf({ kind }) {
  return ACRONYMS[kind] ?? capitalised(kind.replaceAll("_", " "));
}

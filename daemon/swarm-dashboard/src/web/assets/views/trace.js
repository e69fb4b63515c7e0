// The form that runs a trace, and the path that it has found.

import { h } from "../dom.js";
import { capitalised } from "../format.js";
import { runTrace, state } from "../store.js";
import { remedy, withCode } from "./findings.js";
import { badge, facts } from "./parts.js";

const OUTCOMES = {
  ok: { tone: "good", symbol: "✓" },
  warning: { tone: "warning", symbol: "!" },
  failed: { tone: "bad", symbol: "✕" },
  skipped: { tone: "plain", symbol: "–" },
};

/** The names of steps that are not ordinary words. */
const ACRONYMS = { dns: "DNS", vip: "VIP" };

export function traceView() {
  const { result, error } = state.trace;

  return h(
    "div.stack",
    null,
    form(),
    h("div", { role: "status" }, error && h("div.notice.bad", null, withCode(error)), result && path(result)),
    result && h("ol.steps", null, result.steps.map(stepDetails)),
  );
}

function form() {
  const { services, nodes } = state.swarm;
  const sources = [...services, ...nodes].map((object) => object.name);
  const destinations = services.flatMap((service) => destinationsOf(service, nodes[0]));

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

/** Tasks reach a service by its name, and clients at a published port of any node. */
function destinationsOf({ name, ports }, node) {
  if (ports.length === 0) return `${name}:`;

  return ports.flatMap(({ target, published, protocol }) => {
    const suffix = protocol === "tcp" ? "" : `/${protocol}`;
    return [`${name}:${target}${suffix}`, `${node.name}:${published}${suffix}`];
  });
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
    oninput: (event) => (state.trace[name] = event.target.value),
  });
  const options = suggestions.map((value) => h("option", { key: value, value }));
  return h("label", null, label, input, h("datalist", { id: `${name}-suggestions` }, options));
}

function path({ source, destination, connected, steps }) {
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

  return h("section.panel", null, h("header", null, h("h2", null, `${source} → ${destination}`), verdict), h("ol.path", null, places));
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

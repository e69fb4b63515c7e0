// Small pieces that several views use.

import { h } from "../dom.js";
import { capitalised, count, plural, time, workloadName } from "../format.js";
import { freshnessClass, staleness } from "../freshness.js";
import { hasProblem, problemCount, reportsOf } from "../health.js";
import { detailsLink, route } from "../route.js";
import { workloadMatches } from "../search.js";
import { change, state } from "../store.js";

/** The tone of each condition of a workload. */
const TONES = {
  starting: "busy",
  running: "good",
  troubled: "warning",
  stopping: "plain",
  lost: "bad",
  failed: "bad",
  ended: "plain",
};

/** `tone` is good, busy, warning, bad or plain. */
export function badge(tone, text) {
  return h("span.badge", { class: tone }, text);
}

export function panel(title, ...content) {
  return h("section.panel", { key: title }, h("h2", null, title), content);
}

/** Commands are between backticks. One click selects a whole command. */
export function withCode(text) {
  return text.split("`").map((part, index) => (index % 2 === 1 ? h("code", null, part) : part));
}

/** Says that `subject` is not current, since when, and why. */
export function stalenessNotice(subject, { kind, reason, since }) {
  const age = since === null ? `Cannot load the ${subject}.` : `Last known ${subject}, from ${time(since)}.`;
  const text = h("p", null, h("strong", null, age), " ", withCode(`${capitalised(reason)}.`));
  return h("div.notice.staleness.current", { class: kind === "server" ? "bad" : "warning" }, text);
}

/**
 * Wraps data that has a feed of its own, and can therefore age while the rest of the page is current.
 * `content` is null until the first answer.
 */
export function fromFeed(name, subject, content) {
  const stale = staleness(name);
  const isExplained = stale && (stale.kind === "own" || !content);
  const notice = isExplained && stalenessNotice(subject, content ? stale : { ...stale, since: null });

  return h("div.feed", { key: name, class: freshnessClass(name) }, notice, content || (!stale && h("p.empty", null, "Loading…")));
}

export function empty(text) {
  return h("p.empty", null, state.search ? `Nothing matches “${state.search}”.` : text);
}

export function table(headings, rows) {
  const head = h("tr", null, headings.map((heading) => h("th", { scope: "col" }, heading)));
  return h("div.scroll", null, h("table.list", null, h("thead", null, head), h("tbody", null, rows)));
}

export function row(key, ...cells) {
  return h("tr", { key }, cells.map((cell) => h("td", null, cell)));
}

/** Pairs of a name and a value. Those without a value are left out. */
export function facts(...pairs) {
  const present = pairs.filter(([, value]) => value?.length > 0);
  return h("dl.facts", null, present.map(([name, value]) => [h("dt", null, name), h("dd", null, value)]));
}

/** The lists of a policy as in a stack file, or `fallback` if there are none. */
export function policyLabels(byKey, fallback) {
  const lines = Object.entries(byKey).map(([key, value]) => h("div", null, h("code", null, `${key}: "${value}"`)));
  return lines.length > 0 ? lines : h("span.muted", null, fallback);
}

export function stackSelector(services) {
  const stacks = new Set(services.map((service) => service.stack).filter(Boolean));
  if (stacks.size === 0) return null;

  const options = ["", ...[...stacks].sort()].map((value) => h("option", { key: value, value }, value || "All"));
  const onchange = (event) => change({ stack: event.target.value, mapSelection: null });
  return h("label.inline", null, "Stack", h("select", { value: state.stack, onchange }, options));
}

export function isInSelectedStack(service) {
  return !state.stack || service.stack === state.stack;
}

export function meter(done, total, color) {
  const width = `${total > 0 ? Math.min(100, (100 * done) / total) : 0}%`;
  return h("span.meter", { "aria-hidden": "true" }, h("span", { style: { width, background: color } }));
}

export function nodeLink(id) {
  const node = state.swarm.byId.get(id);
  return node ? h("a", { href: detailsLink({ node: id }), title: node.name }, node.name) : "–";
}

export function serviceLink(service) {
  const attributes = { href: detailsLink({ service: service.id }), title: service.name };
  return h("a.service-link", { ...attributes, style: { "--color": service.color } }, service.name);
}

export function replicas(service) {
  const text = `${count(service.running)}/${count(service.desired)}`;
  if (service.mode.includes("job")) return badge(hasProblem(service) ? "bad" : "plain", `${count(service.completed)} completed`);
  if (hasProblem(service)) return badge("bad", text);

  return badge(isShortOfTasks(service) ? "busy" : "good", text);
}

/** Counts the problems and the notes of a node, a service or a network. */
export function findingBadges(object) {
  const reports = reportsOf(object);
  const problems = problemCount(reports);
  const notes = reports.length - problems;

  return [problems > 0 && badge("bad", plural(problems, "problem")), notes > 0 && badge("plain", plural(notes, "note"))];
}

export const LINK_STATES = {
  up: { text: "up", meaning: "probes are answered" },
  lossy: { text: "lossy", meaning: "some test packets are lost" },
  receive_only: { text: "one way", meaning: "packets of the peer arrive, but it gets none" },
  silent: { text: "silent", meaning: "nothing arrives from the peer" },
  unknown: { text: "unknown", meaning: "not probed yet, or the node does not answer" },
};

export function linkText(link) {
  return (LINK_STATES[link.state] ?? LINK_STATES.unknown).text;
}

export function linkBadge(link) {
  return badge(link.tone, linkText(link));
}

export function isShortOfTasks(service) {
  return !service.mode.includes("job") && service.running < service.desired;
}

export function workloadBadge(workload) {
  const isSpecial = ["lost", "stopping"].includes(workload.condition);
  return badge(TONES[workload.condition], isSpecial ? workload.condition : workload.state);
}

/**
 * A task or an attachment in the colour of its service. With `isSmall` it is a square without
 * text, which the Tab key skips: the details of its node list it.
 */
export function workloadChip(workload, isSmall) {
  const service = state.swarm.byId.get(workload.service);
  const selected = state.swarm.byId.get(route().service);
  const isDimmed = !workloadMatches(workload) || (selected && selected !== service);

  const name = workloadName(workload);
  const status = workload.condition === "running" ? workload.state : workload.condition;
  const attributes = {
    key: workload.id,
    href: detailsLink(service ? { service: service.id } : { node: workload.node }),
    class: [workload.condition, workload.network && "attachment", isDimmed && "dimmed"].filter(Boolean).join(" "),
    style: { "--color": service?.color ?? "var(--muted)" },
    title: [`${name}: ${status}`, workload.addresses.join(", "), workload.error].filter(Boolean).join("\n"),
  };

  if (isSmall) return h("a.workload.square", { ...attributes, tabindex: -1 });
  return h("a.workload.chip", attributes, name, status !== "running" && h("small", null, status));
}

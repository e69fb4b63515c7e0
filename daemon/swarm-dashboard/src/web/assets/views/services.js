// The list of services, and the details of one: tasks, errors, update progress and output.

import { h } from "../dom.js";
import { byName, count, plural, port, time, workloadName } from "../format.js";
import { reportsOf } from "../health.js";
import { serviceMatches, workloadMatches } from "../search.js";
import { selectLogTask, state } from "../store.js";
import { shortFindingList } from "./findings.js";
import * as parts from "./parts.js";

/** The search finds the tasks that are left out. */
const MAX_TASK_ROWS = 200;

const UPDATE_TONES = { completed: "good", updating: "busy", rollback_started: "warning", rollback_completed: "warning" };

export function servicesView() {
  const services = state.swarm.services.filter((service) => serviceMatches(service));
  const rows = services.map((service) => {
    const error = service.workloads.find((workload) => workload.error)?.error;
    return parts.row(
      service.id,
      [parts.serviceLink(service), error && h("p.error", null, error)],
      h("span.badges", null, parts.replicas(service), parts.findingBadges(service), service.update?.state !== "completed" && updateBadge(service)),
      service.mode,
      h("span.mono", null, withoutDigest(service.image)),
      h("span.mono", null, service.ports.map(port).join(", ")),
      networkNames(service).join(", "),
    );
  });

  if (rows.length === 0) return parts.empty("No services. Create one with “swarm-bin service create”.");
  return h("section.panel.services", null, parts.table(["Service", "Replicas", "Mode", "Image", "Ports", "Networks"], rows));
}

export function serviceDetails(service) {
  const { tasks, logs } = state.details;
  const networks = Object.entries(service.networks).map(([id, vips]) =>
    h("div", null, state.swarm.byId.get(id)?.name, " ", h("span.mono.muted", null, vips.join(" "))),
  );

  return [
    h("div.actions", null, h("span.badges", null, parts.replicas(service), parts.badge("plain", service.mode))),
    parts.facts(["Image", service.image], ["Ports", service.ports.map(port).join(", ")], ["Networks", networks], ["ID", service.id]),
    shortFindingList(reportsOf(service)),
    tasks && service.update && updateProgress(service, tasks),
    h("h3", null, "Tasks"),
    parts.fromFeed("tasks", "tasks", tasks && taskTable(service, tasks)),
    output(tasks ?? [], logs),
  ];
}

function networkNames(service) {
  return Object.keys(service.networks).map((id) => state.swarm.byId.get(id)?.name).sort();
}

function withoutDigest(image) {
  return image.split("@sha256:")[0];
}

function updateBadge({ update }) {
  return update && parts.badge(UPDATE_TONES[update.state] ?? "bad", update.state.replaceAll("_", " "));
}

function updateProgress(service, tasks) {
  const done = tasks.filter((task) => task.up_to_date && task.condition === "running").length;

  return h(
    "section.update",
    null,
    h("header", null, h("h3", null, "Update"), updateBadge(service)),
    parts.meter(done, service.desired, "var(--busy)"),
    h("p.muted", null, `${count(done)} of ${plural(service.desired, "task")} up to date; ${service.update.message}`),
  );
}

/** By name. The earlier tasks of a replica follow its newest one, as in `docker service ps`. */
function taskTable(service, tasks) {
  // A service can be found by a finding that no single task has.
  const matching = tasks.filter(workloadMatches);
  const shown = matching.length === 0 && serviceMatches(service) ? tasks : matching;
  const sorted = shown.toSorted((a, b) => (a.name === b.name ? 0 : byName(a, b)));

  const rows = sorted.slice(0, MAX_TASK_ROWS).map((task, index) => {
    const isEarlier = task.name === sorted[index - 1]?.name;
    return parts.row(
      task.id,
      h("span", { class: isEarlier && "muted", title: task.id }, isEarlier && "↳ ", workloadName(task)),
      parts.nodeLink(task.node),
      [parts.workloadBadge(task), task.error && h("p.error", null, task.error)],
      h("span.mono", null, task.addresses.join(" ")),
      h("span.muted", null, time(task.since)),
    );
  });

  if (rows.length === 0) return parts.empty("No tasks.");
  return [
    parts.table(["Task", "Node", "State", "Addresses", "Since"], rows),
    sorted.length > rows.length && h("p.muted", null, `The search finds ${plural(sorted.length - rows.length, "more task")}.`),
  ];
}

function output(tasks, logs) {
  const names = new Map(tasks.map((task) => [task.id, workloadName(task)]));
  const options = tasks.map(({ id }) => h("option", { key: id, value: id }, `${names.get(id)} (${id.slice(0, 6)})`));
  const selector = h(
    "select",
    { value: state.details.logTask, "aria-label": "Task", onchange: (event) => selectLogTask(event.target.value) },
    h("option", { value: "" }, "Newest tasks"),
    options,
  );

  const lines = logs?.lines.map((line) =>
    h(
      "div",
      { key: `${line.task} ${line.at}`, class: line.is_stderr && "stderr" },
      h("span.muted", null, `${time(line.at)} ${names.get(line.task) ?? ""} `),
      line.text,
    ),
  );

  const log = logs && [
    logs.gaps.map((gap) => h("p.muted", null, `Incomplete: ${gap}.`)),
    h("div.log.mono", { tabindex: 0 }, h("div", null, lines.length > 0 ? lines : "No output.")),
  ];

  return h(
    "section.output",
    null,
    h("header", null, h("h3", null, "Logs"), selector),
    parts.fromFeed("logs", "logs", log),
  );
}

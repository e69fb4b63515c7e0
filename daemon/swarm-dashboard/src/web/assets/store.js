// Everything that the page knows, and how it is kept up to date.

import { request } from "./api.js";
import { Feed } from "./feed.js";
import { byName } from "./format.js";
import { route } from "./route.js";
import { pruneTrace, pruneViewSelections } from "./selections.js";

/** @type {State} */
export const state = {
  /** The node that answers, and its membership. */
  overview: null,
  /** Nodes, networks, services and workloads, as a manager has last described them. */
  swarm: null,
  /** When a quorum last confirmed `swarm`, on the browser's clock. */
  confirmedAt: null,
  /** The findings and links that the nodes have reported. */
  diagnosis: null,
  /** The findings of `swarm` and of `diagnosis`. */
  findings: [],
  /** The tasks and the output of the service whose details are open. */
  details: { service: null },
  /** Hosts and blocked links. Only the demo has them. */
  demo: null,
  /** Whether the demo has yet to answer the last button. */
  isControlling: false,
  /** The answer to the last button, if that has failed. */
  refusal: null,
  /** The connections between services. They are loaded only while their view is open. */
  map: null,
  /** The name of the only service or address whose connections are shown. */
  mapSelection: null,
  /** The policies and the nodes that have applied them, loaded like the map. */
  policies: null,
  /** The stack to which the map and the policies are limited, unless empty. */
  stack: "",
  search: "",
  linkMetric: "roundTrip",
  trace: { source: "", destination: "", isRunning: false, request: null, result: null, error: null },
};

const INTERVAL_MS = 1000;
const LOGS_INTERVAL_MS = 2000;
const VIEW_INTERVAL_MS = 3000;
/** The pause after an overview grows with its size, which limits the manager's work. */
const PAUSE_PER_WORKLOAD_MS = 1;
/** Together with the patience, this stays below the five seconds within which old data has to be marked. */
const MAX_INTERVAL_MS = 1500;
const PATIENCE_MS = 3000;
/** The server waits up to 4 s for a node that does not answer. */
const PATIENCE_WITH_NODES_MS = 4500;
/** A connection may hang for good, as after the computer has slept, while a new one would work. */
const POLL_TIMEOUT_MS = 12_000;

/** Each has at most one request under way, so that slow ones cannot use up the browser's six connections. */
export const feeds = {
  overview: new Feed(loadOverview, PATIENCE_MS),
  diagnosis: new Feed(loadDiagnosis, PATIENCE_WITH_NODES_MS),
  view: new Feed(loadView, PATIENCE_WITH_NODES_MS),
  tasks: new Feed(loadTasks, PATIENCE_MS),
  logs: new Feed(loadLogs, PATIENCE_WITH_NODES_MS),
  demo: new Feed(loadDemo, PATIENCE_MS),
};

/** The number of `--color-N` in style.css. */
const COLORS = 10;

/** By ID, so that an object keeps its colour while others come and go. */
const colors = new Map();
let onChange = () => {};
/** The view that `feeds.view` belongs to. */
let openView = null;

/** Calls `listener` whenever the state changes. */
export function start(listener) {
  onChange = listener;
  feeds.overview.start();
  feeds.diagnosis.start();
  feeds.demo.start();
  followRoute();
}

export function change(fields) {
  Object.assign(state, fields);
  onChange();
}

/** Loads the data of the view and the details in the URL, and drops that of the previous ones. */
export function followRoute() {
  const { view, service } = route();

  if (view !== openView) {
    openView = view;
    change({ map: null, policies: null, refusal: null });

    // These views put a question to every node, so each is loaded only while it is open.
    feeds.view.stop();
    if (["map", "policies"].includes(view)) feeds.view.start();
  }

  if (service !== state.details.service) {
    change({ details: { service, tasks: null, logTask: "", logs: null } });
    for (const feed of [feeds.tasks, feeds.logs]) {
      feed.stop();
      if (service) feed.start();
    }
  }
}

function get(path, signal) {
  return request(path, { signal, timeout: POLL_TIMEOUT_MS });
}

async function loadOverview(signal) {
  const askedAt = Date.now();
  const answer = await get(`overview?known=${state.overview?.version ?? ""}`, signal);

  if (answer) {
    const { swarm: described, ...overview } = answer;
    const swarm = swarmToShow(overview, described);
    pruneTrace(state.trace, state.swarm, swarm);
    change({ overview, swarm, findings: allFindings(swarm, state.diagnosis) });
  }

  if (state.overview.version) state.confirmedAt = askedAt;
  if (!state.swarm) state.confirmedAt = null;

  const pause = INTERVAL_MS + (state.swarm?.workloads.length ?? 0) * PAUSE_PER_WORKLOAD_MS;
  return { pause: Math.min(pause, MAX_INTERVAL_MS) };
}

function swarmToShow(overview, described) {
  if (overview.version) return indexed(described);

  // Without a leader, keep the state whose time is known. In the demo, a worker answers while the managers are off.
  if (described) return state.swarm ?? indexed(described);
  return state.demo && overview.membership === "worker" ? state.swarm : null;
}

function allFindings(swarm, diagnosis) {
  return [...(swarm?.findings ?? []), ...(diagnosis?.findings ?? [])];
}

/** Sorts the objects, and connects them with each other. */
function indexed({ nodes, networks, services, workloads, ...others }) {
  const swarm = {
    ...others,
    nodes: nodes.sort(byName).map((node) => ({ ...node, workloads: [] })),
    networks: networks.sort(byName),
    services: services.sort(byName).map((service) => ({ ...service, workloads: [] })),
    workloads: workloads.sort(byName),
  };
  swarm.byId = new Map([...swarm.nodes, ...swarm.networks, ...swarm.services].map((it) => [it.id, it]));
  swarm.servicesByName = new Map(swarm.services.map((service) => [service.name, service]));

  for (const workload of swarm.workloads) {
    swarm.byId.get(workload.node)?.workloads.push(workload);
    swarm.byId.get(workload.service)?.workloads.push(workload);
  }
  for (const object of [...swarm.services, ...swarm.networks]) {
    object.color = colorOf(object.id);
  }
  return swarm;
}

function colorOf(id) {
  if (!colors.has(id)) colors.set(id, `var(--color-${colors.size % COLORS})`);
  return colors.get(id);
}

async function loadDiagnosis(signal) {
  const answer = await get("diagnosis", signal);
  const diagnosis = { error: answer.error, isOfSwarm: answer.nodes.length > 0, findings: answer.findings, links: linksOf(answer) };

  change({ diagnosis, findings: allFindings(state.swarm, diagnosis) });
  return { pause: answer.refresh_ms, age: answer.age_ms };
}

async function loadView(signal) {
  const view = openView;
  state[view] = await get(view, signal);

  pruneViewSelections(state);
  onChange();
  return { pause: VIEW_INTERVAL_MS };
}

function linksOf({ at, nodes, links }) {
  const bySender = new Map();

  links.forEach((row, sender) => {
    if (!row) return;

    const byReceiver = new Map();
    row.forEach((cell, receiver) => {
      if (!cell) return;

      const [linkState, roundTrip, mtu, bytes, hasLostProbes] = cell;
      const isUp = linkState === "up";
      // The round-trip time of a broken link is that of its last answer.
      const link = { state: isUp && hasLostProbes ? "lossy" : linkState, roundTrip: isUp ? roundTrip : null, mtu, bytes, at };
      const before = state.diagnosis?.links.get(nodes[sender])?.get(nodes[receiver]);
      byReceiver.set(nodes[receiver], { ...link, traffic: bytesPerSecond(before, link) });
    });
    bySender.set(nodes[sender], byReceiver);
  });
  return bySender;
}

function bytesPerSecond(before, now) {
  // A counter starts again after a reboot.
  if (!before || before.bytes === null || now.bytes === null || now.bytes < before.bytes) return null;
  if (now.at <= before.at) return before.traffic;

  return ((now.bytes - before.bytes) * 1000) / (now.at - before.at);
}

/** Shows the output of one task of the open service, or of its newest tasks if `task` is empty. */
export function selectLogTask(task) {
  Object.assign(state.details, { logTask: task, logs: null });
  feeds.logs.start();
  onChange();
}

async function loadTasks(signal) {
  const { details } = state;
  const version = state.overview?.version;

  // The tasks are fetched again only if the swarm may have changed.
  if (version && version === details.version) return { pause: INTERVAL_MS / 4 };

  details.tasks = await get(`services/${encodeURIComponent(details.service)}/tasks`, signal);
  details.version = version;
  if (details.logTask && !details.tasks.some((task) => task.id === details.logTask)) selectLogTask("");

  onChange();
  return { pause: INTERVAL_MS };
}

async function loadLogs(signal) {
  const { details } = state;
  details.logs = await get(`services/${encodeURIComponent(details.service)}/logs?task=${details.logTask}`, signal);

  onChange();
  return { pause: LOGS_INTERVAL_MS };
}

async function loadDemo(signal) {
  try {
    const demo = await get("demo", signal);
    if (JSON.stringify(demo) !== JSON.stringify(state.demo)) change({ demo });
  } catch (error) {
    // A daemon has no such path.
    if (error.status !== 404) throw error;
    feeds.demo.stop();
  }
  return { pause: INTERVAL_MS };
}

/** Presses a button of the demo, such as `{ action: "power_off", node: "node01" }`. */
export async function control(command) {
  if (state.isControlling) return;

  // A poll that is under way could answer later, with the state from before the command.
  feeds.demo.stop();
  change({ isControlling: true, refusal: null });

  try {
    state.demo = await request("demo", { body: command });
  } catch (error) {
    state.refusal = error.message;
  }

  feeds.demo.start();
  change({ isControlling: false });
}

export async function runTrace() {
  const { trace } = state;
  const body = { source: trace.source.trim(), destination: trace.destination.trim() };
  Object.assign(trace, { isRunning: true, request: { ...body, at: Date.now() }, result: null, error: null });
  onChange();

  try {
    trace.result = await request("trace", { body });
  } catch (error) {
    trace.error = error.message;
  }

  trace.isRunning = false;
  onChange();
}

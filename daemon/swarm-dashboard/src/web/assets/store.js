// Everything that the page knows, and how it is kept up to date.

import { poll, request } from "./api.js";
import { byName } from "./format.js";
import { route } from "./route.js";

export const state = {
  /** The node that answers, and its membership. */
  overview: null,
  /** Why the server does not answer. */
  connectionError: null,
  /** Nodes, networks, services and workloads, as a manager has last described them. */
  swarm: null,
  findings: [],
  /** Why there are only the findings of one node. */
  diagnosisError: null,
  /** By the ID of the sender, and then by that of the receiver. Null before the first diagnosis. */
  links: null,
  /** The tasks and the output of the service whose details are open. */
  details: { service: null },
  /** Hosts and blocked links. Only the demo has them. */
  demo: null,
  /** The answer to the last button, if that has failed. */
  refusal: null,
  /** The connections between services. They are loaded only while their view is open. */
  map: null,
  mapError: null,
  /** The name of the only service or address whose connections are shown. */
  mapSelection: null,
  /** The policies and the nodes that have applied them, loaded like the map. */
  policies: null,
  policiesError: null,
  /** The stack to which the map and the policies are limited, unless empty. */
  stack: "",
  search: "",
  linkMetric: "roundTrip",
  trace: { source: "", destination: "", isRunning: false, result: null, error: null },
};

const INTERVAL_MS = 1000;
const LOGS_INTERVAL_MS = 3000;
const MAP_INTERVAL_MS = 5000;
const RETRY_MS = 3000;
/** The pause after an overview grows with its size, which limits the manager's work. */
const PAUSE_PER_WORKLOAD_MS = 1;
/** The number of `--color-N` in style.css. */
const COLORS = 10;

/** By ID, so that an object keeps its colour while others come and go. */
const colors = new Map();
let onChange = () => {};

/** Calls `listener` whenever the state changes. */
export function start(listener) {
  onChange = listener;
  poll(refreshOverview);
  poll(refreshDiagnosis);
  poll(refreshLogs);
  poll(refreshOpenView);
  addEventListener("hashchange", refreshOpenView);
  poll(refreshDemo);
}

export function change(fields) {
  Object.assign(state, fields);
  onChange();
}

/** Whether `state.swarm` is the present state, and not the last known one. */
export function isLive() {
  return !state.connectionError && state.overview?.membership === "manager";
}

/** Whether each word of the search is in one of the texts. Objects that stand out add the text `problem`. */
export function matches(...texts) {
  if (!state.search) return true;

  const text = texts.flat().filter(Boolean).join(" ").toLowerCase();
  return state.search.toLowerCase().split(" ").every((word) => text.includes(word));
}

async function refreshOverview() {
  try {
    const overview = await request(`overview?known=${state.overview?.version ?? ""}`);
    if (!overview) {
      if (state.connectionError) change({ connectionError: null });
      return INTERVAL_MS;
    }

    // In the demo, a worker answers while the managers are off.
    const lastKnown = state.demo && overview.membership === "worker" ? state.swarm : null;
    change({ overview, swarm: overview.swarm ? indexed(overview.swarm) : lastKnown, connectionError: null });

    await refreshTasks();
    return INTERVAL_MS + (overview.swarm?.workloads.length ?? 0) * PAUSE_PER_WORKLOAD_MS;
  } catch (error) {
    change({ connectionError: error.message });
    return RETRY_MS;
  }
}

/** Sorts the objects, and connects them with each other. */
function indexed({ nodes, networks, services, workloads }) {
  const swarm = {
    nodes: nodes.sort(byName).map((node) => ({ ...node, workloads: [] })),
    networks: networks.sort(byName),
    services: services.sort(byName).map((service) => ({ ...service, workloads: [] })),
    workloads: workloads.sort(byName),
  };
  swarm.byId = new Map([...swarm.nodes, ...swarm.networks, ...swarm.services].map((it) => [it.id, it]));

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

async function refreshDiagnosis() {
  try {
    const diagnosis = await request("diagnosis");
    change({ findings: diagnosis.findings, diagnosisError: diagnosis.error, links: linksOf(diagnosis) });
    return diagnosis.refresh_ms;
  } catch {
    return RETRY_MS; // the overview reports it
  }
}

/** These views put a question to every node, so each is loaded only while it is open. */
async function refreshOpenView() {
  const { view } = route();
  if (!["map", "policies"].includes(view)) return MAP_INTERVAL_MS;
  try {
    change({ [view]: await request(view), [`${view}Error`]: null });
  } catch (error) {
    change({ [view]: null, [`${view}Error`]: error.message });
  }
  return MAP_INTERVAL_MS;
}

function linksOf({ at, nodes, links }) {
  const bySender = new Map();

  links.forEach((row, sender) => {
    if (!row) return;

    const byReceiver = new Map();
    row.forEach((cell, receiver) => {
      if (!cell) return;

      const [linkState, roundTrip, mtu, bytes] = cell;
      // The round-trip time of a broken link is that of its last answer.
      const link = { state: linkState, roundTrip: linkState === "up" ? roundTrip : null, mtu, bytes, at };
      const before = state.links?.get(nodes[sender])?.get(nodes[receiver]);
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

/** Loads the details of the service in the URL. `logTask` selects the output of one task. */
export function openDetails(logTask = "") {
  const { service } = route();
  const tasks = service === state.details.service ? state.details.tasks : null;
  change({ details: { service, tasks, logTask, logs: null } });

  refreshTasks();
  refreshLogs();
}

async function refreshTasks() {
  const { details } = state;
  if (!details.service) return;

  const path = `services/${encodeURIComponent(details.service)}/tasks`;
  details.tasks = await request(path).catch(() => details.tasks);
  onChange();
}

async function refreshLogs() {
  const { details } = state;
  if (!details.service) return LOGS_INTERVAL_MS;

  const path = `services/${encodeURIComponent(details.service)}/logs?task=${details.logTask}`;
  details.logs = await request(path).catch((error) => ({ lines: [], gaps: [error.message] }));
  onChange();
  return LOGS_INTERVAL_MS;
}

async function refreshDemo() {
  try {
    const demo = await request("demo");
    if (JSON.stringify(demo) !== JSON.stringify(state.demo)) change({ demo });
  } catch (error) {
    // A daemon has no such path.
    if (error.status === 404) return null;
  }
  return INTERVAL_MS;
}

/** Presses a button of the demo, such as `{ action: "power_off", node: "node01" }`. */
export async function control(command) {
  try {
    change({ demo: await request("demo", command), refusal: null });
  } catch (error) {
    change({ refusal: error.message });
  }
}

export async function runTrace() {
  const { trace } = state;
  Object.assign(trace, { isRunning: true, result: null, error: null });
  onChange();

  try {
    trace.result = await request("trace", { source: trace.source.trim(), destination: trace.destination.trim() });
  } catch (error) {
    trace.error = error.message;
  }

  trace.isRunning = false;
  onChange();
}

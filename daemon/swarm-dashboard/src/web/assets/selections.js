// Ends each selection together with what it refers to. Otherwise it would hide everything else, with nothing
// left to click on to undo it.

/**
 * Forgets the stack and the selection of the map if the open view no longer has them.
 *
 * @param {State} state
 */
export function pruneViewSelections(state) {
  const view = state.map ?? state.policies;
  if (view && !view.services.some((service) => service.stack === state.stack)) state.stack = "";

  const ends = state.map?.connections.flatMap((entry) => [entry.client, entry.server]);
  if (ends && !ends.some((peer) => peer.name === state.mapSelection)) state.mapSelection = null;
}

/**
 * Empties the fields of a trace that name something that has just been removed, and drops a result about it.
 * Any other text stays, because it may be an outside address, or a mistake that the trace will explain.
 *
 * @param {TraceForm} trace
 * @param {Swarm | null} before
 * @param {Swarm | null} after
 */
export function pruneTrace(trace, before, after) {
  if (!trace.source && !trace.destination && !trace.request) return;

  const removed = namesIn(before).difference(namesIn(after));
  if (removed.has(hostIn(trace.source))) trace.source = "";
  if (removed.has(hostIn(trace.destination))) trace.destination = "";

  const { request } = trace;
  if (request && (removed.has(hostIn(request.source)) || removed.has(hostIn(request.destination)))) {
    Object.assign(trace, { request: null, result: null, error: null });
  }
}

/**
 * @param {Swarm | null} swarm
 * @returns {Set<string>}
 */
function namesIn(swarm) {
  const objects = swarm ? [...swarm.nodes, ...swarm.services, ...swarm.workloads] : [];
  return new Set(objects.flatMap((object) => [object.name, object.id]));
}

/**
 * Returns `db` for `db`, `db:5432/udp` and `tasks.db:5432`.
 *
 * @param {string} field
 * @returns {string}
 */
function hostIn(field) {
  return field.trim().replace(/^tasks\./, "").split(":")[0];
}

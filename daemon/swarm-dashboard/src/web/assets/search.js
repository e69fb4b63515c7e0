// What the search finds. Every view describes its objects with the terms of this file, so that a search means
// the same in all of them.

import { port, workloadName } from "./format.js";
import { hasProblem, isFaulty, isPartOfProblem, reportsOf, severityOf } from "./health.js";
import { state } from "./store.js";

/**
 * A word of the search matches anywhere in a text, but only at the start of an `id`. Otherwise a short name
 * such as `db` would match many IDs by chance.
 *
 * @typedef {string | { id: string } | false | null | undefined} Term
 */

/**
 * Whether each word of the search is in one of the terms.
 *
 * @param {...(Term | Term[])} lists
 * @returns {boolean}
 */
export function matches(...lists) {
  if (!state.search) return true;

  const terms = lists.flat();
  const words = state.search.toLowerCase().split(/\s+/);
  return words.every((word) => terms.some((term) => termMatches(term, word)));
}

/**
 * @param {SwarmNode} node
 * @returns {Term[]}
 */
export function nodeTerms(node) {
  return [...identityOf(node), node.role, node.state, node.availability, node.message, ...findingTerms(node)];
}

/**
 * Whether a service or one of its tasks matches. `others` are the terms of the row that it appears in.
 *
 * @param {Service} service
 * @param {Term[]} [others]
 * @param {Network} [network] Leaves out the addresses in all other networks.
 * @returns {boolean}
 */
export function serviceMatches(service, others = [], network = undefined) {
  if (!state.search) return true;

  const own = [...others, ...serviceTerms(service, network), ...findingTerms(service)];
  return matches(own) || service.workloads.some((workload) => matches(own, workloadTerms(workload, network)));
}

/**
 * Like `serviceMatches`, for the views that know only the name. It may belong to no service.
 *
 * @param {string} name
 * @param {Term[]} others
 * @returns {boolean}
 */
export function namedServiceMatches(name, others) {
  const service = state.swarm?.servicesByName.get(name);
  return service ? serviceMatches(service, others) : matches(name, others);
}

/**
 * A task also matches through its service, so that a service that was found by its port has its tasks.
 *
 * @param {Workload} workload
 * @returns {boolean}
 */
export function workloadMatches(workload) {
  if (!state.search) return true;

  const service = state.swarm?.byId.get(workload.service ?? "");
  if (!service || !("image" in service)) return matches(workloadTerms(workload));

  // If some tasks are to blame for a problem, the search leaves out the others.
  const sharesFindings = isFaulty(workload) || !hasProblem(service) || !service.workloads.some(isFaulty);
  return matches(workloadTerms(workload), serviceTerms(service), sharesFindings && findingTerms(service));
}

/**
 * Whether a network, or a service or attachment in it, matches.
 *
 * @param {Network} network
 * @returns {boolean}
 */
export function networkMatches(network) {
  const own = networkTerms(network);
  const { services = [], workloads = [] } = state.swarm ?? {};

  return (
    matches(own) ||
    services.some((service) => network.id in service.networks && serviceMatches(service, own, network)) ||
    workloads.some((workload) => isAttachedTo(workload, network) && matches(own, workloadTerms(workload, network)))
  );
}

/**
 * @param {Network} network
 * @returns {Term[]}
 */
export function networkTerms(network) {
  const subnets = network.subnets.map((usage) => usage.subnet);
  return [...identityOf(network), `vni ${network.vni}`, ...network.properties, ...subnets, ...findingTerms(network)];
}

/**
 * A finding also matches through the objects that it is about, but not through their other findings.
 *
 * @param {import("./health.js").Report} report
 * @returns {boolean}
 */
export function reportMatches(report) {
  const own = [report.severity, ...reportTerms(report), ...report.reporters, ...report.remedies];
  if (matches(own)) return true;

  return report.about.some((id) => {
    const object = state.swarm?.byId.get(id);
    if (!object) return false;
    if (!("image" in object)) return matches(own, identityOf(object));

    const terms = [...own, ...serviceTerms(object)];
    return matches(terms) || object.workloads.some((workload) => matches(terms, workloadTerms(workload)));
  });
}

/**
 * @param {Term} term
 * @param {string} word
 * @returns {boolean}
 */
function termMatches(term, word) {
  if (!term) return false;
  return typeof term === "string" ? term.toLowerCase().includes(word) : term.id.toLowerCase().startsWith(word);
}

/**
 * @param {SwarmNode | Network | Service | undefined} object
 * @returns {Term[]}
 */
function identityOf(object) {
  return object ? [object.name, { id: object.id }, "address" in object && object.address] : [];
}

/**
 * @param {Service} service
 * @param {Network} [only]
 * @returns {Term[]}
 */
function serviceTerms(service, only = undefined) {
  const [image, digest] = service.image.split("@");
  const networks = Object.entries(service.networks)
    .filter(([id]) => !only || id === only.id)
    .flatMap(([id, vips]) => [...identityOf(state.swarm?.byId.get(id)), ...vips]);

  return [
    ...identityOf(service),
    image,
    digest && { id: service.image },
    digest && { id: digest },
    service.mode,
    service.completed > 0 && "completed",
    service.update?.state.replaceAll("_", " "),
    service.update?.state,
    ...service.ports.map(port),
    ...networks,
  ];
}

/**
 * @param {Workload} workload
 * @param {Network} [only]
 * @returns {Term[]}
 */
function workloadTerms(workload, only = undefined) {
  const addresses = workload.addresses.filter((_, index) => !only || workload.address_networks[index] === only.id);

  // A task on a node that is down keeps the state that it last reported.
  const isStateKnown = workload.condition !== "lost";
  return [
    workloadName(workload),
    { id: workload.name },
    { id: workload.id },
    ...addresses,
    isStateKnown && workload.state,
    workload.condition,
    workload.error,
    ...identityOf(state.swarm?.byId.get(workload.node ?? "")),
    isPartOfProblem(workload) && "problem",
  ];
}

/**
 * @param {{ id: string }} object
 * @returns {Term[]}
 */
function findingTerms(object) {
  return [severityOf(object), ...reportsOf(object).flatMap(reportTerms)];
}

/**
 * @param {import("./health.js").Report} report
 * @returns {Term[]}
 */
function reportTerms({ cause, problem }) {
  return [cause, problem];
}

/**
 * @param {Workload} workload
 * @param {Network} network
 * @returns {boolean}
 */
function isAttachedTo(workload, network) {
  return workload.network !== undefined && workload.address_networks.includes(network.id);
}

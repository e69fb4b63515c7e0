// The connection map: a diagram of who talks to whom, the counts, and suggested policy labels.

import { h } from "../dom.js";
import { count, plural, shortened, time } from "../format.js";
import { matches, namedServiceMatches } from "../search.js";
import { change, state } from "../store.js";
import { badge, empty, fromFeed, isInSelectedStack, panel, policyLabels, row, stackSelector, table } from "./parts.js";

const WIDTH = 560;
const COLUMN_WIDTH = 150;
const ROW_HEIGHT = 24;
const BAND_GAP = 6;
/** Roughly what is visible without scrolling. Longer lines are faded, so that they don't hide the others. */
const SCREEN_HEIGHT = 20 * ROW_HEIGHT;
/** The table and the list of labels show this many. The search selects others. */
const MAX_ROWS = 200;
const MAX_POLICIES = 5;

export function mapView() {
  return fromFeed("view", "connections", state.map && mapContent(state.map));
}

function mapContent(map) {
  const services = map.services.filter(isInSelectedStack);
  const entries = connectionsOf(services, map.connections).filter(entryMatches);
  const selector = [stackSelector(map.services), selectionNotice()];
  const missing = map.incomplete_nodes.join(", ");
  const notice = missing && h("div.notice.warning", null, `Connections on these nodes may be missing: ${missing}.`);
  if (entries.length === 0) return h("div.stack", null, selector, notice, empty("No connections have been counted."));

  const overview = h("div.stack", null, drawing(entries), policies(services));
  return h("div.stack", null, selector, notice, h("div.map-columns", null, overview, counts(entries)));
}

/** The search can hide the selected service, so there has to be another way to deselect it. */
function selectionNotice() {
  const showAll = h("button.button", { onclick: () => change({ mapSelection: null }) }, "Show all");
  return state.mapSelection && h("div.actions.selection", null, h("p.muted", null, `Only the connections of ${state.mapSelection}.`), showAll);
}

/** The connections of a stack include those that enter or leave it. */
function connectionsOf(services, entries) {
  if (!state.stack) return entries;

  const names = new Set(services.map((service) => service.name));
  const isListed = (peer) => peer.kind === "service" && names.has(peer.name);
  return entries.filter((entry) => isListed(entry.client) || isListed(entry.server));
}

function entryMatches(entry) {
  const ends = [entry.client.name, entry.server.name];
  if (state.mapSelection && !ends.includes(state.mapSelection)) return false;

  const outcomes = ["allowed", "audited", "denied"].filter((outcome) => entry[outcome] > 0);
  const terms = [...ends, entry.port, ...outcomes];
  const services = [entry.client, entry.server].filter((peer) => peer.kind === "service");
  return matches(terms) || services.some((peer) => namedServiceMatches(peer.name, terms));
}

function peerName({ kind, name }) {
  if (kind !== "address") return name;
  return name.endsWith("/0") ? "many addresses" : name.split("/")[0];
}

function tone({ denied, audited }) {
  if (denied > 0) return "bad";
  return audited > 0 ? "warning" : "good";
}

/** Clients are on the left and servers on the right, so a service can appear twice. */
function drawing(entries) {
  const servers = uniquePeers(entries.map((it) => it.server));
  const clients = uniquePeers(entries.map((it) => it.client));
  const { left, right, height } = layout(clients, servers, entries);

  const pairs = Map.groupBy(entries, (it) => `${it.client.name} ${it.server.name}`);
  const edges = [...pairs].map(([key, group]) => edge(key, group, left, right));
  const legend = [badge("good", "allowed"), badge("warning", "audited"), badge("bad", "denied")];

  return panel(
    "From clients to servers",
    h("p.muted.map-legend", null, legend, "Select a service to see its connections and labels."),
    h(
      "svg.connection-map",
      { viewBox: `0 0 ${WIDTH} ${height}` },
      edges,
      clients.map((peer) => vertex(peer, 0, left.get(peer.name))),
      servers.map((peer) => vertex(peer, WIDTH - COLUMN_WIDTH, right.get(peer.name))),
    ),
  );
}

/** Gives each client a band of rows with its own servers next to it, which keeps most lines short. */
function layout(clients, servers, entries) {
  // A shared server goes with its least busy client. Otherwise a monitor would collect them all.
  const byClient = Map.groupBy(entries, (it) => it.client.name);
  const fanOut = (entry) => byClient.get(entry.client.name).length;
  const busiestFirst = entries.toSorted((a, b) => fanOut(b) - fanOut(a));
  const owners = new Map(busiestFirst.map((it) => [it.server.name, it.client.name]));
  const bands = Map.groupBy(servers, (it) => owners.get(it.name));

  const [left, right] = [new Map(), new Map()];
  let height = 0;
  for (const client of clients) {
    const band = bands.get(client.name) ?? [];
    band.forEach((server, index) => right.set(server.name, height + (index + 0.5) * ROW_HEIGHT));

    const bandHeight = Math.max(band.length, 1) * ROW_HEIGHT;
    left.set(client.name, height + Math.min(bandHeight, SCREEN_HEIGHT) / 2);
    height += bandHeight + BAND_GAP;
  }
  return { left, right, height };
}

function uniquePeers(peers) {
  const unique = [...new Map(peers.map((peer) => [peer.name, peer])).values()];
  return unique.sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
}

function edge(key, group, left, right) {
  const [{ client, server }] = group;
  const [from, to, middle] = [left.get(client.name), right.get(server.name), WIDTH / 2];
  const worst = ["bad", "warning", "good"].find((it) => group.some((entry) => tone(entry) === it));
  const classes = Math.abs(from - to) > SCREEN_HEIGHT ? `${worst} long` : worst;

  return h(
    "path",
    { key, class: classes, d: `M${COLUMN_WIDTH} ${from} C${middle} ${from} ${middle} ${to} ${WIDTH - COLUMN_WIDTH} ${to}` },
    h("title", null, `${peerName(client)} → ${peerName(server)}: ${group.map((it) => it.port).join(", ")}`),
  );
}

function vertex(peer, x, y) {
  const isSelected = state.mapSelection === peer.name;
  const onclick = (event) => {
    event.preventDefault();
    change({ mapSelection: isSelected ? null : peer.name });
  };

  return h(
    "a",
    { key: `${x} ${peer.name}`, href: "#view=map", onclick, class: `${peer.kind} ${isSelected ? "selected" : ""}` },
    h("title", null, peerName(peer)),
    h("rect", { x: x + 1, y: y - 10, width: COLUMN_WIDTH - 2, height: 20, rx: 6 }),
    h("text", { x: x + 9, y }, shortened(peerName(peer), 21)),
  );
}

function counts(entries) {
  // What needs attention comes first.
  const sorted = entries.toSorted((a, b) => Math.sign(b.denied + b.audited) - Math.sign(a.denied + a.audited));
  const rows = sorted.slice(0, MAX_ROWS).map((it) =>
    row(
      `${it.client.name} ${it.server.name} ${it.port} ${it.rule} ${it.is_routed}`,
      peerName(it.client),
      peerName(it.server),
      it.is_routed ? `${it.port} (routed)` : it.port,
      count(it.allowed),
      it.audited > 0 ? badge("warning", count(it.audited)) : "0",
      it.denied > 0 ? badge("bad", count(it.denied)) : "0",
      h("time", null, time(Date.parse(it.last_seen))),
    ),
  );

  const more = entries.length - MAX_ROWS;
  return panel(
    "Connections",
    table(["Client", "Server", "Port", "Allowed", "Audited", "Denied", "Last seen"], rows),
    more > 0 && h("p.muted", null, `${plural(more, "more row")}; use the search.`),
  );
}

function policies(services) {
  const selected = services.filter((it) => (state.mapSelection ? it.name === state.mapSelection : namedServiceMatches(it.name, [])));
  if (selected.length === 0 || selected.length > MAX_POLICIES) return null;

  const rows = selected.map((it) =>
    row(it.name, it.name, policyLabels(it.labels, "none"), policyLabels(it.suggested_labels, "none")),
  );
  return panel("Policies", table(["Service", "Current labels", "Suggested from observed traffic"], rows));
}

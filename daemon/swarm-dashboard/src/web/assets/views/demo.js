// The buttons of the demo. Outside of it, these functions return nothing.

import { h } from "../dom.js";
import { staleness } from "../freshness.js";
import { problemCount } from "../health.js";
import { viewLink } from "../route.js";
import { control, feeds, state } from "../store.js";

/** The demo's computer of a node. A node has the name of its computer. */
export function hostOf(node) {
  return state.demo?.hosts.find((host) => host.name === node.name);
}

export function powerButton(node) {
  const host = hostOf(node);
  if (!host) return null;

  const action = host.has_power ? "power_off" : "power_on";
  const text = host.has_power ? "Cut power" : "Start";
  const attributes = {
    class: host.has_power ? "danger" : "primary",
    "aria-label": `${text}: ${host.name}`,
  };
  return button(attributes, text, { action, node: host.name });
}

export function isBlocked(a, b) {
  return state.demo?.blocked.some((pair) => pair.includes(a.name) && pair.includes(b.name)) ?? false;
}

export function blockButton(a, b) {
  if (!hostOf(a) || !hostOf(b)) return null;

  const action = isBlocked(a, b) ? "unblock" : "block";
  const text = isBlocked(a, b) ? "Unblock" : "Block";
  const attributes = {
    class: isBlocked(a, b) ? "primary" : "danger",
    title: "A firewall between the two hosts drops 4789/udp. The nodes are not told.",
    "aria-label": `${text}: ${a.name} and ${b.name}`,
  };
  return button(attributes, text, { action, nodes: [a.name, b.name] });
}

function button(attributes, text, command) {
  // The first click turns the button into its opposite, which the second click of a double click would press.
  const onclick = (event) => event.detail <= 1 && control(command);
  const status = { disabled: staleness("demo") !== null && "", "aria-disabled": state.isControlling && "true" };
  return h("button.button", { ...attributes, ...status, onclick }, text);
}

/** The nodes cannot know what the page knows about a blocked link, so this connects the two. */
export function blockedLinks() {
  const pairs = state.demo?.blocked ?? [];
  if (pairs.length === 0) return null;

  const text =
    `You have blocked 4789/udp between ${pairs.map((pair) => pair.join(" and ")).join(", and between ")}, at a firewall ` +
    "outside the hosts. The nodes first notice lost probes, and soon report the port and the direction. " +
    "They cannot see that firewall, so they call the cause unknown and list what to check.";
  return h("div.notice.busy.blocked", null, h("p", null, text));
}

export function demoHints() {
  if (!state.demo || state.demo.blocked.length > 0 || problemCount() > 0 || staleness("overview")) return null;

  const hints = [
    [null, "Cut the power of a worker", "Its tasks start on the other nodes within seconds. Then start it again."],
    ["links", "Block a link →", "A firewall outside of the hosts drops the tunnel's packets. The nodes find the port and the hosts."],
    ["trace", "Trace a connection →", "Follow a packet from DNS to the listening socket, and see where it ends."],
  ];
  const items = hints.map(([view, title, text]) =>
    h("li", null, h("strong", null, view ? h("a", { href: viewLink(view) }, title) : title), h("p.muted", null, text)),
  );
  return h("ul.hints", null, items);
}

/** Explains why nothing moves after the managers have lost their power, and offers the way back. */
export function demoNotice() {
  // The demo itself has to answer, or the buttons could not work. It says 502 if no daemon is left.
  const lacksLeader = staleness("overview")?.kind === "leader" || feeds.overview.error?.status === 502;
  const lacksSwarm = state.overview && !state.swarm;
  if (!state.demo || staleness("demo") || !(lacksLeader || lacksSwarm)) return null;

  const workers = state.swarm?.nodes.filter((node) => node.role === "worker").map((node) => node.name) ?? [];
  const off = state.demo.hosts.filter((host) => !host.has_power && !workers.includes(host.name));
  if (off.length === 0) return null;

  const text =
    `The swarm has no leader while ${new Intl.ListFormat("en-GB").format(off.map((host) => host.name))} ${off.length > 1 ? "are" : "is"} off. ` +
    "Tasks on the other nodes keep running and reach each other, but none is replaced. " +
    "A swarm with three managers survives the loss of one: “docker node promote node01 node02”.";
  const buttons = off.map(({ name }) => button({ key: name, class: "primary" }, `Start ${name}`, { action: "power_on", node: name }));
  return [h("p", null, text), buttons];
}

// The buttons of the demo. Outside of it, these functions return nothing.

import { h } from "../dom.js";
import { viewLink } from "../route.js";
import { control, isLive, state } from "../store.js";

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
    onclick: () => control({ action, node: host.name }),
  };
  return h("button.button", attributes, text);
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
    onclick: () => control({ action, nodes: [a.name, b.name] }),
  };
  return h("button.button", attributes, text);
}

export function demoHints() {
  if (!state.demo || state.findings.length > 0) return null;

  const hints = [
    [null, "Cut the power of a worker", "Its tasks start on the other nodes within seconds. Then start it again."],
    ["links", "Block a link →", "A firewall outside of the hosts drops the tunnel's packets. The nodes name the cause."],
    ["trace", "Trace a connection →", "Follow a packet from DNS to the listening socket, and see where it ends."],
  ];
  const items = hints.map(([view, title, text]) =>
    h("li", null, h("strong", null, view ? h("a", { href: viewLink(view) }, title) : title), h("p.muted", null, text)),
  );
  return h("ul.hints", null, items);
}

/** Explains why nothing moves after the managers have lost their power, and offers the way back. */
export function demoNotice() {
  const off = state.demo?.hosts.filter((host) => !host.has_power) ?? [];
  if (!state.demo || (isLive() && !state.diagnosisError)) return null;
  if (off.length === 0) return state.overview?.membership === "worker" ? "Waiting for the daemon of a manager." : null;

  const text =
    `The swarm has no leader while ${off.map((host) => host.name).join(" and ")} ${off.length > 1 ? "are" : "is"} off. ` +
    "Tasks on the other nodes keep running and reach each other, but none is replaced, and this page has only the last " +
    "known state. A swarm with three managers survives the loss of one: “docker node promote node01 node02”.";
  const buttons = off.map(({ name }) =>
    h("button.button.primary", { key: name, onclick: () => control({ action: "power_on", node: name }) }, `Start ${name}`),
  );
  return [h("p", null, text), buttons];
}

// The one place that decides whether what the page shows is current.

import { NO_ANSWER } from "./api.js";
import { feeds, state } from "./store.js";

/**
 * @typedef {object} Staleness
 * @property {"server" | "paused" | "leader" | "own"} kind `own` means that only this kind of data is affected.
 * @property {string} reason
 * @property {number | null} since When the data was last current. Null if there has never been any.
 */

/** @typedef {keyof typeof feeds} FeedName */

const PAUSED = "the page does not ask while it is in the background";

/**
 * Returns why some data is only the last known one, or null if it is current.
 *
 * @param {FeedName} name
 * @returns {Staleness | null}
 */
export function staleness(name) {
  // A node knows its own findings without a leader, and they explain why it has none.
  const needsLeader = name !== "diagnosis" && name !== "demo";
  const ofServer = name === "demo" ? null : serverStaleness();

  return ofServer ?? (needsLeader ? leaderStaleness() : null) ?? ownStaleness(name);
}

/**
 * The CSS class for elements that show some data.
 *
 * @param {FeedName} name
 * @returns {"outdated" | "current"}
 */
export function freshnessClass(name) {
  return staleness(name) ? "outdated" : "current";
}

/**
 * Returns a text that changes whenever the staleness of any data does, which can happen through time alone.
 *
 * @returns {string}
 */
export function freshnessFingerprint() {
  const names = /** @type {FeedName[]} */ (Object.keys(feeds));
  return JSON.stringify(names.map(staleness));
}

/** @returns {Staleness | null} */
function serverStaleness() {
  const { overview } = feeds;
  const delay = overview.delay();
  if (!delay) return null;

  const since = state.swarm ? swarmTime(state.swarm) : overview.updatedAt;
  if (delay === "paused") return { kind: "paused", reason: PAUSED, since };
  return { kind: "server", reason: overview.error?.message ?? NO_ANSWER, since };
}

/** @returns {Staleness | null} */
function leaderStaleness() {
  const { overview, swarm } = state;
  if (!overview || !swarm || overview.version) return null;

  const reason =
    overview.membership === "manager"
      ? `the manager ${overview.node} reaches no leader, so it cannot tell what has changed. The swarm may have lost its quorum`
      : "no manager answers";
  return { kind: "leader", reason, since: swarmTime(swarm) };
}

/**
 * @param {FeedName} name
 * @returns {Staleness | null}
 */
function ownStaleness(name) {
  const feed = feeds[name];
  const delay = feed.delay();
  if (!delay) return null;

  const reason = feed.error?.message ?? (delay === "paused" ? PAUSED : "the answer is overdue");
  return { kind: "own", reason, since: feed.updatedAt };
}

/**
 * @param {Swarm} swarm
 * @returns {number | null}
 */
function swarmTime(swarm) {
  return state.confirmedAt ?? swarm.changed_at;
}

// The age of polled data, on clocks that the tests control. `dev/scripts/javascript` runs them.

import assert from "node:assert/strict";
import { afterEach, beforeEach, mock, test } from "node:test";

import { Feed } from "../src/web/assets/feed.js";

const PAUSE = 1000;
const PATIENCE = 3000;

const page = Object.assign(new EventTarget(), { hidden: false });
Object.assign(globalThis, { document: page });

const clocks = { wall: 0, monotonic: 0 };
/** @type {PromiseWithResolvers<import("../src/web/assets/feed.js").Answer>[]} */
const requests = [];
const feed = new Feed(load, PATIENCE);

beforeEach(async () => {
  mock.timers.enable({ apis: ["setTimeout"] });
  mock.method(Date, "now", () => clocks.wall);
  mock.method(performance, "now", () => clocks.monotonic);
  page.hidden = false;
  requests.length = 0;

  feed.start();
  await pass(0);
  await answer();
});

afterEach(() => {
  feed.stop();
  mock.timers.reset();
  mock.restoreAll();
});

test("a request that hangs makes the data late, until an answer arrives in time", async () => {
  await pass(PAUSE);
  await pass(PATIENCE);
  assert.equal(feed.delay(), null);

  await pass(1);
  assert.equal(feed.delay(), "late");

  await answer();
  assert.equal(feed.delay(), "late");

  await pass(PAUSE);
  await answer();
  assert.equal(feed.delay(), null);
});

test("a failure keeps the time of the last data", async () => {
  const updatedAt = feed.updatedAt;
  await pass(PAUSE);
  requests.at(-1)?.reject(new Error("refused"));
  await pass(0);

  assert.equal(feed.delay(), "failed");
  assert.equal(feed.updatedAt, updatedAt);
});

test("a hidden page asks nothing, and its data stays old until the first answer after it wakes", async () => {
  page.hidden = true;
  await pass(60_000);
  assert.equal(requests.length, 1);
  assert.equal(feed.delay(), "paused");

  page.hidden = false;
  page.dispatchEvent(new Event("visibilitychange"));
  await pass(0);
  assert.equal(feed.delay(), "paused");

  await answer();
  assert.equal(feed.delay(), null);
});

test("the time for which the computer has slept counts", () => {
  clocks.wall += 60_000;
  assert.equal(feed.delay(), "paused");
});

test("setting the clock back does not make data younger", async () => {
  await pass(PAUSE);
  clocks.wall -= 3_600_000;
  await pass(PATIENCE + 1);
  assert.equal(feed.delay(), "late");
});

test("a request from before a restart has no effect", async () => {
  await pass(PAUSE);
  const previous = requests.at(-1);
  feed.start();
  previous?.reject(new Error("aborted"));
  await pass(0);

  assert.equal(feed.delay(), null);
  assert.equal(feed.updatedAt, null);
});

/** @returns {Promise<import("../src/web/assets/feed.js").Answer>} */
function load() {
  const request = /** @type {(typeof requests)[number]} */ (Promise.withResolvers());
  requests.push(request);
  return request.promise;
}

/** @returns {Promise<void>} */
async function answer() {
  requests.at(-1)?.resolve({ pause: PAUSE });
  await pass(0);
}

/**
 * @param {number} milliseconds
 * @returns {Promise<void>}
 */
async function pass(milliseconds) {
  clocks.wall += milliseconds;
  clocks.monotonic += milliseconds;
  mock.timers.tick(milliseconds);
  await new Promise((resolve) => setImmediate(resolve));
}

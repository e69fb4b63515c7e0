// Polls one kind of data, and knows whether its last answer is still recent.

/**
 * @typedef {object} Answer
 * @property {number} pause The milliseconds until the next request.
 * @property {number} [age] How old the data already was on the server, in milliseconds.
 */

/**
 * A reading of both clocks. The monotonic one may stand still while the computer sleeps, and the user can set
 * the other one back, so neither is enough to measure an age.
 *
 * @typedef {{ wall: number, monotonic: number }} Moment
 */

const RETRY_MS = 1000;

export class Feed {
  /**
   * Why the last request has failed, or null if it has succeeded.
   *
   * @type {(Error & { status?: number }) | null}
   */
  error = null;

  /**
   * When the data was current, on the browser's clock. Null before the first answer.
   *
   * @type {number | null}
   */
  updatedAt = null;

  #load;
  #patience;
  #abort = new AbortController();
  /**
   * The next answer is overdue `limit` milliseconds after `from`.
   *
   * @type {{ from: Moment, limit: number } | null}
   */
  #deadline = null;
  /**
   * When the request that is under way was sent.
   *
   * @type {Moment | null}
   */
  #pendingSince = null;
  #wasAnswerLate = false;

  /**
   * @param {(signal: AbortSignal) => Promise<Answer>} load Fetches the data and stores it.
   * @param {number} patience How many milliseconds an answer may take.
   */
  constructor(load, patience) {
    this.#load = load;
    this.#patience = patience;
  }

  /** Starts to poll. A request that is under way is aborted, so that its answer cannot overwrite a newer one. */
  start() {
    this.stop();
    this.#abort = new AbortController();
    this.#deadline = { from: now(), limit: this.#patience };
    this.#poll(this.#abort.signal);
  }

  /** Stops polling, and forgets the previous answers. */
  stop() {
    this.#abort.abort();
    this.error = null;
    this.updatedAt = null;
    this.#deadline = null;
    this.#pendingSince = null;
    this.#wasAnswerLate = false;
  }

  /**
   * Returns why the data may no longer be true. `paused` means that the page has not asked, because it was
   * hidden or the computer was asleep.
   *
   * @returns {"failed" | "late" | "paused" | null}
   */
  delay() {
    if (this.error) return "failed";
    if (this.#wasAnswerLate) return "late";
    if (!this.#deadline || elapsed(this.#deadline.from) <= this.#deadline.limit) return null;

    return this.#pendingSince && elapsed(this.#pendingSince) > this.#patience ? "late" : "paused";
  }

  /** @param {AbortSignal} signal */
  async #poll(signal) {
    for (;;) {
      await untilVisible();
      if (signal.aborted) return;

      const pause = await this.#ask(signal);
      await new Promise((resolve) => setTimeout(resolve, pause));
    }
  }

  /**
   * Sends one request, and returns the pause before the next one.
   *
   * @param {AbortSignal} signal
   * @returns {Promise<number>}
   */
  async #ask(signal) {
    const asked = now();
    this.#pendingSince = asked;

    try {
      const { pause, age = 0 } = await this.#load(signal);
      if (signal.aborted) return 0;

      // An answer that was held up on its way is already old when it arrives.
      this.#wasAnswerLate = elapsed(asked) > this.#patience;
      this.#deadline = { from: now(), limit: pause + this.#patience };
      this.#pendingSince = null;
      this.updatedAt = asked.wall - age;
      this.error = null;
      return pause;
    } catch (error) {
      if (signal.aborted) return 0;

      this.#pendingSince = null;
      this.error = error instanceof Error ? error : new Error(String(error));
      return RETRY_MS;
    }
  }
}

/** @returns {Moment} */
function now() {
  return { wall: Date.now(), monotonic: performance.now() };
}

/**
 * @param {Moment} start
 * @returns {number}
 */
function elapsed(start) {
  return Math.max(Date.now() - start.wall, performance.now() - start.monotonic);
}

/** A page that nobody looks at causes no work. */
async function untilVisible() {
  while (document.hidden) {
    await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
  }
}

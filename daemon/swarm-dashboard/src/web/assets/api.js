// Requests to the server of the page.

const token = new URLSearchParams(location.search).get("token");

/** Longer than a trace, and than a power cut in the demo. */
const TIMEOUT_MS = 40_000;

export const NO_ANSWER = "the server of this page does not answer";

/** Returns the JSON of the answer, or null if it is empty. With a `body`, the request is a POST. */
export async function request(path, { body = null, signal = null, timeout = TIMEOUT_MS } = {}) {
  let response, text;
  try {
    response = await fetch(`api/${path}`, {
      method: body ? "POST" : "GET",
      headers: { Authorization: `Bearer ${encodeURIComponent(token)}`, "Content-Type": "application/json" },
      body: body && JSON.stringify(body),
      cache: "no-store",
      signal: AbortSignal.any([AbortSignal.timeout(timeout), signal].filter(Boolean)),
    });
    text = await response.text();
  } catch {
    throw new Error(NO_ANSWER);
  }

  signal?.throwIfAborted();
  if (response.status === 204) return null;

  // Only that status means "unchanged". Another program on this port may answer with anything.
  const answer = parsed(text);
  if (!response.ok || answer === null) {
    const error = new Error(answer?.message ?? `the server's answer is not from a swarm (HTTP status ${response.status})`);
    throw Object.assign(error, { status: response.status });
  }
  return answer;
}

function parsed(text) {
  try {
    return JSON.parse(text);
  } catch {
    return null;
  }
}

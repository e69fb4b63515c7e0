// Requests to the server of the page.

const token = new URLSearchParams(location.search).get("token");

/** Longer than a trace, and than a power cut in the demo. */
const TIMEOUT_MS = 40_000;

/** Returns the JSON of the answer, or null if it is empty. With a `body`, the request is a POST. */
export async function request(path, body) {
  const response = await fetch(`api/${path}`, {
    method: body ? "POST" : "GET",
    headers: { Authorization: `Bearer ${token}`, "Content-Type": "application/json" },
    body: body && JSON.stringify(body),
    signal: AbortSignal.timeout(TIMEOUT_MS),
  }).catch(() => {
    throw new Error("the server of this page does not answer");
  });

  const answer = await response.json().catch(() => null);
  if (!response.ok) {
    const error = new Error(answer?.message ?? `HTTP status ${response.status}`);
    throw Object.assign(error, { status: response.status });
  }
  return answer;
}

/** Calls `step` again and again. It returns the pause in milliseconds, or null to end. A hidden page waits. */
export async function poll(step) {
  for (;;) {
    while (document.hidden) {
      await new Promise((resolve) => document.addEventListener("visibilitychange", resolve, { once: true }));
    }

    const pause = await step();
    if (pause === null) return;

    await new Promise((resolve) => setTimeout(resolve, pause));
  }
}

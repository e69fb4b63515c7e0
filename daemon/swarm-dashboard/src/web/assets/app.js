// The page: store.js polls the server, views/ describe the state, and dom.js draws the description.

import { render } from "./dom.js";
import { freshnessFingerprint } from "./freshness.js";
import { detailsLink, route } from "./route.js";
import { followRoute, start } from "./store.js";
import { frame, title } from "./views/frame.js";

const FRESHNESS_INTERVAL_MS = 200;

const root = document.getElementById("app");

/** The element that has opened the details. It gets the focus back when they close. */
let opener = null;
let isDrawPending = false;
let drawnFreshness = "";

start(drawSoon);
setInterval(checkFreshness, FRESHNESS_INTERVAL_MS);
document.addEventListener("visibilitychange", checkFreshness);
addEventListener("hashchange", navigate);
addEventListener("resize", drawSoon);
addEventListener("keydown", handleShortcut);

function drawSoon() {
  if (isDrawPending) return;

  isDrawPending = true;
  requestAnimationFrame(draw);
}

function draw() {
  isDrawPending = false;
  drawnFreshness = freshnessFingerprint();
  render(root, frame());
  document.title = title();
}

/** Data ages without any event. A hidden page gets no animation frames, but its title is still in view. */
function checkFreshness() {
  if (freshnessFingerprint() !== drawnFreshness) draw();
}

function navigate() {
  const focused = document.activeElement;
  if (!focused.closest(".details") && focused !== document.body) opener = focused;

  followRoute();
  draw();
  if (focused.id === "search") return;

  (document.querySelector(".details") ?? opener)?.focus({ preventScroll: true });
}

function handleShortcut(event) {
  const { service, node } = route();

  if (event.key === "Escape" && (service || node)) {
    location.hash = detailsLink({});
  } else if (event.key === "/" && !event.target.matches("input, select")) {
    event.preventDefault();

    // On a narrow screen, the details cover the search box.
    if (document.querySelector(".details")?.getBoundingClientRect().top === 0) location.hash = detailsLink({});
    document.getElementById("search").focus();
  }
}

// The page: store.js polls the server, views/ describe the state, and dom.js draws the description.

import { render } from "./dom.js";
import { detailsLink, route } from "./route.js";
import { openDetails, start, state } from "./store.js";
import { frame } from "./views/frame.js";

const root = document.getElementById("app");

/** The element that has opened the details. It gets the focus back when they close. */
let opener = null;
let isDrawPending = false;

start(drawSoon);
openDetails();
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
  render(root, frame());

  const problems = state.findings.length;
  document.title = `${problems > 0 ? `(${problems}) ` : ""}Swarm · ${state.overview?.node ?? ""}`;
}

function navigate() {
  const focused = document.activeElement;
  if (!focused.closest(".details") && focused !== document.body) opener = focused;

  openDetails();
  draw();
  (document.querySelector(".details") ?? opener)?.focus({ preventScroll: true });
}

function handleShortcut(event) {
  const { service, node } = route();

  if (event.key === "Escape" && (service || node)) {
    location.hash = detailsLink({});
  } else if (event.key === "/" && !event.target.matches("input, select")) {
    event.preventDefault();
    document.getElementById("search").focus();
  }
}

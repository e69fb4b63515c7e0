// The fragment of the URL says what is shown: `#view=links&node=ID`. Links, bookmarks and the
// browser's history therefore work as usual.

let current = parse();
addEventListener("hashchange", () => (current = parse()));

/** Returns `view`, and at most one of `service` and `node`, whose details are open. */
export function route() {
  return current;
}

export function viewLink(view) {
  return `#${new URLSearchParams({ view })}`;
}

/** A link that opens details, such as `{ service: id }`, beside the present view. `{}` closes them. */
export function detailsLink(details) {
  return `#${new URLSearchParams({ view: route().view, ...details })}`;
}

function parse() {
  return { view: "nodes", ...Object.fromEntries(new URLSearchParams(location.hash.slice(1))) };
}

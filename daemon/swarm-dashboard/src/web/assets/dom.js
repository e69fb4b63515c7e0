// Views describe the page with `h`, and `render` changes only what differs. Elements therefore
// keep their focus, selection and scroll position. All text becomes text nodes, never markup.

const SVG = "http://www.w3.org/2000/svg";

/** The attributes with which each element was last rendered, and its key among its siblings. */
const rendered = new WeakMap();

/**
 * Describes an element, such as `h("a.chip", { href }, "text")`.
 *
 * `key` identifies it in a list, `class` adds classes, `style` is an object of CSS properties, and
 * `onclick` and the like are handlers. Attributes and children that are null or false are left out.
 */
export function h(selector, attributes, ...children) {
  const [tag, ...classes] = selector.split(".");
  const { key, ...others } = attributes ?? {};

  return {
    tag,
    key: key === undefined ? selector : `${selector} ${key}`,
    attributes: { ...others, class: [...classes, others.class].filter(Boolean).join(" ") || null },
    children,
  };
}

/** Makes the children of `parent` match the descriptions. */
export function render(parent, descriptions) {
  const wanted = withUniqueKeys(descriptions);

  // Remove first. Otherwise the remaining elements would be moved, and lose the focus.
  const existing = new Map();
  for (const node of [...parent.childNodes]) {
    const key = rendered.get(node)?.key;
    if (wanted.has(key)) {
      existing.set(key, node);
    } else {
      node.remove();
    }
  }

  let next = parent.firstChild;
  for (const [key, description] of wanted) {
    const node = existing.get(key) ?? create(parent, description);
    update(node, key, description);

    if (node === next) {
      next = next.nextSibling;
    } else {
      parent.insertBefore(node, next);
    }
  }
}

function withUniqueKeys(descriptions) {
  const byKey = new Map();
  const counts = new Map();

  for (const description of descriptions.flat(Infinity)) {
    if (isAbsent(description) || description === "") continue;

    const key = description.key ?? "#text";
    const count = counts.get(key) ?? 0;
    counts.set(key, count + 1);
    byKey.set(`${key} ${count}`, description);
  }
  return byKey;
}

function create(parent, { tag }) {
  if (!tag) return document.createTextNode("");

  const isSvg = tag === "svg" || parent.namespaceURI === SVG;
  return isSvg ? document.createElementNS(SVG, tag) : document.createElement(tag);
}

function update(node, key, description) {
  const before = rendered.get(node)?.attributes ?? {};
  const after = description.attributes;
  rendered.set(node, { key, attributes: after });

  if (!description.tag) {
    if (node.data !== String(description)) node.data = description;
    return;
  }

  // Children first: a `select` takes only the value of an option that it has.
  render(node, description.children);
  for (const name in { ...before, ...after }) {
    if (before[name] !== after[name]) setAttribute(node, name, after[name]);
  }
}

function setAttribute(element, name, value) {
  if (name.startsWith("on") || name === "value") {
    element[name] = value;
  } else if (name === "style") {
    // The Content-Security-Policy forbids the attribute, but not its object model.
    for (const property in value) element.style.setProperty(property, value[property]);
  } else if (isAbsent(value)) {
    element.removeAttribute(name);
  } else {
    element.setAttribute(name, value);
  }
}

function isAbsent(value) {
  return value === null || value === undefined || value === false;
}

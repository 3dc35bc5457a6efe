// Builds and updates the DOM. Strings always become text nodes, never markup.

const SVG = "http://www.w3.org/2000/svg";

/** An element: h("a", {href, class, onclick, key, style: {width}}, ...children).
 *  Attributes and children that are null, undefined or false are omitted; arrays are flattened. */
export function h(tag, attributes = {}, ...children) {
  return fill(document.createElement(tag), attributes, children);
}

/** Like h, for SVG. */
export function svg(tag, attributes = {}, ...children) {
  return fill(document.createElementNS(SVG, tag), attributes, children);
}

/** Makes `children` the content of `parent`. Existing elements are updated in place, so focus,
 *  selection and scrolling survive. Give the items of a list a `key`. The children must be new. */
export function render(parent, ...children) {
  patchChildren(parent, nodesOf(children));
}

const isAbsent = (value) => value === null || value === undefined || value === false;

function nodesOf(children) {
  const present = children.flat(Infinity).filter((child) => !isAbsent(child));
  return present.map((child) => (child instanceof Node ? child : new Text(String(child))));
}

function fill(element, attributes, children) {
  const handlers = {};
  for (const [name, value] of Object.entries(attributes)) {
    if (isAbsent(value)) continue;
    if (name === "key") element.key = String(value);
    else if (name === "style") Object.assign(element.style, value);
    else if (name.startsWith("on")) handlers[name.slice(2)] = value;
    else element.setAttribute(name, value === true ? "" : value);
  }
  setHandlers(element, handlers);
  for (const node of nodesOf(children)) element.append(node);
  return element;
}

function dispatch(event) {
  this.handlers[event.type]?.(event);
}

function setHandlers(element, handlers = {}) {
  element.handlers = handlers;
  for (const type of Object.keys(handlers)) element.addEventListener(type, dispatch);
}

const identity = (node) => `${node.nodeName} ${node.key ?? ""}`;

function patchChildren(parent, wanted) {
  const unused = new Map();
  for (const node of [...parent.childNodes].reverse()) {
    if (!unused.has(identity(node))) unused.set(identity(node), []);
    unused.get(identity(node)).push(node);
  }
  const nodes = wanted.map((node) => {
    const existing = unused.get(identity(node))?.pop();
    return existing ? patch(existing, node) : node;
  });
  for (const node of [...unused.values()].flat()) node.remove();
  // Moving an element takes its focus, so the other elements move around the focused one.
  let next = parent.firstChild;
  for (const node of nodes) {
    if (node === next || node.contains(document.activeElement)) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

function patch(node, wanted) {
  if (node instanceof Text) {
    if (node.data !== wanted.data) node.data = wanted.data;
    return node;
  }
  for (const name of node.getAttributeNames()) {
    const isUsersChoice = name === "open" && node.localName === "details";
    if (!wanted.hasAttribute(name) && !isUsersChoice) node.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (node.getAttribute(name) === value) continue;
    // The Content-Security-Policy forbids the attribute `style`, but not the property.
    if (name === "style") node.style.cssText = wanted.style.cssText;
    else node.setAttribute(name, value);
  }
  setHandlers(node, wanted.handlers);
  patchChildren(node, [...wanted.childNodes]);
  return node;
}

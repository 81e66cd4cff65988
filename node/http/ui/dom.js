// Makes elements, and updates them in place. Text is never parsed as HTML, so a key or a value cannot inject any.

/** Makes an element. Attributes whose names begin with `on` are listeners. Children that are not there are skipped. */
export const el = (name, attributes = {}, ...children) => fill(document.createElement(name), attributes, children);

/** Makes an element of a drawing. */
export const svg = (name, attributes = {}, ...children) =>
  fill(document.createElementNS("http://www.w3.org/2000/svg", name), attributes, children);

const present = (children) => children.flat(Infinity).filter((child) => child || child === 0);

function fill(element, attributes, children) {
  element.listeners = {};
  for (const [name, value] of Object.entries(attributes)) {
    if (name.startsWith("on")) element[name] = element.listeners[name] = value;
    else if (value !== false && value != null) setAttribute(element, name, value === true ? "" : value);
  }
  element.append(...present(children));
  return element;
}

function setAttribute(element, name, value) {
  // The content security policy forbids the attribute `style`, but allows the property.
  if (name === "style") element.style.cssText = value;
  else element.setAttribute(name, value);
}

/**
 * Makes the children of an element equal to these. What is the same stays, with its focus, selection and scrolling. An
 * element with another `data-key` is replaced as a whole.
 */
export function patch(parent, ...children) {
  const wanted = present(children).map((child) => (child instanceof Node ? child : new Text(child)));
  const old = [...parent.childNodes];
  wanted.forEach((child, index) => (old[index] ? patchNode(old[index], child) : parent.append(child)));
  old.slice(wanted.length).forEach((child) => child.remove());
}

function patchNode(old, wanted) {
  const isOther = old.nodeName !== wanted.nodeName || old.nodeValue !== wanted.nodeValue;
  if (isOther || old.dataset?.key !== wanted.dataset?.key) return old.replaceWith(wanted);
  if (old instanceof Text) return;
  for (const name of old.getAttributeNames()) if (!wanted.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of wanted.attributes) if (old.getAttribute(name) !== value) setAttribute(old, name, value);
  for (const name of Object.keys({ ...old.listeners, ...wanted.listeners })) old[name] = wanted.listeners[name] ?? null;
  old.listeners = wanted.listeners;
  patch(old, [...wanted.childNodes]);
}

export const button = (label, onclick, attributes = {}) =>
  el("button", { type: "button", onclick, ...attributes }, label);

/** A control with its label, and a hint below it. */
export const field = (label, control, hint) =>
  el("div", { class: "field" }, el("label", {}, el("span", {}, label), control), hint && el("small", {}, hint));

export const select = (values, chosen) =>
  el(
    "select",
    {},
    values.map((value) => el("option", { selected: value === chosen }, value)),
  );

/** `tone` is `good`, `warn`, `bad` or `info`. */
export const badge = (text, tone = "", title) => el("span", { class: `badge ${tone}`, title }, text);

export const card = (title, ...content) => el("section", { class: "card" }, el("h2", {}, title), content);

export const empty = (...text) => el("p", { class: "empty" }, text);

/** A bar that is filled to a share of 0 to 1. It repeats a number beside it, so screen readers skip it. */
export function bar(share, colour = "var(--accent)") {
  const percent = (100 * Math.min(share || 0, 1)).toFixed(1);
  const filled = el("span", { style: `width: ${percent}%; background: ${colour}` });
  return el("span", { class: "bar", "aria-hidden": "true" }, filled);
}

/** `columns` has the titles and their widths in em. Fixed widths keep the cells in place while their numbers change. */
export function table(label, columns, rows) {
  const total = Object.values(columns).reduce((sum, width) => sum + width);
  const title = ([name, width]) => el("th", { scope: "col", style: `width: ${(100 * width) / total}%` }, name);
  const head = el("thead", {}, el("tr", {}, Object.entries(columns).map(title)));
  const body = el(
    "tbody",
    {},
    rows.map((cells) =>
      el(
        "tr",
        {},
        cells.map((cell) => el("td", {}, cell)),
      ),
    ),
  );
  const whole = el("table", { style: `min-width: ${total}em` }, head, body);
  return el("div", { class: "scroll", tabindex: 0, role: "group", "aria-label": label }, whole);
}

/** A form that calls `submit` and stays on the page. */
export function form(attributes, submit, ...children) {
  const onsubmit = (event) => {
    event.preventDefault();
    submit();
  };
  return el("form", { ...attributes, onsubmit }, children);
}

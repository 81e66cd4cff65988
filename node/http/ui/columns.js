// The fields of JSON values that a list of keys shows as columns. The browser remembers them for each bucket.

import { el, field, form } from "./dom.js";
import { pointerOf } from "./json.js";

const COLUMNS_MAX = 12;

/** One origin can have several clusters. */
const entryOf = (bucket) => `rondo-columns ${new URL("..", import.meta.url).pathname} ${bucket}`;
const typedFor = (bucket) => localStorage.getItem(entryOf(bucket)) ?? "";

/** Returns their JSON Pointers. */
export function columnsOf(bucket) {
  const names = typedFor(bucket).split(",").map((name) => name.trim());
  return [...new Set(names.filter(Boolean).map(pointerOf).filter(Boolean))].slice(0, COLUMNS_MAX);
}

export function columnsForm(bucket, redraw) {
  const placeholder = `Up to ${COLUMNS_MAX}, such as name, /address/city`;
  const typed = el("input", { type: "search", value: typedFor(bucket), placeholder, size: 36 });
  const choose = () => {
    if (typed.value) localStorage.setItem(entryOf(bucket), typed.value);
    else localStorage.removeItem(entryOf(bucket));
    redraw();
  };
  return form({ class: "row" }, choose, field("Show fields as columns", typed), el("button", {}, "Set columns"));
}

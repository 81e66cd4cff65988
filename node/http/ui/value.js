// A value as its type shows it best: JSON folded, an image, text, or hex.

import { el } from "./dom.js";
import { bytes, count } from "./format.js";
import { isJsonType, isSame, parse } from "./json.js";

/** SVG is left out, because it can contain scripts. It is shown as text. */
const IMAGE_TYPE = /^image\/(png|jpeg|gif|webp|avif|bmp)$/;
/** Of a larger value only the beginning is shown. */
const [TEXT_CHARS_MAX, HEX_BYTES_MAX, ITEMS_MAX] = [100_000, 1024, 500];
const HEX_ROW_BYTES = 16;
/** JSON is unfolded to this depth at first. */
const OPEN_DEPTH = 2;

/** Shows a version. What differs from its `others` is marked, in JSON and in text. */
export function valueView({ content_type: type, content, text }, others = []) {
  const frame = (kind, ...parts) =>
    el("div", { class: `value-view ${kind}`, tabindex: 0, role: "group", "aria-label": "Value" }, parts);
  if (IMAGE_TYPE.test(type)) return frame("image", image(content, type));
  if (text === undefined) return frame("hex", hex(content));
  const tree = isJsonType(type) ? parse(text) : undefined;
  if (tree !== undefined)
    return frame(
      "json",
      branch(
        null,
        tree,
        others.map((other) => parse(other.text)),
        0,
      ),
    );
  return frame("text", lines(text, others));
}

function image(content, type) {
  const src = URL.createObjectURL(new Blob([content], { type }));
  const release = () => URL.revokeObjectURL(src);
  return el("img", { src, alt: `Stored image (${type})`, onload: release, onerror: release });
}

function lines(text, others) {
  const shown = text.slice(0, TEXT_CHARS_MAX);
  const rest = text.length > shown.length && `\n… and ${count(text.length - shown.length, "more character")}`;
  if (!others.length) return [shown, rest];
  const elsewhere = others.map((other) => new Set(other.text?.split("\n")));
  const marked = (line) => (elsewhere.every((known) => known.has(line)) ? line : el("mark", {}, line));
  return [
    el(
      "div",
      {},
      shown.split("\n", ITEMS_MAX * 10).map((line) => el("div", {}, marked(line), "\n")),
    ),
    rest,
  ];
}

function hex(content) {
  const digits = (value, length) => value.toString(16).padStart(length, "0");
  const rows = [];
  for (let at = 0; at < Math.min(content.length, HEX_BYTES_MAX); at += HEX_ROW_BYTES) {
    const row = [...content.subarray(at, at + HEX_ROW_BYTES)];
    const letters = row.map((byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : "·")).join("");
    rows.push(
      `${digits(at, 4)}  ${row
        .map((byte) => digits(byte, 2))
        .join(" ")
        .padEnd(3 * HEX_ROW_BYTES)} ${letters}`,
    );
  }
  if (content.length > HEX_BYTES_MAX) rows.push(`… and ${bytes(content.length - HEX_BYTES_MAX)} more`);
  return rows.join("\n");
}

/** A part of a JSON tree. `others` has the same part of the other siblings. A folded part has no elements yet. */
function branch(key, tree, others, depth) {
  const label = key && [el("span", { class: "json-key" }, key), ": "];
  const differs = others.some((other) => !isSame(other, tree));
  if (typeof tree === "string") {
    const kind = tree.startsWith('"') ? "json-string" : "json-literal";
    return el(
      "div",
      {},
      el(differs ? "mark" : "span", {}, label, el("span", { class: kind }, tree.slice(0, TEXT_CHARS_MAX))),
    );
  }
  const entries = [...tree.entries()];
  const size = tree instanceof Map ? `{ ${count(entries.length, "field")} }` : `[ ${count(entries.length, "item")} ]`;
  const child = ([name, value]) =>
    branch(
      tree instanceof Map ? name : null,
      value,
      others.map((other) => partOf(other, name)),
      depth + 1,
    );
  const unfold = () => {
    if (!details.open || details.children.length > 1) return;
    const rest = entries.length > ITEMS_MAX && el("div", {}, `… and ${entries.length - ITEMS_MAX} more`);
    details.append(el("div", {}, entries.slice(0, ITEMS_MAX).map(child), rest));
  };
  const isOpen = depth === 0 || ((depth < OPEN_DEPTH || differs) && entries.length <= 20);
  const details = el("details", { open: isOpen, ontoggle: unfold }, el("summary", {}, label, el("small", {}, size)));
  unfold();
  return details;
}

function partOf(tree, name) {
  if (tree instanceof Map) return tree.get(name);
  return Array.isArray(tree) ? tree[name] : undefined;
}

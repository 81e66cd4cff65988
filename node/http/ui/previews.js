// The beginning or some fields of each value in a list of keys, and its lifetime.

import { ask, keyPath } from "./api.js";
import { badge, el } from "./dom.js";
import { duration, secondsUntil } from "./format.js";
import { parse, partsAt, print } from "./json.js";

/** A larger value is not loaded. */
const VALUE_BYTES_MAX = 32 * 1024;
const PREVIEW_CHARS_MAX = 200;

/**
 * Returns elements for each key, which are filled once it is read: `values` has one for each of the `pointers`, or one
 * for the whole value if there are none.
 */
export function previews(bucket, items, pointers) {
  const empty = () => ({ values: Array.from({ length: pointers.length || 1 }, () => el("span")), expiry: el("span") });
  const cells = new Map(items.map(({ key }) => [key, empty()]));
  const show = (key, { values = [], expiry = "–" }) => {
    cells.get(key).values.forEach((cell, at) => cell.replaceChildren(values[at] ?? "–"));
    cells.get(key).expiry.replaceChildren(expiry);
  };
  const fill = (keys, reading) =>
    reading
      .catch((error) => keys.map(() => unread(error.message)))
      .then((all) => keys.forEach((key, at) => show(key, all[at])));
  const small = items.filter(({ bytes }) => bytes <= VALUE_BYTES_MAX).map(({ key }) => key);
  if (small.length) fill(small, readValues(bucket, small, pointers));
  for (const { key, siblings } of items.filter((item) => !small.includes(item.key))) {
    if (siblings > 1) show(key, {});
    else fill([key], readHead(bucket, key));
  }
  return cells;
}

async function readValues(bucket, keys, pointers) {
  const body = keys.map((key) => JSON.stringify({ op: "get", bucket, key })).join("\n");
  const headers = { "Content-Type": "application/x-ndjson" };
  const response = await ask("/v1/batch", { method: "POST", headers, body });
  const lines = (await response.text()).split("\n");
  return keys.map((_, at) => {
    try {
      return ofLine(lines[at], pointers);
    } catch (error) {
      return unread(error.message);
    }
  });
}

function ofLine(line, pointers) {
  const { error, siblings, text, content_type: type, expires } = JSON.parse(line);
  if (error) return siblings ? {} : unread(error.detail);
  const tree = parse(line)?.get('"value"');
  const expiry = lifetime(expires);
  // JSON comes as a text if it has another content type, or a line end.
  const json = pointers.length ? (tree ?? parse(text)) : undefined;
  if (json !== undefined) return { values: pointers.map((pointer) => fieldView(partsAt(json, pointer))), expiry };
  const shown = tree === undefined ? text : inOneLine(tree);
  return { values: [shown === undefined ? badge(type?.base64 ? "bytes" : type) : start("code", shown)], expiry };
}

/** A text is shown without its quotes, unless it could then be taken for something else. */
function fieldView(parts) {
  if (!parts.length) return undefined;
  const json = parts.map(inOneLine).join(", ");
  const text = parts.length === 1 && json.startsWith('"') ? JSON.parse(json) : "";
  return text.trim() && parse(text) === undefined ? start("span", text) : start("code", json);
}

const inOneLine = (tree) => print(tree).replace(/\n */g, " ");

function start(element, text) {
  const shown = text.slice(0, PREVIEW_CHARS_MAX);
  return el(element, { title: shown }, shown);
}

async function readHead(bucket, key) {
  const { headers } = await ask(keyPath("kv", bucket, key), { method: "HEAD" });
  const type = badge(headers.get("Content-Type"), "", "The value is too large to preview.");
  return [{ values: [type], expiry: lifetime(headers.get("Rondo-Expires")) }];
}

const unread = (why) => ({ values: [badge("read failed", "warn", why)] });

const lifetime = (time) =>
  time ? el("time", { datetime: time, title: time }, `in ${duration(secondsUntil(time))}`) : "never";

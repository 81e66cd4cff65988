// The beginning and the lifetime of each value in a list of keys.

import { ask, keyPath } from "./api.js";
import { badge, el } from "./dom.js";
import { duration, secondsUntil } from "./format.js";
import { parse, print } from "./json.js";

/** A larger value is not loaded. */
const VALUE_BYTES_MAX = 32 * 1024;
const PREVIEW_CHARS_MAX = 200;

/** Returns two elements for each key, which get its value and its lifetime once these are read. */
export function previews(bucket, items) {
  const cells = new Map(items.map(({ key }) => [key, [el("span"), el("span")]]));
  const show = (key, parts) => cells.get(key).forEach((cell, at) => cell.replaceChildren(parts[at]));
  const fill = (keys, reading) =>
    reading
      .catch((error) => keys.map(() => unread(error.message)))
      .then((all) => keys.forEach((key, at) => show(key, all[at])));
  const small = items.filter(({ bytes }) => bytes <= VALUE_BYTES_MAX).map(({ key }) => key);
  if (small.length) fill(small, readValues(bucket, small));
  for (const { key, siblings } of items.filter((item) => !small.includes(item.key))) {
    if (siblings > 1) show(key, ["–", "–"]);
    else fill([key], readHead(bucket, key));
  }
  return cells;
}

async function readValues(bucket, keys) {
  const body = keys.map((key) => JSON.stringify({ op: "get", bucket, key })).join("\n");
  const headers = { "Content-Type": "application/x-ndjson" };
  const response = await ask("/v1/batch", { method: "POST", headers, body });
  const lines = (await response.text()).split("\n");
  return keys.map((_, at) => ofLine(lines[at]));
}

function ofLine(line) {
  const { error, siblings, text, content_type: type, expires } = JSON.parse(line);
  if (error) return siblings ? ["–", "–"] : unread(error.detail);
  const tree = parse(line)?.get('"value"');
  const shown = (tree === undefined ? text : print(tree).replace(/\n */g, " "))?.slice(0, PREVIEW_CHARS_MAX);
  const value = shown === undefined ? badge(type?.base64 ? "bytes" : type) : el("code", { title: shown }, shown);
  return [value, lifetime(expires)];
}

async function readHead(bucket, key) {
  const { headers } = await ask(keyPath("kv", bucket, key), { method: "HEAD" });
  return [[badge(headers.get("Content-Type")), lifetime(headers.get("Rondo-Expires"))]];
}

const unread = (why) => [badge("not read", "warn", why), "–"];

const lifetime = (time) =>
  time ? el("time", { datetime: time, title: time }, `in ${duration(secondsUntil(time))}`) : "never";

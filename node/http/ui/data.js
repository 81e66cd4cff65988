// Buckets and their keys.

import { get } from "./api.js";
import { badge, bar, button, el, empty, field, form, patch, table } from "./dom.js";
import { createKey } from "./editor.js";
import { ago, bytes, number } from "./format.js";
import { keyPage } from "./key.js";
import { address } from "./page.js";

const KEYS_PER_PAGE = 25;
/** More buckets than this would make the page slow. The filter finds the others. */
const BUCKETS_MAX = 200;

export function data(page) {
  const [bucket, key] = [page.query.get("bucket"), page.query.get("key")];
  if (bucket && key) return keyPage(page, bucket, key);
  return bucket ? keysPage(page, bucket) : bucketsPage(page);
}

async function bucketsPage(page) {
  const list = el("div");
  const filter = el("input", { type: "search", oninput: () => draw(page.state) });
  const draw = ({ buckets: { buckets, incomplete } }) => {
    const found = buckets.filter(({ name }) => name.includes(filter.value));
    const notes = [
      incomplete ? "Some counts are estimates, because a member did not answer." : "The counts are approximate.",
      found.length > BUCKETS_MAX && ` These are the first ${BUCKETS_MAX} of ${number(found.length)} buckets.`,
    ];
    const shown = found.length ? bucketsTable(found.slice(0, BUCKETS_MAX)) : empty("There is no such bucket yet.");
    patch(list, el("p", { class: "note" }, notes), shown);
  };
  page.place.append(
    el(
      "div",
      { class: "title" },
      el("h1", {}, "Data"),
      button("New key", () => createKey(""), { class: "primary" }),
    ),
    el("div", { class: "card" }, el("div", { class: "row" }, field("Buckets whose name has", filter)), list),
  );
  await page.follow({ buckets: { path: "/v1/buckets", ms: 10_000 } }, draw);
}

function bucketsTable(buckets) {
  const largest = Math.max(...buckets.map((bucket) => bucket.bytes));
  const row = ({ name, keys, bytes: size, tombstones, siblings, properties: { n, r, w, mode } }) => [
    el("a", { href: address("data", { bucket: name }) }, name),
    number(keys),
    [bytes(size), bar(size / largest)],
    number(tombstones),
    siblings ? badge(number(siblings), "warn") : "0",
    el(
      "a",
      { href: address("admin", { bucket: name }), class: "note" },
      mode === "eventual" ? `N ${n}, R ${r}, W ${w}` : `N ${n}, ${mode}`,
    ),
  ];
  const columns = { Bucket: 12, Keys: 6, Size: 8, Tombstones: 7, "Keys with siblings": 9, Properties: 14 };
  return table("Buckets", columns, buckets.map(row));
}

async function keysPage(page, bucket) {
  const [prefix, cursor] = [page.query.get("prefix") ?? "", page.query.get("cursor") ?? ""];
  const query = new URLSearchParams({ limit: KEYS_PER_PAGE, prefix, cursor });
  const [{ items, next }] = await Promise.all([get(`/v1/kv/${encodeURIComponent(bucket)}?${query}`), page.follow()]);
  const typed = el("input", { type: "search", value: prefix });
  const go = (parameters) => (location.hash = address("data", { bucket, ...parameters }));
  const row = ({ key, bytes: size, siblings, modified }) => [
    el("a", { href: address("data", { bucket, key }), title: key }, key),
    bytes(size),
    siblings > 1 ? badge(`${siblings} siblings`, "warn") : "1",
    el("time", { datetime: modified, title: modified }, ago(modified)),
  ];
  const keys = table("Keys", { Key: 18, Size: 6, Versions: 7, Changed: 7 }, items.map(row));
  page.place.append(
    el(
      "div",
      { class: "title" },
      el("h1", {}, el("a", { href: "#data" }, "Data"), " / ", bucket),
      button("New key", () => createKey(bucket), { class: "primary" }),
    ),
    el(
      "div",
      { class: "card" },
      form(
        { class: "row" },
        () => go({ prefix: typed.value }),
        field("Keys that begin with", typed),
        el("button", {}, "Show"),
      ),
      items.length ? keys : empty("There are no such keys."),
      el(
        "div",
        { class: "buttons" },
        button("First keys", () => go({ prefix }), { disabled: !cursor }),
        button("Next keys", () => go({ prefix, cursor: next }), { disabled: !next }),
      ),
    ),
  );
}

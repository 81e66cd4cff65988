// Administration: the properties of buckets, access tokens and backups.

import { backupsPart } from "./backups.js";
import { el, empty } from "./dom.js";
import { address } from "./page.js";
import { propertiesPart } from "./properties.js";
import { tokensPart } from "./tokens.js";

/** Each part has a title, and a function that returns its content. */
const PARTS = new Map([
  ["buckets", ["Bucket properties", propertiesPart]],
  ["tokens", ["Access tokens", tokensPart]],
  ["backups", ["Backups", backupsPart]],
]);

export async function admin(page) {
  const chosen = PARTS.has(page.query.get("part")) ? page.query.get("part") : "buckets";
  const link = ([part, [title]]) =>
    el("a", { href: address("admin", { part }), "aria-current": part === chosen && "true" }, title);
  const [, content] = PARTS.get(chosen);
  const refused = async (error) => {
    await page.follow();
    return el("div", { class: "card" }, empty(error.message));
  };
  const parts = el("nav", { class: "tabs", "aria-label": "Sections" }, [...PARTS].map(link));
  page.place.append(el("h1", {}, "Admin"), parts, await content(page).catch(refused));
}

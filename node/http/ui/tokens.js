// Access tokens: list, create, revoke.

import { ask, get, send } from "./api.js";
import { openDialog, tell } from "./dialog.js";
import { badge, button, el, empty, field, table } from "./dom.js";
import { ago, bytes, duration, number, secondsUntil } from "./format.js";

const SCOPES = ["read", "write", "admin", "backup"];
const COLUMNS = { Name: 9, Scopes: 12, Buckets: 9, Created: 7, Expires: 7, Limits: 9, Action: 6 };

export async function tokensPart(page) {
  const list = el("div");
  const reload = async () => {
    const { tokens } = await get("/v1/tokens");
    const rows = tokens.map((token) => cells(token, reload));
    list.replaceChildren(rows.length ? table("Tokens", COLUMNS, rows) : empty("No tokens yet."));
  };
  await reload();
  await page.follow();
  const about = el("p", { class: "note" }, "Nodes that other machines can reach require a token with each request.");
  const add = button("New token", () => create(reload), { class: "primary" });
  return el("div", { class: "card" }, el("div", { class: "title" }, about, add), list);
}

function limitsText({ requests_per_second: requests, bytes_per_second: rate, value_bytes: size, single_keys }) {
  const all = [
    single_keys && "single keys",
    requests && `${number(requests)} requests / s`,
    rate && `${bytes(rate)} / s`,
    size && `values up to ${bytes(size)}`,
  ];
  return all.filter(Boolean).join(", ") || "none";
}

function cells({ name, scopes, buckets, created, expires, ...limits }, reload) {
  const left = expires && secondsUntil(expires);
  return [
    el("b", {}, name),
    el(
      "span",
      { class: "facts" },
      scopes.map((scope) => badge(scope, scope === "admin" ? "warn" : "info")),
    ),
    buckets.join(", "),
    ago(created),
    expires ? (left > 0 ? `in ${duration(left)}` : badge("expired", "bad")) : "never",
    limitsText(limits),
    button("Revoke", () => revoke(name, reload), { "aria-label": `Revoke ${name}` }),
  ];
}

function create(reload) {
  const name = el("input", { required: true });
  const scopes = SCOPES.map((value) => el("input", { type: "checkbox", value, checked: value === "read" }));
  const buckets = el("input", { value: "*", required: true });
  const singleKeys = el("input", { type: "checkbox" });
  const expires = el("input", { value: "90d" });
  const [requests, rate, size] = [0, 1, 2].map(() => el("input", { type: "number", min: 1 }));
  const limit = (input) => Number(input.value) || null;
  const run = async () => {
    const { token } = await send("POST", "/v1/tokens", {
      name: name.value,
      scopes: scopes.filter((scope) => scope.checked).map((scope) => scope.value),
      buckets: buckets.value.split(",").map((bucket) => bucket.trim()),
      single_keys: singleKeys.checked || undefined,
      expires: expires.value.trim() || null,
      limits: { requests_per_second: limit(requests), bytes_per_second: limit(rate), value_bytes: limit(size) },
    });
    showOnce(name.value, token);
    await reload();
  };
  const content = [
    field("Name", name),
    el(
      "fieldset",
      {},
      el("legend", {}, "Scopes"),
      scopes.map((scope) => el("label", {}, scope, scope.value)),
      el("label", {}, singleKeys, "single keys only"),
    ),
    field("Buckets", buckets, "Comma-separated. A trailing * is a wildcard."),
    el(
      "div",
      { class: "pair" },
      field("Expires after", expires, "Leave empty for no expiry."),
      field("Requests per second", requests, "Leave empty for no limit."),
    ),
    el(
      "div",
      { class: "pair" },
      field("Bytes per second", rate, "Leave empty for no limit."),
      field("Max value size (bytes)", size, "Leave empty for no limit."),
    ),
  ];
  openDialog({ title: "New token", content, action: "Create", run });
}

function showOnce(name, token) {
  const text = el("input", { readonly: true, value: token, class: "secret", onfocus: () => text.select() });
  const content = field("Token", text, "Copy the token now. It cannot be shown again.");
  openDialog({ title: `Token ${name} created`, content, action: "Done", run: () => {}, isRequired: true });
}

function revoke(name, reload) {
  const run = async () => {
    await ask(`/v1/tokens/${encodeURIComponent(name)}`, { method: "DELETE" });
    tell(`Revoked ${name}.`);
    await reload();
  };
  const content = el("p", {}, "All nodes will reject this token within a second. This cannot be undone.");
  openDialog({ title: `Revoke ${name}?`, content, action: "Revoke", tone: "danger", run });
}

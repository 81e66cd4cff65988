// Backups: the last one of the cluster, and those that this node writes to its `backup_target`.

import { get, send } from "./api.js";
import { attempt } from "./dialog.js";
import { badge, button, el, empty, patch, table } from "./dom.js";
import { ago, bytes, number } from "./format.js";
import { backups, workRow } from "./work.js";

const OWN = "/v1/admin/backups";
const TONES = { complete: "good", incomplete: "warn", unreadable: "bad" };

export async function backupsPart(page) {
  const place = el("div", { class: "card" });
  // A token that allows too little fails here, and not in a loop.
  await get(OWN);
  const begin = attempt(async () => {
    await send("POST", OWN, {});
    await page.reload("own");
  });
  const sources = {
    // This one reads the target, which may be S3. So it is asked seldom, unless a backup runs.
    own: { path: OWN, ms: 30_000 },
    nodes: { path: "/v1/nodes", ms: 1000 },
    noted: { path: "/v1/admin/backup", ms: 2000 },
  };
  let reading;
  await page.follow(sources, ({ own, nodes, noted }) => {
    const isRunning = own.running || Boolean(nodes.work.backup);
    if (own.running && !nodes.work.backup) reading ??= page.reload("own").then(() => (reading = undefined));
    patch(
      place,
      el(
        "div",
        { class: "title" },
        where(own.target, nodes.answered_by),
        button("Back up now", begin, { class: "primary", disabled: isRunning || !own.target }),
      ),
      el("ul", { class: "work" }, workRow("Backup", backups(nodes.work.backup, noted))),
      el("p", { class: "bad line", role: "alert", title: own.failure }, own.failure),
      list(own),
    );
  });
  return place;
}

function where(target, node) {
  const code = (text) => el("code", {}, text);
  const text = target
    ? [`${node} writes backups to `, code(target), ". Restore them with ", code("rondo restore"), "."]
    : [`${node} has no `, code("backup_target"), ". Set one, or run ", code("rondo backup DIR"), " on any machine."];
  return el("p", { class: "note" }, text);
}

const shown = (state, transactions) =>
  transactions === "maybe-split" ? badge("inconsistent", "warn") : badge(state, TONES[state]);

function list({ target, backups, running }) {
  if (!backups.length) return target && empty("No backups in this location yet.");
  const row = ({ name, started, state, keys, stored_bytes: size, transactions }, place) => [
    el("code", {}, name),
    ago(started),
    running && place === 0 && state === "incomplete" ? badge("running", "info") : shown(state, transactions),
    number(keys),
    bytes(size),
  ];
  return table("Backups", { Name: 14, Started: 7, State: 8, Keys: 6, Size: 6 }, backups.map(row));
}

// One key: its value or its siblings, and the copy of each replica.

import { ask, get, keyPath } from "./api.js";
import { bucketPath } from "./buckets.js";
import { attempt, openDialog, tell } from "./dialog.js";
import { badge, button, card, el, empty, field } from "./dom.js";
import { editValue, mergeSiblings } from "./editor.js";
import { ago, bytes, duration, secondsUntil } from "./format.js";
import { address, folderLinks } from "./page.js";
import { replicasCard } from "./replicas.js";
import { valueView } from "./value.js";
import { earlierVersion, headersOf, readReplicas, readVersions, write } from "./versions.js";

export async function keyPage(page, bucket, key) {
  const show = async () => {
    // The copies come first, because a read of the key repairs them.
    const copies = await readReplicas(bucket, key).catch((error) => ({ replicas: [], error }));
    const read = await readVersions(bucket, key).catch((error) => {
      if (!(error.status >= 500)) throw error;
      return { versions: [], error };
    });
    const [object, { versions }] = [{ bucket, key, ...read, reload: show }, read];
    const earlier = versions.length > 1 && earlierVersion(bucket, key, versions, copies.replicas);
    page.place.replaceChildren(title(object), versionsCard(object, earlier), replicasCard(copies));
  };
  await Promise.all([show(), page.follow()]);
}

function title(object) {
  const { bucket, key, versions, reload } = object;
  return el(
    "div",
    { class: "title" },
    el("h1", {}, folderLinks(bucket, key)),
    el(
      "div",
      { class: "buttons" },
      el("a", { class: "button", href: address("ring", { bucket, key }) }, "Show on the ring"),
      button("Reload", attempt(reload)),
      versions.length > 0 && button("Delete", () => remove(object), { class: "danger" }),
    ),
  );
}

function versionsCard(object, earlier) {
  const { versions, conflicts, error } = object;
  if (error) {
    const warning = "The data below comes from the replicas that responded. It may be missing recent writes.";
    return card("The value cannot be read", el("p", { class: "bad" }, error.message), el("p", {}, warning));
  }
  const edit = (label) => button(label, () => editValue(object), { class: "primary" });
  if (!versions.length) return card("Value", empty("This key has no value."), el("div", {}, edit("Write a value")));
  if (versions.length > 1) return siblingsCard(object, earlier);
  return card(
    "Value",
    facts(versions[0]),
    valueView(versions[0]),
    conflicts && [
      el("h3", {}, "Conflicting values"),
      el("p", { class: "note" }, "Concurrent writes left these hidden values. Writing a field again discards them."),
      valueView({ content_type: "application/json", text: conflicts }),
    ],
    el(
      "div",
      { class: "buttons" },
      edit("Edit"),
      button("Set TTL", () => setLifetime(object)),
    ),
  );
}

function siblingsCard(object, earlier) {
  const { versions } = object;
  const sibling = (version, index) =>
    el(
      "section",
      { class: "sibling" },
      el("h3", {}, `Sibling ${index + 1}`),
      facts(version),
      valueView(
        version,
        versions.filter((other) => other !== version),
      ),
      el("div", {}, button("Keep this one", attempt(() => keep(object, version)))),
    );
  const isText = versions.every(({ text }) => text !== undefined);
  const why =
    `This key has ${versions.length} siblings from concurrent writes. No data was lost. ` +
    `Choose one to keep${isText ? ", or merge them" : ""}.`;
  const merge = button("Merge", () => mergeSiblings(object, earlier), { class: "primary" });
  return el(
    "section",
    { class: "card conflict" },
    el("div", { class: "title" }, el("div", {}, el("h2", {}, "Write conflict"), el("p", {}, why)), isText && merge),
    el("div", { class: "side-by-side" }, versions.map(sibling)),
  );
}

/** Writes a sibling again. One without a lifetime would get that of its bucket, so the user is asked first. */
async function keep({ bucket, key, context, reload }, version) {
  const run = async () => {
    await write(bucket, key, version.content, headersOf(version), context);
    tell("Conflict resolved.");
    await reload();
  };
  const { ttl } = version.expires ? {} : await get(bucketPath(bucket));
  if (!ttl) return run();
  const content = el("p", {}, `This sibling has no TTL. It will use the bucket's TTL and expire in ${duration(ttl)}.`);
  openDialog({ title: "Keep this sibling?", content, action: "Keep", run });
}

function facts({ content_type: type, content_encoding: encoding, bytes: size, modified, expires, metadata = {} }) {
  return el(
    "p",
    { class: "facts" },
    badge(type),
    encoding && badge(encoding),
    badge(bytes(size)),
    badge(`written ${ago(modified)}`, "", modified),
    expires && badge(`expires in ${duration(secondsUntil(expires))}`, "info", expires),
    Object.entries(metadata).map(([name, value]) => badge(`${name}: ${value}`)),
  );
}

function setLifetime({ bucket, key, versions: [{ etag }], reload }) {
  const lifetime = el("input", { required: true, placeholder: "1h" });
  const run = async () => {
    const headers = { "Rondo-Ttl": lifetime.value.trim(), "If-Match": `"${etag}"` };
    await ask(keyPath("kv", bucket, key), { method: "PATCH", headers });
    await reload();
  };
  const content = field("TTL", lifetime, "Time from now until the value expires, such as 90s, 15m, 1h or 7d.");
  openDialog({ title: `Set the TTL of ${key}`, content, action: "Set", run });
}

function remove({ bucket, key, context }) {
  const run = async () => {
    await ask(keyPath("kv", bucket, key), { method: "DELETE", headers: { "Rondo-Context": context } });
    tell(`Deleted ${key}.`);
    location.hash = address("data", { bucket });
  };
  const content = el("p", {}, "This deletes the versions shown on this page. It cannot be undone.");
  openDialog({ title: `Delete ${key}?`, content, action: "Delete", tone: "danger", run });
}

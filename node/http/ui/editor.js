// The dialogs that write a value: a new key, an edit, and a merge of siblings.

import { openDialog, tell } from "./dialog.js";
import { button, el, field } from "./dom.js";
import { isJsonType, parse } from "./json.js";
import { hasConflict, merge } from "./merge.js";
import { address } from "./page.js";
import { valueView } from "./value.js";
import { headersOf, write } from "./versions.js";

const NEW_VERSION = { content_type: "text/plain", text: "" };

/** The line end that most lines of a text have. An edited text gets it everywhere. */
function lineEndOf(text) {
  const count = (end) => text.split(end).length - 1;
  return 2 * count("\r\n") > count("\n") ? "\r\n" : "\n";
}

/** The controls for a value, and a function that returns the body and the headers of what they have. */
function valueControls(version, text = version.text) {
  const value = el("textarea", { rows: 12, spellcheck: "false", disabled: text === undefined });
  value.value = text ?? "";
  const initial = value.value;
  const lineEnd = lineEndOf(version.text ?? "");
  const type = el("input", { value: version.content_type, required: true });
  const lifetime = el("input", { placeholder: version.expires ? "unchanged" : "bucket default" });
  const file = el("input", { type: "file", onchange: () => (type.value = file.files[0]?.type || type.value) });
  const read = () => {
    // A text area changes line ends, so a text that was not edited is not taken from there.
    const typed = value.value === initial ? (text ?? version.content) : value.value.replaceAll("\n", lineEnd);
    const body = file.files[0] ?? typed;
    if (typeof body === "string" && isJsonType(type.value) && parse(body) === undefined) {
      throw new Error("The value is not valid JSON. Fix it or change the content type.");
    }
    const kept = { ...version, content_type: type.value };
    if (file.files[0]) delete kept.content_encoding;
    if (lifetime.value) delete kept.expires;
    const headers = headersOf(kept);
    return [body, lifetime.value ? { ...headers, "Rondo-Ttl": lifetime.value.trim() } : headers];
  };
  const details = [field("Content type", type), field("TTL", lifetime), field("Or upload a file", file)];
  return { value, read, controls: [field("Value", value), el("div", { class: "grid" }, details)] };
}

export function createKey(bucketName, folder = "") {
  const bucket = el("input", { value: bucketName, required: true });
  const key = el("input", { value: folder, required: true, autofocus: Boolean(bucketName) });
  const { controls, read } = valueControls(NEW_VERSION);
  const run = async () => {
    await write(bucket.value, key.value, ...read()).catch((error) => {
      throw error.status === 412 ? new Error("This key already exists. Open it to change its value.") : error;
    });
    location.hash = address("data", { bucket: bucket.value, key: key.value });
  };
  const content = [el("div", { class: "pair" }, field("Bucket", bucket), field("Key", key)), controls];
  openDialog({ title: "New key", content, action: "Save", run, isWide: true });
}

export function editValue({ bucket, key, context, versions: [version = NEW_VERSION], reload }) {
  const { controls, read } = valueControls(version);
  const run = async () => {
    await write(bucket, key, ...read(), context);
    await reload();
  };
  openDialog({ title: `Edit ${key}`, content: controls, action: "Save", run, isWide: true });
}

/**
 * The result has the type, the metadata and the lifetime of the latest sibling. Only the user can know whether the
 * `earlier` version is their ancestor. If it is older, a change back to it looks like none, and would be undone.
 */
export function mergeSiblings({ bucket, key, context, versions, reload }, earlier) {
  const [latest, texts] = [versions.at(-1), versions.map(({ text }) => text)];
  const merged = (base) => merge(texts, base, isJsonType(latest.content_type));
  const { controls, value, read } = valueControls(latest, merged());
  const run = async () => {
    if (hasConflict(value.value)) throw new Error("Resolve every conflict and remove its markers before saving.");
    await write(bucket, key, ...read(), context);
    tell("Conflict resolved.");
    await reload();
  };
  const source = (title, version, others) => el("section", {}, el("h3", {}, title), valueView(version, others));
  const sibling = (version, index) =>
    source(`Sibling ${index + 1}`, version, versions.filter((other) => other !== version));
  const old = earlier && source("Earlier version", { ...latest, text: earlier.text });
  const offer = earlier && [
    el(
      "p",
      { class: "note" },
      `The earlier version ${earlier.source}. Use it as the common ancestor only if every sibling is based ` +
        "directly on it. If another write came in between, the merge could undo a change.",
    ),
    el("div", {}, button("Use as common ancestor", () => (value.value = merged(earlier.text)))),
  ];
  const sources = el("div", { class: "side-by-side" }, old, versions.map(sibling));
  const content = [el("p", {}, "Resolve each difference marked below."), sources, offer, controls];
  openDialog({ title: `Merge ${key}`, content, action: "Save merged value", run, isWide: true });
}

// The form for the properties of a bucket. It sends only what was changed.

import { get, send } from "./api.js";
import { bucketPath, kindOf } from "./buckets.js";
import { restoreDefaults, UNSHOWN } from "./defaults.js";
import { attempt, openDialog, tell } from "./dialog.js";
import { button, el, field, form, select } from "./dom.js";
import { duration } from "./format.js";
import { indexesCard } from "./indexes.js";
import { address } from "./page.js";

/** The properties that make each kind, and its hint. */
const KINDS = {
  plain: [{ mode: "eventual", conflict: "siblings" }, "Concurrent writes are kept as siblings, for you to merge."],
  "last writer wins": [{ mode: "eventual", conflict: "lww" }, "Of two concurrent writes, one is lost."],
  documents: [{ mode: "eventual", conflict: "merge" }, "Values are JSON. Concurrent writes merge field by field."],
  linearizable: [{ mode: "linearizable" }, "A majority agrees on every write. For stock, money and locks."],
};
const KIND_LABELS = { mode: ["Mode"], conflict: ["Conflicts"] };
const KIND_RULE = "A bucket with keys can switch here only between plain and last writer wins.";

/** The label, the hint, and perhaps the allowed values of each property. */
const PROPERTIES = {
  n: ["N", "Replication factor, from 1 to 9."],
  r: ["R", "A number, one, quorum, all, local-quorum or strong."],
  w: ["W", "Same values as R, or each-quorum."],
  quorum: ["Quorum", "With sloppy, fallback nodes stand in for unreachable replicas.", ["strict", "sloppy"]],
  blind_put: ["Writes without a context", "Overwrite existing versions, or add a sibling.", ["overwrite", "sibling"]],
  conditions: ["Conditions", "With regional and local-quorum, each region evaluates conditions on its own.",
    ["global", "regional"]],
  max_siblings: ["Max siblings", "Versions per key, from 1 to 1,000."],
  durability: ["Durability", "With fsync, writes reach the disk before they are acknowledged.", ["fsync", "interval"]],
  ttl: ["TTL", "Seconds, or a duration such as 7d. Leave empty for no expiry."],
  keep_changes: ["Change feed retention", "Seconds, or a duration such as 7d. Leave empty for no change feed."],
  quota: ["Quota", "Bytes, or a size such as 10GB. Writes over the quota are rejected. Leave empty for no quota."],
  strict: ["Strict", "Reject likely mistakes, such as an empty prefix.", ["false", "true"]],
  lease_reads: ["Lease reads", "A key's leader serves reads without contacting other replicas.", ["false", "true"]],
};
const LIMITS = {
  requests_per_second: ["Requests per second", "Per node. Leave empty for no limit."],
  bytes_per_second: ["Bytes per second", "Per node. Leave empty for no limit."],
  value_bytes: ["Max value size", "In bytes. Leave empty to use the node's limit."],
};

const EVENTUAL = ["plain", "last writer wins", "documents"];
/** The kinds in which a property has an effect, unless that is all of them. */
const KINDS_WITH = {
  r: EVENTUAL,
  w: EVENTUAL,
  quorum: EVENTUAL,
  conditions: EVENTUAL,
  durability: EVENTUAL,
  blind_put: ["plain"],
  max_siblings: ["plain"],
  lease_reads: ["linearizable"],
};

export async function propertiesPart(page) {
  const { buckets, defaults } = await get("/v1/buckets");
  const name = page.query.get("bucket") ?? buckets[0]?.name;
  const bucket = el("input", { value: name, required: true, list: "bucket-names" });
  const names = el(
    "datalist",
    { id: "bucket-names" },
    buckets.map((each) => el("option", { value: each.name })),
  );
  const open = () => (location.hash = address("admin", { bucket: bucket.value }));
  const [place, indexes] = [el("div"), el("div")];
  const show = (properties) => {
    place.replaceChildren(editor(name, { ...UNSHOWN, ...defaults, ...properties }, show));
    indexes.replaceChildren(indexesCard(name, properties.indexes));
  };
  if (name) show(await get(bucketPath(name)));
  await page.follow();
  const chooser = form({ class: "row" }, open, field("Bucket", bucket), names, el("button", {}, "Open"));
  const cards = new DocumentFragment();
  cards.append(el("div", { class: "card" }, chooser, place), indexes);
  return cards;
}

function editor(bucket, properties, show) {
  const controls = controlsOf(PROPERTIES, properties);
  const limits = controlsOf(LIMITS, properties.limits ?? {});
  const kind = select(Object.keys(KINDS), kindOf(properties));
  const kindHint = el("span");
  const grid = el("div", { class: "grid" });
  const showKind = () => {
    const applies = ([name]) => KINDS_WITH[name]?.includes(kind.value) ?? true;
    kindHint.textContent = `${KINDS[kind.value][1]} ${KIND_RULE}`;
    grid.replaceChildren(...fieldsOf(Object.entries(PROPERTIES).filter(applies), controls));
  };
  kind.onchange = showKind;
  showKind();

  const save = attempt(async () => {
    const changed = valuesOf(controls, (control) => control.isConnected && isChanged(control));
    if (kind.value !== kindOf(properties)) Object.assign(changed, KINDS[kind.value][0]);
    if ([...limits.values()].some(isChanged)) changed.limits = valuesOf(limits, isChanged);
    const run = async () => {
      show(await send("PUT", bucketPath(bucket), changed));
      tell(`Saved the properties of ${bucket}.`);
    };
    if (properties.keep_changes && "keep_changes" in changed) confirmKeeping(properties, changed, run);
    else await run();
  });
  const labels = { ...KIND_LABELS, ...PROPERTIES, ...LIMITS };
  return form(
    {},
    save,
    el("h2", {}, `Properties of ${bucket}`),
    el("div", { class: "kind" }, field("Kind", kind, kindHint)),
    grid,
    el("h3", {}, "Limits"),
    el("div", { class: "grid" }, fieldsOf(Object.entries(LIMITS), limits)),
    el(
      "div",
      { class: "buttons" },
      el("button", { class: "primary" }, "Save"),
      button("Restore defaults", attempt(() => restoreDefaults(bucket, labels, show))),
    ),
  );
}

const fieldsOf = (specs, controls) => specs.map(([name, [label, hint]]) => field(label, controls.get(name), hint));

function confirmKeeping({ keep_changes: before }, { keep_changes: after }, run) {
  const dropped = after ? `Changes older than ${after}${typeof after === "number" ? " s" : ""}` : "All changes";
  const text = `The current retention is ${duration(before)}. ${dropped} will be dropped.`;
  const content = el("p", {}, `${text} Consumers that have not read them yet will get a gap.`);
  openDialog({ title: "Update the change feed retention?", content, action: "Save", tone: "danger", run });
}

function controlsOf(specs, values) {
  const control = ([name, [, , allowed]]) => {
    const value = String(values[name] ?? "");
    const made = allowed ? select(allowed, value) : el("input", { value });
    made.dataset.initial = made.value;
    return [name, made];
  };
  return new Map(Object.entries(specs).map(control));
}

const isChanged = (control) => control.value !== control.dataset.initial;

function valuesOf(controls, isWanted) {
  const typed = (text) => (/^(0|[1-9]\d*|true|false)$/.test(text) ? JSON.parse(text) : text || null);
  const wanted = [...controls].filter(([, control]) => isWanted(control));
  return Object.fromEntries(wanted.map(([name, control]) => [name, typed(control.value.trim())]));
}

// The form for the properties of a bucket. It sends only what was changed.

import { get, send } from "./api.js";
import { bucketPath } from "./buckets.js";
import { restoreDefaults, UNSHOWN } from "./defaults.js";
import { attempt, openDialog, tell } from "./dialog.js";
import { button, el, field, form, select } from "./dom.js";
import { duration } from "./format.js";
import { indexesCard } from "./indexes.js";
import { address } from "./page.js";

/** The label, the hint, and perhaps the allowed values of each property. */
const PROPERTIES = {
  mode: ["Mode", "It can change only while the bucket is empty.", ["eventual", "linearizable"]],
  n: ["N", "Copies of each key, 1 to 9."],
  r: ["R", "A number, one, quorum, all or local-quorum."],
  w: ["W", "As R, or each-quorum."],
  quorum: ["Quorum", "Sloppy: fallbacks count for absent owners.", ["strict", "sloppy"]],
  conflict: ["Conflicts", "With lww, concurrent writes are lost. An empty bucket can merge JSON.",
    ["siblings", "lww", "merge"]],
  blind_put: ["A write without a context", "What it does with earlier versions.", ["overwrite", "sibling"]],
  conditions: ["Conditions", "Regional: with local-quorum, each region judges its own.", ["global", "regional"]],
  max_siblings: ["Most siblings", "1 to 1,000 versions of a key."],
  durability: ["Durability", "With fsync, an acknowledged write is on disk.", ["fsync", "interval"]],
  ttl: ["Lifetime", "Seconds, or such as 7d. Empty: for ever."],
  keep_changes: ["Keep changes", "How long a watch can go back: seconds, or such as 7d. Empty: not kept."],
  quota: ["Quota", "Bytes, or such as 10GB. Beyond it, writes are refused. Empty: none."],
  strict: ["Strict", "Refuse likely mistakes, such as an empty prefix.", ["false", "true"]],
  lease_reads: ["Reads with leases", "The leader of a key answers by itself.", ["false", "true"]],
};
const LIMITS = {
  requests_per_second: ["Requests per second", "On each node. Empty: no limit."],
  bytes_per_second: ["Bytes per second", "On each node. Empty: no limit."],
  value_bytes: ["Largest value", "In bytes. Empty: the limit of the node."],
};
const ONLY_EVENTUAL = ["r", "w", "quorum", "conflict", "blind_put", "conditions", "max_siblings"];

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
  const enable = () => {
    const isEventual = controls.get("mode").value === "eventual";
    ONLY_EVENTUAL.forEach((name) => (controls.get(name).disabled = !isEventual));
    controls.get("lease_reads").disabled = isEventual;
  };
  enable();
  const save = attempt(async () => {
    const changed = valuesOf(controls, (control) => !control.disabled && isChanged(control));
    if ([...limits.values()].some(isChanged)) changed.limits = valuesOf(limits, isChanged);
    const run = async () => {
      show(await send("PUT", bucketPath(bucket), changed));
      tell(`The properties of ${bucket} are saved.`);
    };
    if (properties.keep_changes && "keep_changes" in changed) confirmKeeping(properties, changed, run);
    else await run();
  });
  const fields = (specs, made) =>
    Object.entries(specs).map(([name, [label, hint]]) => field(label, made.get(name), hint));
  return form(
    { onchange: enable },
    save,
    el("h2", {}, `Properties of ${bucket}`),
    el("div", { class: "grid" }, fields(PROPERTIES, controls)),
    el("h3", {}, "Limits"),
    el("div", { class: "grid" }, fields(LIMITS, limits)),
    el(
      "div",
      { class: "buttons" },
      el("button", { class: "primary" }, "Save"),
      button("Restore the defaults", attempt(() => restoreDefaults(bucket, { ...PROPERTIES, ...LIMITS }, show))),
    ),
  );
}

function confirmKeeping({ keep_changes: before }, { keep_changes: after }, run) {
  const dropped = after ? `Those older than ${after}${typeof after === "number" ? " s" : ""}` : "All of them";
  const text = `Changes are kept for ${duration(before)} now. ${dropped} will be dropped.`;
  const content = el("p", {}, `${text} A follower that needs one gets a gap.`);
  openDialog({ title: "Keep changes for another time?", content, action: "Save", tone: "danger", run });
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

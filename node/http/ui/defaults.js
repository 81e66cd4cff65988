// Restores the default properties of a bucket, after it has listed what will change.

import { ask, get } from "./api.js";
import { bucketPath } from "./buckets.js";
import { openDialog } from "./dialog.js";
import { el, table } from "./dom.js";
import { duration } from "./format.js";
import { fieldsInWords } from "./indexes.js";

/** The defaults that responses leave out. */
export const UNSHOWN = { conditions: "global", strict: false };
const DURATIONS = ["ttl", "keep_changes"];

/** `labels` has the names that the form gives to properties. `show` gets the properties afterwards. */
export async function restoreDefaults(bucket, labels, show) {
  const plan = el("div");
  const draw = (changes) => plan.replaceChildren(changesTable(changes, labels));
  let shown = await changesOf(bucket);
  const run = async () => {
    const present = await changesOf(bucket);
    if (JSON.stringify(present) !== JSON.stringify(shown)) {
      draw((shown = present));
      throw new Error("The properties changed while this dialog was open. Review the updated list.");
    }
    show(await (await ask(bucketPath(bucket), { method: "DELETE" })).json());
  };
  draw(shown);
  const content = [el("p", {}, "The bucket will use the cluster defaults. No keys are deleted."), plan];
  const title = `Restore defaults for ${bucket}?`;
  openDialog({ title, content, action: "Restore", tone: "danger", isWide: true, run });
}

/** Compares all that the node answers, so that no property is missed because the form lacks it. */
async function changesOf(bucket) {
  const [{ defaults }, properties] = await Promise.all([get("/v1/buckets"), get(bucketPath(bucket))]);
  const { indexes = {}, limits, ...plain } = properties;
  const after = { ...UNSHOWN, ...defaults };
  const all = Object.entries({ ...plain, ...limits }).map(([name, now]) => ({ name, now, then: after[name] ?? null }));
  const changed = all.filter(({ now, then }) => JSON.stringify(now) !== JSON.stringify(then) && (now || then));
  return { changed, indexes };
}

function changesTable({ changed, indexes }, labels) {
  const loss = (text) => el("strong", { class: "bad" }, text);
  const row = ({ name, now, then }) => [
    labels[name]?.[0] ?? name,
    inWords(name, now),
    name === "keep_changes"
      ? loss("dropped: consumers get a gap")
      : name === "n" && then < now ? loss(`${then}: extra replicas are dropped`) : inWords(name, then),
  ];
  const ofIndex = ([name, definition]) => [`Index ${name}`, fieldsInWords(definition), loss("dropped: queries fail")];
  const rows = [...Object.entries(indexes).map(ofIndex), ...changed.map(row)];
  if (!rows.length) return el("p", {}, "Nothing will change.");
  return table("Changes", { Property: 14, Current: 14, "After reset": 16 }, rows);
}

function inWords(name, value) {
  if (value === null) return "none";
  if (DURATIONS.includes(name)) return duration(value);
  return typeof value === "object" ? JSON.stringify(value) : String(value);
}

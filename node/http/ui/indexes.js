// The indexes of a bucket. Each request names one, so it cannot drop another that this page has not seen.

import { ask, get, send } from "./api.js";
import { bucketPath, indexOf, isGrouped } from "./buckets.js";
import { openDialog, tell } from "./dialog.js";
import { button, el, empty, field, table } from "./dom.js";
import { pointerOf } from "./json.js";
import { address } from "./page.js";

/** The label of each option, its short name, and whether a new index has it. */
const OPTIONS = {
  keep_missing: ["Include keys that are missing the second or third field", "keeps missing", true],
  through_arrays: ["Follow pointers into every array element", "through arrays", true],
  ignore_case: ["Ignore case", "ignores case", false],
};
const FIELDS = {
  "First field": 'A field name, or a JSON Pointer such as /address/city. Use "" for the whole value.',
  "Second field": "Optional. Sorts keys that have the same first field.",
  "Third field": "Optional.",
};

const indexPath = (bucket, name) => `${bucketPath(bucket)}/indexes/${encodeURIComponent(name)}`;

export const fieldsInWords = (definition) => indexOf(definition).fields.map((name) => name || '""').join(", ");

export function indexesCard(bucket, indexes) {
  const card = el("section", { class: "card" });
  const reload = async () => draw((await get(bucketPath(bucket))).indexes);
  const row = ([name, definition]) => {
    const { options } = indexOf(definition);
    const chosen = Object.keys(options).filter((option) => options[option]);
    return [
      name,
      el("code", { title: fieldsInWords(definition) }, fieldsInWords(definition)),
      chosen.map((option) => OPTIONS[option]?.[1] ?? option).join(", ") || "–",
      button("Drop", () => drop(bucket, name, reload), { "aria-label": `Drop ${name}` }),
    ];
  };
  const draw = (all = {}) => {
    const rows = Object.entries(all).map(row);
    const find = rows.length > 0 && el("a", { class: "button", href: address("data", { bucket }) }, "Find by field");
    card.replaceChildren(
      el("h2", {}, "Indexes"),
      rows.length
        ? table("Indexes", { Name: 10, Fields: 20, Options: 20, Action: 5 }, rows)
        : empty("This bucket has no indexes. An index lets you find keys by the fields in their JSON values."),
      el("div", { class: "buttons" }, button("New index", () => create(bucket, reload)), find),
    );
  };
  draw(indexes);
  return card;
}

function create(bucket, reload) {
  const checkbox = (checked) => el("input", { type: "checkbox", checked });
  const choice = (control, label) => el("fieldset", {}, el("label", {}, control, label));
  // A browser would take the names . and .. for steps in the path.
  const name = el("input", { required: true, pattern: "(?!\\s*\\.\\.?\\s*$).*" });
  const inputs = Object.keys(FIELDS).map((_, at) => el("input", { required: at === 0 }));
  const group = checkbox(isGrouped(bucket));
  const options = Object.entries(OPTIONS).map(([option, [label, , isUsual]]) => [option, checkbox(isUsual), label]);
  const run = async () => {
    const pointers = inputs.map(({ value }) => value.trim()).filter(Boolean).map(pointerOf);
    const definition = Object.fromEntries(options.map(([option, { checked }]) => [option, checked]));
    definition.fields = group.checked ? ["group", ...pointers] : pointers;
    await send("PUT", indexPath(bucket, name.value.trim()), definition);
    await reload();
    tell(`Created index ${name.value}. You can query it as soon as it is built.`);
  };
  const content = [
    field("Name", name),
    Object.entries(FIELDS).map(([label, hint], at) => field(label, inputs[at], hint)),
    isGrouped(bucket) && choice(group, "Index each group separately, so a query contacts only that group's replicas"),
    options.map(([, control, label]) => choice(control, label)),
  ];
  openDialog({ title: `New index on ${bucket}`, content, action: "Create", run });
}

function drop(bucket, name, reload) {
  const run = async () => {
    await ask(indexPath(bucket, name), { method: "DELETE" }).finally(reload);
    tell(`Dropped index ${name}.`);
  };
  const content = el("p", {}, "Queries on this index will fail. No keys are deleted. Rebuilding it reads every key.");
  openDialog({ title: `Drop index ${name} from ${bucket}?`, content, action: "Drop", tone: "danger", run });
}

// The indexes of a bucket. Each request names one, so it cannot drop another that this page has not seen.

import { ask, get, send } from "./api.js";
import { bucketPath, indexOf, isGrouped } from "./buckets.js";
import { openDialog, tell } from "./dialog.js";
import { button, el, empty, field, table } from "./dom.js";
import { pointerOf } from "./json.js";
import { address } from "./page.js";

/** The label of each option, its short name, and whether a new index has it. */
const OPTIONS = {
  keep_missing: ["Keep keys that lack a later field", "keeps missing", true],
  through_arrays: ["Lead through all items of arrays", "through arrays", true],
  ignore_case: ["Ignore the case of letters", "ignores case", false],
};
const FIELDS = {
  "First field": 'A name, or a JSON Pointer such as /address/city. "" is the whole value.',
  "Second field": "Optional. It sorts the keys that agree in the first one.",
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
        : empty("An index finds keys by the fields of their JSON values. This bucket has none."),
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
    tell(`The index ${name.value} answers queries as soon as it is built.`);
  };
  const content = [
    field("Name", name),
    Object.entries(FIELDS).map(([label, hint], at) => field(label, inputs[at], hint)),
    isGrouped(bucket) && choice(group, "Search one group at a time, and ask only its owners"),
    options.map(([, control, label]) => choice(control, label)),
  ];
  openDialog({ title: `New index of ${bucket}`, content, action: "Create", run });
}

function drop(bucket, name, reload) {
  const run = async () => {
    await ask(indexPath(bucket, name), { method: "DELETE" }).finally(reload);
    tell(`The index ${name} is dropped.`);
  };
  const content = el("p", {}, "Its queries fail from then on. The keys stay, and a new index must read them all.");
  openDialog({ title: `Drop the index ${name} of ${bucket}?`, content, action: "Drop", tone: "danger", run });
}

// The form that finds keys by the fields of an index.

import { indexOf } from "./buckets.js";
import { el, field, form, select } from "./dom.js";
import { address } from "./page.js";

/** The conditions on the first field that is left open. */
const RANGES = { gte: "At least", lt: "Less than", prefix: "Starts with" };
const FLAGS = { reverse: "Descending order", typed: 'Values are JSON: 42 is a number, "42" is a string' };
const NAMES = ["index", "group", "eq", "skipped", ...Object.keys({ ...RANGES, ...FLAGS })];

/** The parameters of the query in an address, as pairs. They have the names of the API. */
export const queryOf = (parameters) => [...parameters].filter(([name]) => NAMES.includes(name));

/** `folder` is the one that the page lists. Its group is offered to an index that needs one. */
export function queryForm(bucket, indexes, shown, folder) {
  const index = select(Object.keys(indexes), shown.get("index"));
  const place = el("div", { class: "row" });
  const group = el("input", { value: shown.get("group") ?? folder.split("/")[0], required: true });
  let [equals, ranges] = [[], []];
  const draw = (given) => {
    const input = (value) => el("input", { value, oninput: check });
    const { pointers, hasGroup } = indexOf(indexes[index.value]);
    equals = pointers.map((_, at) => input(given.getAll("eq")[at]));
    ranges = Object.keys(RANGES).map((name) => [name, input(given.get(name))]);
    place.replaceChildren(
      ...(hasGroup ? [field("Group", group)] : []),
      ...equals.map((control, at) => field(`${pointers[at] || "The value"} is`, control)),
      ...ranges.map(([name, control]) => field(RANGES[name], control)),
    );
    check();
  };
  // An index cannot leave out a field before one that it compares.
  const check = () => equals.forEach((control, at) => (control.required = equals.slice(at).some(({ value }) => value)));
  const flags = Object.keys(FLAGS).map((name) => [name, el("input", { type: "checkbox", checked: shown.has(name) })]);
  const find = () => {
    const values = [...equals.map((control) => ["eq", control]), ...ranges].map(([name, { value }]) => [name, value]);
    const checked = flags.map(([name, control]) => [name, control.checked]);
    const where = { bucket, index: index.value, group: indexOf(indexes[index.value]).hasGroup && group.value };
    location.hash = address("data", [...Object.entries(where), ...values, ...checked]);
  };
  index.onchange = () => draw(new URLSearchParams());
  draw(shown.has("index") ? shown : new URLSearchParams());
  return form(
    { class: "card" },
    find,
    el("h2", {}, "Find by field"),
    el("div", { class: "row" }, field("Index", index)),
    place,
    el("small", {}, "The range and prefix conditions apply to the first field you leave empty."),
    el(
      "fieldset",
      { class: "row" },
      el("button", {}, "Find"),
      flags.map(([name, control]) => el("label", {}, control, FLAGS[name])),
    ),
  );
}

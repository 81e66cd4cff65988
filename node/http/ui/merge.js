// Merges siblings. With their common ancestor, a change that only one of them has made is taken, as diff3 does. Without
// it, everything in which they differ is a conflict. JSON objects are merged by field, other texts by line.

import { isSame, parse, print } from "./json.js";

/** The largest table of a comparison by lines. Longer texts count as changed as a whole. */
const CELLS_MAX = 4_000_000;
const CONFLICT_MARK = /^([<=]{7} sibling \d+|>{7})$/m;

export const hasConflict = (text) => CONFLICT_MARK.test(text);

/** Returns one text for all `texts`, with marks around each conflict. `base` is the ancestor, if that is known. */
export function merge(texts, base, isJson) {
  const trees = isJson ? texts.map(parse) : [undefined];
  if (trees.every((tree) => tree instanceof Map)) return mergeObjects(trees, base && parse(base), "");
  const sides = texts.map((text) => text.split("\n"));
  return (base === undefined ? mergeWithoutBase(sides) : mergeLines(base.split("\n"), sides)).join("\n");
}

/** The lines of a conflict. Each choice has the `side` that it is from, and its `lines`. */
function conflict(choices) {
  const marked = ({ side, lines }, index) => [`${(index ? "=" : "<").repeat(7)} sibling ${side + 1}`, ...lines];
  return [...choices.flatMap(marked), ">".repeat(7)];
}

/** Leaves out choices that an earlier one has made too. */
const distinct = (choices, isEqual) =>
  choices.filter((choice, index) => choices.findIndex((other) => isEqual(choice, other)) === index);

function mergeObjects(objects, base, indent) {
  const inner = `${indent}  `;
  const keys = [...new Set(objects.flatMap((object) => [...object.keys()]))];
  const fields = keys.map((key) => [
    key,
    mergeField(
      objects.map((object) => object.get(key)),
      base,
      key,
      inner,
    ),
  ]);
  const kept = fields.filter(([, choices]) => choices.some(({ text }) => text !== undefined));
  const lines = kept.flatMap(([key, choices], index) => {
    const comma = index < kept.length - 1 ? "," : "";
    const line = ({ side, text }) => ({ side, lines: text === undefined ? [] : [`${inner}${key}: ${text}${comma}`] });
    return choices.length === 1 ? line(choices[0]).lines : conflict(choices.map(line));
  });
  return ["{", ...lines, `${indent}}`].join("\n");
}

/** The choices for a field: one if it can be merged. A choice without a `text` removes the field. */
function mergeField(values, base, key, indent) {
  const old = base instanceof Map ? base.get(key) : undefined;
  if (values.every((value) => value instanceof Map && value.size)) return [{ text: mergeObjects(values, old, indent) }];
  const all = distinct(
    values.map((value, side) => ({ side, value })),
    (one, other) => isSame(one.value, other.value),
  );
  const changed = base instanceof Map ? all.filter(({ value }) => !isSame(value, old)) : all;
  return (changed.length ? changed : all).map(({ side, value }) => ({ side, text: print(value, indent) }));
}

/** Takes the lines that all sides have for their ancestor, but lets no side win. */
function mergeWithoutBase(sides) {
  const common = sides.reduce((shared, side) => matches(shared, side).map(([at]) => shared[at]));
  return mergeRegions(common, sides, (choices) => choices);
}

function mergeLines(base, sides) {
  return mergeRegions(base, sides, (choices, old) => choices.filter(({ lines }) => !isSameLines(lines, old)));
}

/** Goes from one line that every side has kept to the next. `contenders` selects among the choices between them. */
function mergeRegions(base, sides, contenders) {
  const places = sides.map((side) => new Map([...matches(base, side), [-1, -1], [base.length, side.length]]));
  const merged = [];
  for (let [last, at] = [-1, 0]; at <= base.length; at++) {
    if (!places.every((place) => place.has(at))) continue;
    const between = (lines, side) => ({ side, lines: lines.slice(places[side].get(last) + 1, places[side].get(at)) });
    const all = distinct(sides.map(between), (one, other) => isSameLines(one.lines, other.lines));
    const choices = all.length > 1 ? contenders(all, base.slice(last + 1, at)) : all;
    merged.push(choices.length === 1 ? choices[0].lines : conflict(choices), base.slice(at, at + 1));
    last = at;
  }
  return merged.flat();
}

const isSameLines = (one, other) => one.length === other.length && one.every((line, at) => line === other[at]);

/** The places of a longest common subsequence of lines, as pairs. */
function matches(one, other) {
  if (one.length * other.length > CELLS_MAX) return [];
  const lengths = Array.from({ length: one.length + 1 }, () => new Uint16Array(other.length + 1));
  for (let i = one.length - 1; i >= 0; i--) {
    for (let j = other.length - 1; j >= 0; j--) {
      lengths[i][j] = one[i] === other[j] ? lengths[i + 1][j + 1] + 1 : Math.max(lengths[i + 1][j], lengths[i][j + 1]);
    }
  }
  const pairs = [];
  for (let [i, j] = [0, 0]; i < one.length && j < other.length; ) {
    if (one[i] === other[j]) pairs.push([i++, j++]);
    else if (lengths[i + 1][j] >= lengths[i][j + 1]) i++;
    else j++;
  }
  return pairs;
}

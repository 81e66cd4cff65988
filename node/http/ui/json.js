// JSON as a tree that keeps every literal as it was written. `JSON.parse` would round large numbers, and sort keys that
// are numbers. An object is a Map, an array an Array, and every other value its text. Keys keep their quotes.

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\]]|[^\s"{}[\],:]+/g;

/** What is nested more deeply stays a text, so that no function on trees runs out of stack. */
const DEPTH_MAX = 64;

/** Returns the tree of a text. `undefined` if it is not JSON. */
export function parse(text) {
  try {
    JSON.parse(text);
    return read([...text.matchAll(TOKEN)].reverse(), 0);
  } catch {
    return undefined;
  }
}

/** Takes one value from the end of the tokens. */
function read(tokens, depth) {
  if (depth === DEPTH_MAX) return asWritten(tokens);
  const [first] = tokens.pop();
  if (first !== "{" && first !== "[") return first;
  const [items, next] = [[], () => read(tokens, depth + 1)];
  while (!"]}".includes(tokens.at(-1)[0])) items.push(first === "{" ? [tokens.pop()[0], next()] : next());
  tokens.pop();
  return first === "{" ? new Map(items) : items;
}

function asWritten(tokens) {
  const { input, index: start } = tokens.at(-1);
  for (let open = 0; ; ) {
    const { 0: token, index } = tokens.pop();
    open += "[{".includes(token) - "]}".includes(token);
    if (open === 0) return input.slice(start, index + token.length);
  }
}

/** The text of a tree, with one value on each line. */
export function print(tree, indent = "") {
  if (typeof tree !== "object") return tree;
  const inner = `${indent}  `;
  const isObject = tree instanceof Map;
  const lines = [...tree.entries()].map(
    ([key, value]) => `${inner}${isObject ? `${key}: ` : ""}${print(value, inner)}`,
  );
  const [open, close] = isObject ? "{}" : "[]";
  return lines.length ? `${open}\n${lines.join(",\n")}\n${indent}${close}` : open + close;
}

export const isSame = (one, other) => print(one) === print(other);

export const isJsonType = (type) => /^[^;]*[/+]json\s*(;|$)/i.test(type);

/** The JSON Pointer that a user means: a pointer, the name of a field, or `""` for the whole value. */
export function pointerOf(typed) {
  if (typed === '""') return "";
  return typed.startsWith("/") ? typed : `/${typed.replaceAll("~", "~0").replaceAll("/", "~1")}`;
}

/** Returns the parts of a tree at a pointer. As in an index, a name or `*` leads through all items of an array. */
export function partsAt(tree, pointer) {
  const names = pointer.split("/").slice(1).map((name) => name.replaceAll("~1", "/").replaceAll("~0", "~"));
  return names.reduce((parts, name) => parts.flatMap((part) => partsNamed(part, name)), [tree]);
}

function partsNamed(tree, name) {
  if (tree instanceof Map) return [...tree].filter(([key]) => JSON.parse(key) === name).map(([, part]) => part);
  if (!Array.isArray(tree)) return [];
  if (/^(0|[1-9]\d*)$/.test(name)) return tree.slice(Number(name), Number(name) + 1);
  return name === "*" ? tree : tree.flatMap((item) => partsNamed(item, name));
}

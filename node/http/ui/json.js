// JSON as a tree that keeps every literal as it was written. `JSON.parse` would round large numbers, and sort keys that
// are numbers. An object is a Map, an array an Array, and every other value its text. Keys keep their quotes.

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\]]|[^\s"{}[\],:]+/g;

/** Returns the tree of a text. `undefined` if it is not JSON, or is nested too deeply. */
export function parse(text) {
  try {
    JSON.parse(text);
    return read(text.match(TOKEN).reverse());
  } catch {
    return undefined;
  }
}

/** Takes one value from the end of the tokens. */
function read(tokens) {
  const first = tokens.pop();
  if (first !== "{" && first !== "[") return first;
  const items = [];
  while (!"]}".includes(tokens.at(-1))) items.push(first === "{" ? [tokens.pop(), read(tokens)] : read(tokens));
  tokens.pop();
  return first === "{" ? new Map(items) : items;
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

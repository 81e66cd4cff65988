// JSON without the silent losses of `JSON.parse` and `JSON.stringify`.

import { randomName } from "./text.js";

const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|[-\d][-+.\deE]*/g;
const INTEGER = /^-?\d+$/;

function isUnsafeInteger(literal: string): boolean {
  return INTEGER.test(literal) && !Number.isSafeInteger(Number(literal));
}

/** Like `JSON.parse`, but an integer that a `number` cannot hold becomes a `bigint`. */
export function parse(text: string): unknown {
  if (!/\d{16}/.test(text)) return JSON.parse(text);
  // In Node 20, a reviver does not see the source text. So such integers pass as strings, with a mark that no data has.
  const mark = randomName();
  const marked = text.replace(STRING_OR_NUMBER, (token) => (isUnsafeInteger(token) ? `"${mark}${token}"` : token));
  return JSON.parse(marked, (_, value) =>
    typeof value === "string" && value.startsWith(mark) ? BigInt(value.slice(mark.length)) : value,
  );
}

/** Like `JSON.stringify`, but writes a `bigint` as an integer, and refuses values that would be stored as others. */
export function stringify(value: unknown): string {
  let mark = "";
  const text: string | undefined = JSON.stringify(value, (_, part) => {
    if (typeof part === "number") return exactNumber(part);
    if (part instanceof Map || part instanceof Set || part instanceof Promise || part instanceof Blob) {
      throw new TypeError(`JSON cannot represent a ${part.constructor.name}`);
    }
    if (typeof part !== "bigint") return part;
    mark ||= randomName();
    return `${mark}${part}`;
  });
  if (text === undefined) throw new TypeError(`JSON cannot represent this value: ${typeof value}`);
  return mark ? text.replace(new RegExp(`"${mark}(-?\\d+)"`, "g"), "$1") : text;
}

function exactNumber(value: number): number {
  if (!Number.isFinite(value)) throw new TypeError(`JSON cannot represent ${value}`);
  if (isUnsafeInteger(String(value))) throw new TypeError(`${value} may have been rounded; use a bigint`);
  return value;
}

/** The elements of an array, or the names and values of an object in turn, as they are written. */
export function parts(text: string): string[] {
  const found: string[] = [];
  let start = 1;
  let depth = 0;
  let isInString = false;
  for (let index = 0; index < text.length; index++) {
    const character = text.charAt(index);
    if (isInString) {
      if (character === "\\") index++;
      isInString = character !== '"';
      continue;
    }
    isInString = character === '"';
    if (depth === 1 && ",:]}".includes(character)) {
      found.push(text.slice(start, index).trim());
      start = index + 1;
    }
    if ("[{".includes(character)) depth++;
    if ("]}".includes(character)) depth--;
  }
  if (depth !== 0 || found.length === 0) throw new SyntaxError("incomplete JSON");
  return found.filter((part) => part !== "");
}

/** Parses an object from a node. Its `value` and `siblings` stay JSON text, so that stored data keeps every digit. */
export function parseAnswer<T>(text: string): T {
  const found = parts(text.trim());
  const members: [string, unknown][] = [];
  for (let index = 0; index < found.length; index += 2) {
    const name: string = JSON.parse(found[index] ?? "");
    const member = found[index + 1] ?? "";
    members.push([name, name === "value" || name === "siblings" ? member : JSON.parse(member)]);
  }
  return Object.fromEntries(members) as T;
}

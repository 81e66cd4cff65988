// JSON without the silent losses of `JSON.parse` and `JSON.stringify`.

import { randomName } from "./text.js";

const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|[-\d][-+.\deE]*/g;
const INTEGER = /^-?\d+$/;
const JSON_KINDS = ["Object", "Array", "Null"];
const MAY_BE_UNSAFE = /\d{16}|\d[eE]\+?\d+\s*([,\]}]|$)/;

const QUOTE = 0x22;
const COMMA = 0x2c;
const COLON = 0x3a;
const OPEN_BRACKET = 0x5b;
const BACKSLASH = 0x5c;
const CLOSE_BRACKET = 0x5d;
const OPEN_BRACE = 0x7b;
const CLOSE_BRACE = 0x7d;

/** The digits of an integer that a `number` cannot hold, also if it is written as `1e16` or ends in `.0`. */
function unsafeInteger(literal: string): string | undefined {
  const spellings = [literal.replace(/\.0+$/, ""), String(Number(literal))];
  return spellings.find((text) => INTEGER.test(text) && !Number.isSafeInteger(Number(text)));
}

/** Like `JSON.parse`, but an integer that a `number` cannot hold becomes a `bigint`. */
export function parse(text: string): unknown {
  if (!MAY_BE_UNSAFE.test(text)) return JSON.parse(text);
  // In Node 20, a reviver does not see the source text. So such integers pass as strings, with a mark that no data has.
  const mark = randomName();
  const marked = text.replace(STRING_OR_NUMBER, (token) => {
    const digits = unsafeInteger(token);
    return digits ? `"${mark}${digits}"` : token;
  });
  return JSON.parse(marked, (_, value) =>
    typeof value === "string" && value.startsWith(mark) ? BigInt(value.slice(mark.length)) : value,
  );
}

/** Like `JSON.stringify`, but writes a `bigint` as an integer, and refuses values that would be stored as others. */
export function stringify(value: unknown): string {
  let mark = "";
  const text: string | undefined = JSON.stringify(value, function (name, part) {
    if (typeof part === "number") return exactNumber(part);
    if (typeof part === "string") return part;
    // The `toJSON` of a `Buffer` has already turned it into a plain object.
    const kind = Object.prototype.toString.call(ArrayBuffer.isView(this[name]) ? this[name] : part).slice(8, -1);
    if (typeof part === "object" && !JSON_KINDS.includes(kind)) throw new TypeError(`JSON cannot represent a ${kind}`);
    if (typeof part !== "bigint") return part;
    mark ||= randomName();
    return `${mark}${part}`;
  });
  if (text === undefined) throw new TypeError(`JSON cannot represent this value: ${typeof value}`);
  return mark ? text.replace(new RegExp(`"${mark}(-?\\d+)"`, "g"), "$1") : text;
}

function exactNumber(value: number): number {
  if (!Number.isFinite(value)) throw new TypeError(`JSON cannot represent ${value}`);
  if (!Number.isSafeInteger(value) && INTEGER.test(String(value)))
    throw new TypeError(`${value} may have been rounded; use a bigint`);
  return value;
}

/** The elements of an array, or the names and values of an object in turn, as they are written. */
export function parts(text: string): string[] {
  const found: string[] = [];
  let start = 1;
  let depth = 0;

  for (let index = 0; index < text.length; index++) {
    const code = text.charCodeAt(index);
    if (code === QUOTE) {
      index = endOfString(text, index);
      continue;
    }

    const closes = code === CLOSE_BRACKET || code === CLOSE_BRACE;
    if (depth === 1 && (closes || code === COMMA || code === COLON)) {
      found.push(text.slice(start, index).trim());
      start = index + 1;
    }

    if (code === OPEN_BRACKET || code === OPEN_BRACE) depth++;
    if (closes) depth--;
  }

  if (depth !== 0 || found.length === 0) throw new SyntaxError("incomplete JSON");
  return found.filter((part) => part !== "");
}

/** The position of the quote that closes the string at `start`. A search is much faster than a loop over a large value. */
function endOfString(text: string, start: number): number {
  for (let quote = text.indexOf('"', start + 1); quote >= 0; quote = text.indexOf('"', quote + 1)) {
    let backslashes = 0;
    while (text.charCodeAt(quote - backslashes - 1) === BACKSLASH) backslashes++;
    if (backslashes % 2 === 0) return quote;
  }
  throw new SyntaxError("incomplete JSON");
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

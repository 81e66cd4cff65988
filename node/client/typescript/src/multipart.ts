// Reads the versions of a key from `multipart/mixed`, where each part has the raw value and its own headers.

import { find, hasAt } from "./bytes.js";
import { fromUtf8, lossyText, toUtf8 } from "./text.js";
import { Value } from "./value.js";

export const MULTIPART = "multipart/mixed";

const BOUNDARY = /^multipart\/mixed\s*;\s*boundary="?([^";]+)/i;
const JSON_TYPE = /^\s*(application\/|[^;]*\+)json\s*(;|$)/i;
const META_PREFIX = "rondo-meta-";
const LF = toUtf8("\n");
const CR = toUtf8("\r");
const BLANK_LINE = toUtf8("\r\n\r\n");
/** Follows the last boundary. */
const END = toUtf8("--\r\n");
const SPACE_AND_TAB: (number | undefined)[] = [0x20, 0x09];

/** Undefined for any other content type. */
export function boundaryOf(contentType: string | null): string | undefined {
  return BOUNDARY.exec(contentType ?? "")?.[1];
}

/** Throws if the body is incomplete. */
export function valuesInParts(body: Uint8Array, boundary: string): Value[] {
  const delimiter = toUtf8(`\r\n--${boundary}`);
  const values: Value[] = [];

  // The first delimiter has no line end before it.
  let position = delimiter.length - 2;
  while (!hasAt(body, END, position)) {
    const headersEnd = find(body, BLANK_LINE, position);
    const valueStart = headersEnd + BLANK_LINE.length;
    const valueEnd = find(body, delimiter, valueStart);
    if (headersEnd < 0 || valueEnd < 0) throw new Error("the list of versions was cut off");

    const headers = lossyText(body.subarray(position, headersEnd));
    values.push(valueOfPart(headers, body.subarray(valueStart, valueEnd)));
    position = valueEnd + delimiter.length;
  }
  return values;
}

function valueOfPart(headerText: string, bytes: Uint8Array): Value {
  const headers = new Map<string, string>();
  for (const line of headerText.split("\r\n")) {
    // The text is not trimmed, because a batch can store metadata with spaces around it.
    const colon = line.indexOf(": ");
    if (colon > 0) headers.set(line.slice(0, colon), line.slice(colon + 2));
  }

  const metaNames = [...headers.keys()].filter((name) => name.startsWith(META_PREFIX)).sort();
  const meta = metaNames.map((name) => [name.slice(META_PREFIX.length), headers.get(name)]);
  const contentType = headers.get("content-type");

  return new Value(JSON_TYPE.test(contentType ?? "") ? onOneLine(bytes) : bytes, {
    contentType,
    contentEncoding: headers.get("content-encoding"),
    meta: Object.fromEntries(meta),
    expires: headers.get("rondo-expires"),
  });
}

/** Removes line ends and surrounding whitespace from valid JSON, as a node does in batches and listings. */
function onOneLine(bytes: Uint8Array): Uint8Array | string {
  const isPadded = SPACE_AND_TAB.includes(bytes[0]) || SPACE_AND_TAB.includes(bytes.at(-1));
  if (!isPadded && find(bytes, LF) < 0 && find(bytes, CR) < 0) return bytes;

  try {
    const text = fromUtf8(bytes);
    JSON.parse(text);
    return text.trim().replace(/[\r\n]/g, "");
  } catch {
    // A node stores any bytes under a JSON type.
    return bytes;
  }
}

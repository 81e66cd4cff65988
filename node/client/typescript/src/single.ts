// A call by itself.

import { Attempts, type Effect, type Idempotency, type Interruptible } from "./attempts.js";
import { exchange, isAnswerToRead, versionGuard } from "./batch.js";
import type { Line } from "./calls.js";
import type { Connection, Request } from "./connection.js";
import { RondoError } from "./errors.js";
import { parseAnswer, stringify } from "./json.js";
import { boundaryOf, MULTIPART, valuesInParts } from "./multipart.js";
import type { Nodes } from "./nodes.js";
import { bucketSegment, lossyText, type Parameter, query } from "./text.js";
import { type Answer, Entry, type Value } from "./value.js";

const METHODS: Record<string, string> = { get: "GET", put: "PUT", delete: "DELETE", add: "POST" };
const HEADER_NAME = /^[a-z0-9-]+$/;
const HEADER_TEXT = /^[!-~]([ -~]*[!-~])?$/;

/**
 * Sends a plain request if that is exact, and otherwise a batch of one line. The plain request costs the nodes less,
 * and is the same write as that of any other client with its idempotency key.
 */
export async function single(
  nodes: Nodes,
  line: Line,
  effect: Effect,
  options: Interruptible & Idempotency,
): Promise<Entry> {
  if (!fitsRequest(line)) {
    if (line.op === "renew") throw new TypeError(`fetch cannot renew the key "${line.key}"`);
    const [result] = await exchange(nodes, [line], options, effect);
    if (result instanceof Entry) return result;
    throw result;
  }
  const request = requestOf(line);
  const attempts = new Attempts(nodes, effect, options);
  try {
    return await attempts.run(request, (connection) => entryIn(connection, line));
  } catch (error) {
    if (!(error instanceof RondoError && isAnswerToRead(line, error.problem))) throw error;
    return new Entry({ context: error.problem.context as string });
  }
}

function fitsRequest({ key, stored, expires }: Line): boolean {
  // `fetch` resolves these two in a path, even if they are percent-encoded.
  if (key === "." || key === "..") return false;
  return expires === undefined && (!stored || fitsHeaders(stored));
}

/** HTTP trims the text of a header, `fetch` sends it as Latin-1, and a proxy can drop one with an unusual name. */
function fitsHeaders({ contentType, contentEncoding, meta }: Value): boolean {
  const texts = [contentType, contentEncoding ?? "identity", ...Object.values(meta)];
  return texts.every((text) => HEADER_TEXT.test(text)) && Object.keys(meta).every((name) => HEADER_NAME.test(name));
}

function requestOf(line: Line): Request {
  const path = `/v1/kv/${bucketSegment(line.bucket)}/${encodeURIComponent(line.key)}`;
  const content = contentOf(line);
  const headers = {
    // A proxy may normalise `a//b` to `a/b`, which is another key. With this header, the node then refuses the request.
    "x-rondo-path": path,
    // In this form, a read gets all siblings at once, and `fetch` cannot decompress a value with a `Content-Encoding`.
    accept: line.op === "get" ? MULTIPART : undefined,
    "rondo-context": line.context,
    "if-match": line.if_match === undefined || line.if_match === "*" ? line.if_match : `"${line.if_match}"`,
    "if-none-match": line.if_none_match,
    ...versionGuard([line]),
    ...content.headers,
  };

  const method = METHODS[line.op] ?? "PATCH";
  const target = path + query(parametersOf(line));
  return { method, target, headers, body: content.body, kind: `${method} ${line.bucket}` };
}

function parametersOf({ r, w, ttl, keep_ttl, add, field, min, max, if_fields }: Line): Parameter[] {
  const options = Object.entries({ r, w, ttl, keep_ttl, add, field, min, max, typed: Boolean(if_fields) });
  const tests = Object.entries(if_fields ?? {}).flatMap(([pointer, value]): Parameter[] => [
    ["if_field", pointer],
    ["eq", stringify(value)],
  ]);
  return [...options, ...tests];
}

function contentOf({ stored, value, json_patch }: Line): Pick<Request, "headers" | "body"> {
  if (value) return { headers: { "content-type": "application/merge-patch+json" }, body: stringify(value) };
  if (json_patch) return { headers: { "content-type": "application/json-patch+json" }, body: stringify(json_patch) };
  if (!stored) return {};
  const meta = Object.fromEntries(Object.entries(stored.meta).map(([name, text]) => [`rondo-meta-${name}`, text]));
  const headers = { "content-type": stored.contentType, "content-encoding": stored.contentEncoding, ...meta };
  return { headers, body: stored.bytes };
}

async function entryIn(connection: Connection, { op }: Line): Promise<Entry> {
  const bytes = await connection.bytes();
  const context = connection.headers.get("rondo-context");
  if (context === null) throw new Error("it has no Rondo-Context header");
  // A proxy that compresses makes the ETag weak.
  const etag = connection.headers.get("etag")?.replace(/^(W\/)?"|"$/g, "");

  const boundary = boundaryOf(connection.headers.get("content-type"));
  if (op === "get" && boundary) return new Entry({ etag, context }, valuesInParts(bytes, boundary));

  const body = lossyText(bytes);
  if (op === "get") return entryInList(body, etag);
  if (op !== "add") return new Entry({ etag, context });

  // Without its line end, the sum may lack digits too.
  if (!/^-?\d+\n$/.test(body)) throw new Error("the body is not an integer");
  return new Entry({ etag, context, value: body });
}

/** A program's mock of `fetch` may respond with the JSON form of the versions, whatever the request accepts. */
function entryInList(body: string, etag: string | undefined): Entry {
  const answer = parseAnswer<Answer>(body);
  if (answer.context === undefined) throw new Error("it is not a list of versions");
  return new Entry({ ...answer, etag });
}

// The calls on a key, and their options. Each becomes a line: the form that it has in a batch.

import { toBase64 } from "./bytes.js";
import { stringify } from "./json.js";
import { checkNames, wellFormed } from "./text.js";
import { Value, type Version } from "./value.js";

/** How many replicas must answer. */
export type Level = number | "one" | "quorum" | "all" | "local-quorum" | "strong";
/** Seconds, a duration such as `"15m"`, or `"none"`. */
export type Ttl = number | string;

export interface GetOptions {
  r?: Level;
  /** The result is not older than this version. */
  after?: Version;
}

/** A call can have one of these. */
export interface Conditions {
  /** The key still has this version, or still has no value. */
  ifUnchanged?: Version;
  ifExists?: boolean;
  ifAbsent?: boolean;
  /** In a linearizable bucket, the values that fields must have: `{ "/status": "held" }`. */
  ifFields?: Record<string, unknown>;
}

export interface WriteOptions extends Conditions {
  w?: Level | "each-quorum";
  /** The write replaces this version. A write that it has not seen stays as a sibling. */
  after?: Version;
}

export interface PutOptions extends WriteOptions {
  ttl?: Ttl;
}

export interface PatchOptions extends PutOptions {
  /** The `ttl` applies only if the call creates the key. */
  keepTtl?: boolean;
}

export interface AddOptions extends PatchOptions {
  /** A JSON Pointer such as `/views`. The default is the whole value. */
  field?: string;
  /** Bounds of the sum, in a linearizable bucket. */
  min?: number | bigint;
  max?: number | bigint;
}

/** A step of a JSON Patch (RFC 6902). */
export interface PatchStep {
  op: string;
  path: string;
  [member: string]: unknown;
}

/** A call in a batch or a transaction. `check` is only for transactions. */
export type Call = { bucket: string; key: string } & (
  | ({ op: "get" } & GetOptions)
  | ({ op: "put"; value: unknown } & PutOptions)
  | ({ op: "delete" } & WriteOptions)
  | ({ op: "patch"; value: object } & PatchOptions)
  | ({ op: "jsonPatch"; value: readonly PatchStep[] } & PatchOptions)
  | ({ op: "add"; value: number | bigint } & AddOptions)
  | ({ op: "check" } & Conditions)
);

/** The API has no line for a renewal, so it is only a call of its own. */
export type SingleCall = Call | ({ op: "renew"; bucket: string; key: string } & PutOptions);

/** A line of `POST /v1/batch`, except that a put has its value in `stored`. */
export interface Line {
  op: string;
  bucket: string;
  key: string;
  r?: string | number;
  w?: string | number;
  context?: string;
  ttl?: Ttl;
  keep_ttl?: boolean;
  if_match?: string;
  if_none_match?: string;
  if_fields?: Record<string, unknown>;
  stored?: Value;
  /** With null, the value does not get the bucket's TTL. */
  expires?: string | null;
  value?: object;
  json_patch?: readonly PatchStep[];
  add?: number | bigint;
  field?: string;
  min?: number | bigint;
  max?: number | bigint;
}

const CHECK = ["ifUnchanged", "ifExists", "ifAbsent", "ifFields"];
const WRITE = [...CHECK, "w", "after"];
const PATCH = [...WRITE, "value", "ttl", "keepTtl"];
const OPTIONS = new Map([
  ["get", ["r", "after"]],
  ["put", [...WRITE, "value", "ttl"]],
  ["delete", WRITE],
  ["renew", [...WRITE, "ttl"]],
  ["patch", PATCH],
  ["jsonPatch", PATCH],
  ["add", [...PATCH, "field", "min", "max"]],
  ["check", CHECK],
]);

export function lineOf(call: SingleCall): Line {
  const { op, bucket, key, ...rest } = call;
  const allowed = OPTIONS.get(op);
  if (!allowed) throw new TypeError(`unknown op ${op}`);
  checkNames(rest, allowed);
  // In a path, an empty key would name the whole bucket.
  if (wellFormed(key, "the key") === "") throw new TypeError("the key is empty");
  const options: GetOptions & AddOptions = rest;
  const { r, w, ttl, keepTtl, after } = options;
  const context = after?.context;
  if (after !== undefined && !context) throw new TypeError("after must be the result of a read or a write");
  const common = { op, bucket: wellFormed(bucket, "the bucket"), key, r, w, ttl, keep_ttl: keepTtl, context };
  return { ...common, ...conditionOf(op, options), ...operandOf(call) };
}

function operandOf(call: SingleCall): Partial<Line> {
  switch (call.op) {
    case "put": {
      const stored = call.value instanceof Value ? call.value : new Value(call.value);
      return { stored, expires: call.ttl === undefined ? stored.expires : undefined };
    }
    case "patch":
      // Any other JSON would replace the whole document.
      if (!stringify(call.value).startsWith("{")) throw new TypeError("a merge patch must be an object");
      return { value: call.value };
    case "jsonPatch":
      if (!Array.isArray(call.value)) throw new TypeError("a JSON Patch must be an array of steps");
      return { op: "patch", json_patch: call.value };
    case "add": {
      const [min, max] = [call.min, call.max].map((bound) => (bound === undefined ? undefined : integer(bound)));
      return { add: integer(call.value), field: call.field, min, max };
    }
    default:
      return {};
  }
}

function conditionOf(op: string, options: Conditions): Partial<Line> {
  const { ifUnchanged: seen, ifExists, ifAbsent, ifFields } = options;
  // An unset variable must not make the write unconditional.
  if ("ifUnchanged" in options && !seen?.etag && !seen?.context) {
    throw new TypeError("ifUnchanged must be the result of a read or a write");
  }
  const wanted = Object.values(ifFields ?? {});
  if ("ifFields" in options && (wanted.length === 0 || wanted.includes(undefined))) {
    throw new TypeError("ifFields must map at least one JSON Pointer to a value");
  }
  if ([seen, ifExists, ifAbsent, ifFields].filter(Boolean).length > 1) {
    throw new TypeError("ifUnchanged, ifExists, ifAbsent and ifFields are mutually exclusive");
  }
  if (ifExists) return { if_match: "*" };
  if (seen?.etag) return { if_match: seen.etag };
  if (!seen && !ifAbsent) return { if_fields: ifFields };
  // A node refuses `if_none_match` on a write that has no effect under it.
  return op === "delete" || op === "renew" ? { if_match: "absent" } : { if_none_match: "*" };
}

function integer(value: number | bigint): number | bigint {
  if (typeof value === "bigint" || Number.isSafeInteger(value)) return value;
  throw new TypeError(`${value} is not a safe integer or a bigint`);
}

/** The line as JSON. */
export function textOf({ stored, ...line }: Line): string {
  if (!stored) return stringify(line);
  const { bytes, contentType, contentEncoding, meta } = stored;
  return stringify({
    ...line,
    base64: toBase64(bytes),
    content_type: contentType,
    content_encoding: contentEncoding,
    meta,
  });
}

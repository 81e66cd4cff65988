// Values and versions, and how they are read from a node's JSON.

import { fromBase64 } from "./bytes.js";
import { Conflict, type Problem } from "./errors.js";
import { parse, parseAnswer, parts, stringify } from "./json.js";
import { fromUtf8, toUtf8 } from "./text.js";

export interface ValueAttributes {
  contentType?: string;
  /** The client neither compresses nor decompresses. */
  contentEncoding?: string;
  meta?: Record<string, string>;
  /** When the value expires (RFC 3339). A `Date` would lose the microseconds. */
  expires?: string;
}

/** Stored bytes, and what is stored with them. */
export class Value implements ValueAttributes {
  readonly bytes: Uint8Array;
  readonly contentType: string;
  readonly contentEncoding: string | undefined;
  readonly meta: Record<string, string>;
  readonly expires: string | undefined;

  /** Takes bytes and strings as they are, and anything else as JSON. */
  constructor(data: unknown, attributes: ValueAttributes = {}) {
    const [bytes, contentType] = encode(data);
    this.bytes = bytes;
    this.contentType = attributes.contentType ?? contentType;
    this.contentEncoding = attributes.contentEncoding;
    this.meta = { ...attributes.meta };
    this.expires = attributes.expires;
  }

  /** Takes anything as JSON, also a string. */
  static json(data: unknown, attributes: ValueAttributes = {}): Value {
    return new Value(stringify(data), { contentType: "application/json", ...attributes });
  }

  text(): string {
    return fromUtf8(this.bytes);
  }

  /** Integers beyond `Number.MAX_SAFE_INTEGER` become `bigint`. The type `T` is not checked. */
  json<T = unknown>(): T {
    return parse(this.text()) as T;
  }
}

/** Bytes are copied, so that a retry sends the same ones even if the caller reuses its buffer. */
function encode(data: unknown): [Uint8Array, string] {
  if (data instanceof Value) return [data.bytes, data.contentType];
  if (typeof data === "string") return [toUtf8(data), "text/plain; charset=utf-8"];
  const view = data instanceof ArrayBuffer ? new Uint8Array(data) : data;
  if (!ArrayBuffer.isView(view)) return [toUtf8(stringify(data)), "application/json"];
  return [new Uint8Array(view.buffer, view.byteOffset, view.byteLength).slice(), "application/octet-stream"];
}

/** What a client has seen of a key. Pass it as `after` or `ifUnchanged` to a later call on that key. */
export interface Version {
  /** Undefined if the key has no value. */
  readonly etag: string | undefined;
  readonly context: string | undefined;
}

/**
 * The values of a key: none, one, or several siblings after concurrent writes.
 *
 * A missing key has an entry too, and like any object, it is truthy. Test `exists` or `value`, never the entry itself.
 */
export class Entry implements Version {
  readonly etag: string | undefined;
  readonly context: string | undefined;
  readonly values: Value[];

  constructor(answer: Answer, values: Value[] = valuesIn(answer)) {
    this.etag = answer.etag && answer.etag !== "absent" ? answer.etag : undefined;
    this.context = answer.context ?? undefined;
    this.values = values;
  }

  /** Whether a read found at least one value. Unlike `value`, it does not throw if there are siblings. */
  get exists(): boolean {
    return this.values.length > 0;
  }

  /** The only value, or undefined if there is none. Throws `Conflict` if there are siblings. */
  get value(): Value | undefined {
    if (this.values.length > 1) throw new Conflict(`the key has ${this.values.length} siblings; merge its values`);
    return this.values[0];
  }
}

/** An entry of a listing. */
export class Item extends Entry {
  readonly key: string;

  constructor(answer: Answer) {
    super(answer);
    this.key = answer.key ?? "";
  }
}

/** The text of a header, which need not be UTF-8. */
type HeaderText = string | { base64: string };

/** The result of `parseAnswer` for a read, a line of a batch or listing, or an event. */
export interface Answer {
  status?: number;
  error?: Problem;
  final?: boolean;
  key?: string;
  etag?: string | null;
  context?: string | null;
  siblings?: string;
  value?: string;
  text?: string;
  base64?: string;
  content_type?: HeaderText;
  content_encoding?: HeaderText;
  meta?: Record<string, HeaderText>;
  metadata?: Record<string, HeaderText>;
  expires?: string | null;
}

function valuesIn(answer: Answer): Value[] {
  if (answer.siblings) return parts(answer.siblings).flatMap((sibling) => valuesIn(parseAnswer(sibling)));
  const data = answer.base64 === undefined ? (answer.value ?? answer.text) : fromBase64(answer.base64);
  if (data === undefined) return [];
  const meta = Object.entries(answer.meta ?? answer.metadata ?? {}).map(([name, text]) => [name, headerText(text)]);
  const value = new Value(data, {
    contentType: answer.content_type && headerText(answer.content_type),
    contentEncoding: answer.content_encoding && headerText(answer.content_encoding),
    meta: Object.fromEntries(meta),
    expires: answer.expires ?? undefined,
  });
  return [value];
}

function headerText(text: HeaderText): string {
  return typeof text === "string" ? text : new TextDecoder().decode(fromBase64(text.base64));
}

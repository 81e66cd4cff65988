// Listings and queries, a page at a time.

import { Attempts, type Interruptible } from "./attempts.js";
import type { Level } from "./calls.js";
import type { Connection } from "./connection.js";
import { Failure } from "./errors.js";
import { parseAnswer, stringify } from "./json.js";
import type { Nodes } from "./nodes.js";
import { bucketSegment, checkNames, type Parameter, query } from "./text.js";
import { type Answer, Item } from "./value.js";

/** A query compares a value only with fields of its type. */
export type FieldValue = string | number | bigint | boolean | null;

export interface ListOptions extends Interruptible {
  /** The prefix of the keys. In a query, that of the field after those in `eq`. */
  prefix?: string;
  /** The listing begins after this key. */
  after?: string;
  /** The listing ends before this key. */
  end?: string;
  reverse?: boolean;
  limit?: number;
  r?: Level;
  /** Asks for the listing's `watchId`. */
  watch?: boolean;
  /** Makes the listing a query of this index. */
  index?: string;
  group?: string;
  /** The value of the index's first field, or those of its first fields. */
  eq?: FieldValue | readonly FieldValue[];
  gt?: FieldValue;
  gte?: FieldValue;
  lt?: FieldValue;
  lte?: FieldValue;
}

export interface KeyInfo {
  key: string;
  etag: string;
  /** The number of values. */
  siblings: number;
  bytes: number;
  /** The time of the latest write (RFC 3339). */
  modified: string;
}

/** What a listing has for each key. */
interface Form<T> {
  pageSize: number;
  hasValues: boolean;
  read(line: string): T;
}

interface Page<T> {
  found: T[];
  /** The cursor of the next page. */
  next: string | undefined;
  headers: Headers;
}

export const KEYS: Form<KeyInfo> = { pageSize: 1000, hasValues: false, read: (line) => JSON.parse(line) };
export const ITEMS: Form<Item> = { pageSize: 100, hasValues: true, read: (line) => new Item(parseAnswer(line)) };

const PLAIN = ["prefix", "end", "reverse", "r", "watch", "index", "group"] as const;
const COMPARED = ["eq", "gt", "gte", "lt", "lte"] as const;

/** The keys of a listing or query. Its properties are set once the iteration has begun. */
export class Listing<T> implements AsyncIterable<T> {
  /** With the option `watch`: a watch after this id reports every write that the listing may lack. */
  watchId: string | undefined;
  /** The number of keys that a query may miss, because they exceed a limit of its index. */
  skipped = 0;
  readonly #nodes: Nodes;
  readonly #path: string;
  readonly #options: ListOptions;
  readonly #form: Form<T>;

  constructor(nodes: Nodes, bucket: string, options: ListOptions, form: Form<T>) {
    checkNames(options, [...PLAIN, ...COMPARED, "after", "limit", "signal"]);
    this.#nodes = nodes;
    this.#path = `/v1/kv/${bucketSegment(bucket)}`;
    this.#options = { ...options };
    this.#form = form;
  }

  async *[Symbol.asyncIterator](): AsyncGenerator<T, void, undefined> {
    const { after, limit, signal } = this.#options;
    const { pageSize, hasValues } = this.#form;
    const parameters: Parameter[] = [...parametersOf(this.#options), ["values", hasValues]];
    // Values always come as lines. With this header, they would be a dump, which reads from a majority.
    const headers = hasValues ? {} : { accept: "application/x-ndjson" };
    const kind = `list ${this.#path}`;

    let position: Parameter = ["after", after];
    let left = limit ?? Number.POSITIVE_INFINITY;
    do {
      const target: string = this.#path + query([...parameters, position, ["limit", Math.min(left, pageSize)]]);
      const attempts = new Attempts(this.#nodes, "read", { signal });
      const page = await attempts.run({ method: "GET", target, headers, kind }, (connection) => this.#page(connection));
      this.watchId = page.headers.get("rondo-watch-id") ?? this.watchId;
      this.skipped ||= Number(page.headers.get("rondo-skipped"));

      yield* page.found;
      left = page.next ? left - page.found.length : 0;
      position = ["cursor", page.next];
    } while (left > 0);
  }

  async #page(connection: Connection): Promise<Page<T>> {
    const lines: string[] = [];
    for await (const line of connection.lines()) lines.push(line);
    const last = parseAnswer<Answer & { end?: true; next?: string }>(lines.pop() ?? "");
    if (!last.end) throw last.error ? Failure.refused(last.error) : Failure.lost("the listing was cut off");
    return { found: lines.map(this.#form.read), next: last.next, headers: connection.headers };
  }
}

function parametersOf(options: ListOptions): Parameter[] {
  // An unset variable must not widen a query to all keys.
  if ("eq" in options && options.eq === undefined) throw new TypeError("eq is undefined; use null to match JSON null");
  const given = COMPARED.filter((name) => options[name] !== undefined);
  const compared = given.flatMap((name) => [options[name]].flat().map((value): Parameter => [name, stringify(value)]));
  return [...PLAIN.map((name): Parameter => [name, options[name]]), ...compared, ["typed", compared.length > 0]];
}

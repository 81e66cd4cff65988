// The calls of the client.

import { type Idempotency, type Interruptible, REQUEST_OPTIONS } from "./attempts.js";
import { batch, effectOf, transaction } from "./batch.js";
import type {
  AddOptions,
  Call,
  GetOptions,
  Line,
  PatchOptions,
  PatchStep,
  PutOptions,
  SingleCall,
  Ttl,
  WriteOptions,
} from "./calls.js";
import { lineOf } from "./calls.js";
import { ConditionFailed, Unavailable } from "./errors.js";
import { ITEMS, KEYS, type KeyInfo, Listing, type ListOptions } from "./listing.js";
import { Nodes, type Settings } from "./nodes.js";
import { single } from "./single.js";
import { checkNames } from "./text.js";
import { backoffMs, pause } from "./time.js";
import { Entry, type Item, Value, type Version } from "./value.js";
import { type WatchEvent, type WatchOptions, watch } from "./watch.js";

const JSON_TYPE = /^[^;]*[/+]json\s*(;|$)/i;

/** The options of a write that is not part of a batch. */
type Alone<T> = T & Interruptible & Idempotency;
type UpdateOptions = Pick<GetOptions & WriteOptions, "r" | "w"> & Interruptible;

/** A client for one cluster. It retries safely by itself, so do not put a loop around a write: each call is a new one. */
export class Client {
  readonly #nodes: Nodes;

  /** `endpoints` are the URLs of nodes or proxies, as an array or separated by commas. */
  constructor(endpoints: string | readonly string[], settings: Settings = {}) {
    this.#nodes = new Nodes(endpoints, settings);
  }

  /**
   * Reads a key. A missing key and siblings are not errors, so the result is always an `Entry`, and always truthy.
   * Test its `exists` or `value`:
   *
   * ```js
   * const session = await db.get("sessions", id);
   * if (!session.exists) throw new Error("not logged in");
   * ```
   */
  async get(bucket: string, key: string, options: GetOptions & Interruptible = {}): Promise<Entry> {
    return this.#single({ op: "get", bucket, key }, options);
  }

  /** Stores a `Value`, bytes or a string as they are, and anything else as JSON. */
  async put(bucket: string, key: string, value: unknown, options: Alone<PutOptions> = {}): Promise<Version> {
    return this.#single({ op: "put", bucket, key, value }, options);
  }

  async delete(bucket: string, key: string, options: Alone<WriteOptions> = {}): Promise<Version> {
    return this.#single({ op: "delete", bucket, key }, options);
  }

  /** Applies a JSON Merge Patch, to a document or in a linearizable bucket. */
  async patch(bucket: string, key: string, changes: object, options: Alone<PatchOptions> = {}): Promise<Version> {
    return this.#single({ op: "patch", bucket, key, value: changes }, options);
  }

  /** Applies a JSON Patch, in a linearizable bucket. */
  async jsonPatch(
    bucket: string,
    key: string,
    steps: readonly PatchStep[],
    options: Alone<PatchOptions> = {},
  ): Promise<Version> {
    return this.#single({ op: "jsonPatch", bucket, key, value: steps }, options);
  }

  /** Adds to an integer, in a document or in a linearizable bucket. The sum is a `bigint` only if it must be. */
  async add(
    bucket: string,
    key: string,
    amount: number | bigint,
    options: Alone<AddOptions> = {},
  ): Promise<number | bigint> {
    const entry = await this.#single({ op: "add", bucket, key, value: amount }, options);
    return entry.value?.json() as number | bigint;
  }

  /** Gives a value a new TTL. A key without a value is an error with the status 404. */
  async renew(bucket: string, key: string, ttl: Ttl, options: Alone<WriteOptions> = {}): Promise<Version> {
    return this.#single({ op: "renew", bucket, key, ttl }, options);
  }

  /**
   * Reads a key and stores what `change` returns, unless the key has changed meanwhile. In that case it begins again,
   * so `change` should have no other effect. Type, metadata and expiry stay, unless it returns a `Value`.
   */
  async update(
    bucket: string,
    key: string,
    change: (entry: Entry) => unknown,
    options: UpdateOptions = {},
  ): Promise<Entry> {
    checkNames(options, ["r", "w", "signal"]);
    const { r, w, signal } = options;
    const deadline = performance.now() + this.#nodes.timeoutMs;
    for (let failures = 0; performance.now() < deadline; failures++) {
      const old = await this.get(bucket, key, { r, signal });
      const line = replacement(bucket, key, old, await change(old));
      try {
        const { etag, context } = await single(this.#nodes, { ...line, w }, "definite-write", { signal });
        return new Entry({ etag, context }, line.stored && [line.stored]);
      } catch (error) {
        // If an earlier attempt was carried out, the change would be made twice.
        if (!(error instanceof ConditionFailed) || error.maybeApplied) throw error;
      }
      await pause(backoffMs(failures), signal);
    }
    throw new Unavailable("a concurrent write changed the key before each attempt to update it");
  }

  /** Lists keys in byte order, or those that an index finds. */
  keys(bucket: string, options: ListOptions = {}): Listing<KeyInfo> {
    return new Listing(this.#nodes, bucket, options, KEYS);
  }

  /** Like `keys`, with the values. */
  items(bucket: string, options: ListOptions = {}): Listing<Item> {
    return new Listing(this.#nodes, bucket, options, ITEMS);
  }

  /** Reports the writes of a bucket, until the loop is left or the signal aborts. */
  watch(bucket: string, options: WatchOptions = {}): AsyncGenerator<WatchEvent, void> {
    return watch(this.#nodes, bucket, options);
  }

  /** Makes many independent calls in few requests. Those on one key keep their order. Throws `BatchFailed` if any fails. */
  async batch(calls: readonly Call[], options: Interruptible & Idempotency = {}): Promise<Entry[]> {
    checkNames(options, REQUEST_OPTIONS);
    return batch(this.#nodes, calls.map(lineOf), options);
  }

  /** Makes all calls or none, on up to 100 keys of linearizable buckets. */
  async transaction(calls: readonly Call[], options: Interruptible & Idempotency = {}): Promise<Entry[]> {
    checkNames(options, REQUEST_OPTIONS);
    return transaction(this.#nodes, calls.map(lineOf), options);
  }

  #single(call: SingleCall, options: Interruptible & Idempotency): Promise<Entry> {
    const { signal, idempotencyKey, idempotencyAgeMs, ...ofCall } = options;
    const line = lineOf({ ...ofCall, ...call });
    return single(this.#nodes, line, effectOf([line]), { ...options });
  }
}

/** The write of an update. */
function replacement(bucket: string, key: string, old: Entry, changed: unknown): Line {
  const last = old.values.at(-1);
  const put = (value: unknown): Line => lineOf({ op: "put", bucket, key, value, ifUnchanged: old });
  if (!last || changed instanceof Value) return put(changed);
  const isBytes = changed instanceof ArrayBuffer || ArrayBuffer.isView(changed);
  // Only bytes can still be compressed.
  const attributes = { ...last, contentEncoding: isBytes ? last.contentEncoding : undefined };
  const isJsonString = typeof changed === "string" && JSON_TYPE.test(last.contentType);
  const value = isJsonString ? Value.json(changed, attributes) : new Value(changed, attributes);
  return { ...put(value), expires: last.expires ?? null };
}

// Watches. After a break, they resume at any node.

import { Attempts, type Interruptible } from "./attempts.js";
import type { Connection } from "./connection.js";
import { Failure } from "./errors.js";
import { parseAnswer } from "./json.js";
import type { Nodes } from "./nodes.js";
import { bucketSegment, checkNames, query } from "./text.js";
import { duration } from "./time.js";
import { type Answer, Entry, type Value, type Version } from "./value.js";

export interface WatchOptions extends Interruptible {
  prefix?: string;
  /** The `id` of an event, or the `watchId` of a listing. The default is now. */
  after?: string;
  values?: boolean;
  /** Adds an event for each value that expires. */
  expiry?: boolean;
  /** Ends the watch with the event `end` once it has caught up. */
  once?: boolean;
  /** The silence after which the watch leaves a node. The default is 35,000; nodes send a heartbeat every 15 s. */
  silenceMs?: number;
}

/** An event can come twice. */
export interface WatchEvent extends Version {
  /** The first event is `watching`: no later write is missed. After a `gap`, earlier writes may be missing. */
  kind: "watching" | "put" | "delete" | "conflict" | "expire" | "gap" | "end";
  /** Only a change has one. */
  key: string | undefined;
  /** Pass it as `after` to resume after this event. */
  id: string | undefined;
  /** Undefined unless the watch asks for values and the node could read them. */
  values: Value[] | undefined;
}

export async function* watch(nodes: Nodes, bucket: string, options: WatchOptions): AsyncGenerator<WatchEvent, void> {
  checkNames(options, ["prefix", "after", "values", "expiry", "once", "silenceMs", "signal"]);
  const { prefix, values, expiry, once, signal } = options;
  const silenceMs = duration(options.silenceMs ?? 35_000, "silenceMs");
  const target = `/v1/watch/${bucketSegment(bucket)}${query(Object.entries({ prefix, values, expiry, once }))}`;
  const attempts = new Attempts(nodes, "read", { signal });
  let id = options.after;
  let hasBegun = false;
  for (;;) {
    let connection: Connection | undefined;
    try {
      connection = await attempts.open({ method: "GET", target, headers: { "last-event-id": id, prefer: "exact" } });
      for await (const block of blocks(connection)) {
        const before = id;
        id = block.get("resume") ?? block.get("id") ?? id;
        // Only a node that has begun may be silent for long.
        connection.silenceMs = silenceMs;
        if (!hasBegun) yield eventOf("watching", id, {}, false);
        hasBegun = true;
        const kind = block.get("event") as WatchEvent["kind"] | undefined;
        if (kind) yield eventOf(kind, id, parseAnswer(block.get("data") ?? "{}"), values === true);
        if (kind === "end") return;
        // An endless watch outlasts any outage. One that ends fails like other calls if it makes no progress.
        if (!once) attempts.extend(Number.POSITIVE_INFINITY);
        else if (id !== before) attempts.extend(silenceMs + nodes.timeoutMs);
      }
      throw Failure.lost("the node closed the stream");
    } catch (error) {
      await attempts.retryAfter(error);
    } finally {
      connection?.close();
    }
  }
}

/** Yields the fields of each complete server-sent event or comment. */
async function* blocks(connection: Connection): AsyncGenerator<Map<string, string>> {
  let fields = new Map<string, string>();
  for await (const line of connection.lines()) {
    const colon = line.indexOf(": ");
    if (colon > 0) fields.set(line.slice(0, colon), line.slice(colon + 2));
    if (line !== "") continue;
    yield fields;
    fields = new Map();
  }
}

function eventOf(kind: WatchEvent["kind"], id: string | undefined, answer: Answer, hasValues: boolean): WatchEvent {
  const { etag, context, values } = new Entry(answer);
  const areKnown = hasValues && answer.key !== undefined && !answer.error;
  return { kind, key: answer.key, id, etag, context, values: areKnown ? values : undefined };
}

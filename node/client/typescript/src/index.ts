// The Rondo client for Node and browsers (docs/clients/typescript.md).

export type { Idempotency, Interruptible } from "./attempts.js";
export { BatchFailed } from "./batch.js";
export type {
  AddOptions,
  Call,
  Conditions,
  GetOptions,
  PatchOptions,
  PatchStep,
  PutOptions,
  WriteOptions,
} from "./calls.js";
export { Client } from "./client.js";
export { Aborted, ConditionFailed, Conflict, type Problem, RondoError, Unavailable } from "./errors.js";
export type { FieldValue, KeyInfo, Listing, ListOptions } from "./listing.js";
export type { Settings } from "./nodes.js";
export { Entry, Item, Value, type ValueAttributes, type Version } from "./value.js";
export type { WatchEvent, WatchOptions } from "./watch.js";

// Reads and writes the versions of a key. What is not edited is written back byte for byte, with its headers.

import { ask, keyPath } from "./api.js";
import { secondsUntil } from "./format.js";
import { parse, print } from "./json.js";

/** The number of keys whose last version is remembered, and the longest text that is. */
const REMEMBERED_MAX = 50;
const REMEMBERED_CHARS_MAX = 256 * 1024;

const ATTEMPTS_MAX = 5;

/** The last version that this tab has seen alone, by the path of its key. */
const lastAlone = new Map();

/**
 * Returns the `context` and the `versions` of a key, the oldest one first. Each has the fields of the API, its
 * `content` as bytes, and its `text` if it is one.
 */
export async function readVersions(bucket, key) {
  for (let attempt = 1; ; attempt++) {
    try {
      return await readOnce(keyPath("kv", bucket, key));
    } catch (error) {
      // A client has replaced a version since it was listed.
      if (error.status !== 404) throw error;
      if (attempt === ATTEMPTS_MAX) throw new Error("This key is changing faster than the console can read it.");
    }
  }
}

async function readOnce(path) {
  const response = await ask(`${path}?siblings=json`).catch((error) => {
    if (error.status !== 404) throw error;
    return { headers: error.headers, text: () => '{"siblings":[]}' };
  });
  // For a document, only the context in the header says which values were seen.
  const [context, list] = [response.headers.get("Rondo-Context"), await response.text()];
  const siblings = JSON.parse(list).siblings.map((sibling, at) => {
    if (!isFalselyEncoded(sibling)) return sibling;
    const { value, ...rest } = sibling;
    return { ...rest, text: print(parse(list).get('"siblings"')[at].get('"value"')) };
  });
  const conflicts = response.headers.has("Rondo-Conflicts") && (await conflictsOf(path));
  const versions = await Promise.all(siblings.map((sibling) => withContent(path, sibling)));
  versions.sort((one, other) => one.modified.localeCompare(other.modified));
  if (versions.length === 1) remember(path, versions[0]);
  return { context, versions, conflicts };
}

/** JSON that claims to be compressed. A browser would fail to decompress it, so it is taken from the list. */
const isFalselyEncoded = (version) => "value" in version && (version.content_encoding ?? "identity") !== "identity";

/** The values that a document keeps but does not show, as JSON text. */
async function conflictsOf(path) {
  const conflicts = parse(await (await ask(`${path}?conflicts=true`)).text())?.get('"conflicts"');
  return conflicts?.size > 0 && print(conflicts);
}

/** The list has lost large numbers and white space of a JSON value, and the bytes of metadata that are not UTF-8. */
async function withContent(path, version) {
  const method = "value" in version ? "GET" : "HEAD";
  const isWhole = !("value" in version || "metadata" in version);
  const response = isWhole ? undefined : await ask(`${path}?sibling=${encodeURIComponent(version.etag)}`, { method });
  const metaHeaders = [...(response?.headers ?? [])].filter(([name]) => name.startsWith("rondo-meta-"));
  const content = await contentOf(version, response);
  const text = "base64" in version ? undefined : new TextDecoder("utf-8", { ignoreBOM: true }).decode(content);
  return { ...version, metaHeaders, content, text };
}

/** Prefers what the list has, because a browser decompresses the response. */
async function contentOf(version, response) {
  if ("value" in version) return new Uint8Array(await response.arrayBuffer());
  if ("text" in version) return new TextEncoder().encode(version.text);
  return Uint8Array.from(atob(version.base64), (c) => c.charCodeAt(0));
}

/** Returns what each replica holds of a key. JSON values are in `text`, with their numbers as they were written. */
export async function readReplicas(bucket, key) {
  const text = await (await ask(keyPath("replicas", bucket, key))).text();
  const [answer, exact] = [JSON.parse(text), parse(text)?.get('"replicas"')];
  answer.replicas.forEach(({ copy }, replica) =>
    copy?.versions?.forEach((version, at) => {
      if ("value" in version) version.text = print(exact?.[replica].get('"copy"').get('"versions"')[at].get('"value"'));
    }),
  );
  return answer;
}

function remember(path, { etag, text }) {
  lastAlone.delete(path);
  if (text?.length <= REMEMBERED_CHARS_MAX) lastAlone.set(path, { etag, text });
  if (lastAlone.size > REMEMBERED_MAX) lastAlone.delete(lastAlone.keys().next().value);
}

/**
 * The `text` of a version before the siblings, and the `source` of that knowledge: this tab has seen it, or a replica
 * that is behind still has it. It need not be their ancestor. Nodes keep no history of the writes between.
 */
export function earlierVersion(bucket, key, versions, replicas) {
  const isReplaced = (old) => versions.every(({ etag }) => etag !== old.etag);
  const seen = lastAlone.get(keyPath("kv", bucket, key));
  if (seen && isReplaced(seen)) return { text: seen.text, source: "was loaded in this tab before the conflict" };
  for (const { node, copy } of replicas) {
    const [old, ...others] = copy?.versions ?? [];
    const isEarlier = old && !others.length && isReplaced(old) && old.modified <= versions[0].modified;
    if (isEarlier && old.text !== undefined) return { text: old.text, source: `is still stored on ${node}` };
  }
}

/** The headers that store a version again as it is. */
export function headersOf({ content_type: type, content_encoding: encoding, metaHeaders = [], expires }) {
  const seconds = expires && Math.round(secondsUntil(expires));
  if (expires && seconds < 1) throw new Error("This value has expired. Edit it and set a new TTL.");
  return {
    "Content-Type": type,
    ...(encoding && { "Content-Encoding": encoding }),
    ...(expires && { "Rondo-Ttl": String(seconds) }),
    ...Object.fromEntries(metaHeaders),
  };
}

/** Replaces the versions that the context covers. Without one, it creates the key, and fails if that exists. */
export function write(bucket, key, body, headers, context) {
  const condition = context ? { "Rondo-Context": context } : { "If-None-Match": "*" };
  return ask(keyPath("kv", bucket, key), { method: "PUT", headers: { ...headers, ...condition }, body });
}

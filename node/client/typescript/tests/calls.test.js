// Each call against healthy nodes.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { test } from "node:test";
import { BatchFailed, Client, ConditionFailed, Conflict, Value } from "rondo-client";
import { bucket, collect, db, faulty } from "./support.js";

const exact = await bucket("exact", { mode: "linearizable" });
const documents = await bucket("documents", { conflict: "merge" });
const read = async (name, key) => (await db.get(name, key)).value?.json();

// The key `..` is sent as the line of a batch, and any other as a plain request.
for (const key of ["plain", ".."]) {
  test(`values come back as they were stored, under the key ${key}`, async () => {
    const values = [
      new Value({ a: [1, "\ud800", '"}],'] }),
      new Value("\ufeffgrün\n"),
      new Value(""),
      new Value(Buffer.from("--\xff\0\n", "latin1").subarray(2)),
      new Value(new Uint8Array([1, 2]), { contentType: "text/html", contentEncoding: "gzip", meta: { value: "a b" } }),
      Value.json("text", { meta: { first_name: "Zoë" }, expires: "2031-01-31T12:00:00.000001Z" }),
    ];
    for (const value of values) {
      const written = await db.put("values", key, value, { w: "all" });
      const entry = await db.get("values", key, { r: 1, after: written });
      assert.deepEqual([entry.value, entry.etag], [value, written.etag]);
    }
    await db.delete("values", key);
    const { exists, value, etag, context } = await db.get("values", key);
    assert.deepEqual([exists, value, etag, typeof context], [false, undefined, undefined, "string"]);
  });

  test(`conditions hold, under the key ${key}`, async () => {
    const refused = (call) => assert.rejects(call, { name: "ConditionFailed", maybeApplied: false });
    const missing = await db.get(exact, key);
    await refused(db.put(exact, key, 0, { ifExists: true }));
    await db.delete(exact, key, { ifUnchanged: missing });
    const first = await db.put(exact, key, { status: "held" }, { ifUnchanged: missing });
    await refused(db.put(exact, key, 0, { ifAbsent: true }));
    await refused(db.delete(exact, key, { ifUnchanged: missing }));
    await refused(db.patch(exact, key, { n: 1 }, { ifFields: { "/status": "sold" } }));
    await db.patch(exact, key, { n: 1 }, { ifFields: { "/status": "held" } });
    await refused(db.put(exact, key, 0, { ifUnchanged: first }));
    await refused(db.add(exact, key, -2, { field: "/n", min: 0 }));
    await refused(db.jsonPatch(exact, key, [{ op: "test", path: "/n", value: 2 }]));
    await db.jsonPatch(exact, key, [{ op: "remove", path: "/status" }]);
    assert.equal(await db.add(exact, key, 2, { field: "/n", max: 3 }), 3);
    assert.deepEqual(await read(exact, key), { n: 3 });
  });

  test(`siblings are shown and resolved, under the key ${key}`, async () => {
    const after = await db.put("siblings", key, [0]);
    await db.put("siblings", key, [1], { after });
    await db.put("siblings", key, [2], { after });
    const entry = await db.get("siblings", key);
    assert.throws(() => entry.value, Conflict);
    assert.equal(entry.exists, true);
    await db.update("siblings", key, ({ values }) => values.flatMap((value) => value.json()).sort());
    assert.deepEqual(await read("siblings", key), [1, 2]);
  });
}

test("a get returns the same values as a batch, whose response is JSON", async () => {
  const json = (data, contentType = "application/json") => new Value(data, { contentType });
  const values = [
    json(' {\r\n  "a": "\\\\",\n  "b": 1.10\n}\n'),
    json("\t1 ", "Application/LD+JSON; charset=utf-8"),
    json("{broken\n"),
    json("\ufeff1\n"),
    json(Uint8Array.of(34, 255, 34, 10)),
    json("1\n", "text/json"),
    json(""),
    new Value("\r\n\r\n--\r\n", { meta: { z: " a: b ", a: "", m: "\u2028€" } }),
    new Value(randomBytes(200_000), { expires: "2031-01-31T12:00:00.5Z" }),
  ];

  const after = await db.get("forms", "k");
  for (const value of values) await db.put("forms", "k", value, { after, w: "all" });

  const entry = await db.get("forms", "k");
  const [batched] = await db.batch([{ op: "get", bucket: "forms", key: "k" }]);
  assert.equal(entry.values.length, values.length);
  assert.deepEqual([entry.values, entry.etag], [batched.values, batched.etag]);
  assert.ok(entry.values.every(({ bytes }) => bytes.buffer.byteLength === bytes.length));
});

test("a get asks for raw values, but accepts the JSON form from a mock", async () => {
  const list = { context: "c", siblings: [{ base64: "/wA=" }] };
  const { client, sent } = faulty(() => Response.json(list, { headers: { "rondo-context": "c" } }));
  assert.deepEqual((await client.get("b", "k")).value.bytes, Uint8Array.of(255, 0));
  assert.equal(sent[0].headers.get("accept"), "multipart/mixed");
});

test("integers beyond 2^53 are exact", async () => {
  const big = 2n ** 53n + 1n;
  const value = { big, list: [-(big ** 3n), 0.1234567890123456, 1e300, 2 ** 53 - 1], text: `"${big}` };
  await db.put(documents, "big", value);
  await db.update(documents, "big", (entry) => entry.value.json());
  const [batched] = await db.batch([{ op: "get", bucket: documents, key: "big" }]);
  const [listed] = await collect(db.items(documents, { prefix: "big" }), (item) => item.value.json());
  assert.deepEqual([await read(documents, "big"), batched.value.json(), listed], [value, value, value]);
  assert.equal(await db.add(exact, "big", big), big);
  assert.equal(await db.add(exact, "big", -2), 2 ** 53 - 1);
});

test("a large number can be written back, however another client has spelled it", () => {
  const texts = ["1e16", "[-1.5E+16]", '{"x":9007199254740993.0}', "[1e3,6e23]"];
  assert.deepEqual(
    texts.map((text) => new Value(new Value(text).json()).text()),
    ["10000000000000000", "[-15000000000000000]", '{"x":9007199254740993}', "[1000,6e+23]"],
  );
});

test("the largest value is parsed, even if it is all escapes", () => {
  const value = [2n ** 60n, "\n".repeat(2_000_000)];
  assert.deepEqual(new Value(value).json(), value);
});

test("what would not be exact is refused before it is sent", async () => {
  const { client, sent } = faulty(() => assert.fail());
  const calls = [
    () => client.get("b", "\ud800"),
    () => client.get("b", ""),
    () => client.get("b", undefined),
    () => client.get("..", "k"),
    () => client.renew("b", "..", 60),
    () => client.put("b", "k", "\udc00"),
    ...[2 ** 53, Number.NaN, undefined, new Map()].map((value) => () => client.put("b", "k", value)),
    ...[new Uint8Array(1), Buffer.of(1), new ArrayBuffer(1), new Error()].map((x) => () => client.put("b", "k", { x })),
    ...[2 ** 53, 0.5, "1"].map((amount) => () => client.add("b", "k", amount)),
    ...["ifAbsnt", "ifUnchanged", "ifFields", "idempotencyKey"].map(
      (name) => () => client.put("b", "k", 1, { [name]: undefined }),
    ),
    () => client.put("b", "k", 1, { ifExists: true, ifAbsent: true }),
    () => client.put("b", "k", 1, { after: "a context" }),
    () => client.put("b", "k", 1, { idempotencyAgeMs: 1 }),
    () => client.patch("b", "k", [1]),
    () => client.batch(["k", "\ud800"].map((key) => ({ op: "delete", bucket: "b", key }))),
    () => client.batch(Array(2).fill({ op: "delete", bucket: "b", key: "k" }), { idempotencyKey: "twice" }),
    () => collect(client.keys("b", { prefix: "\ud800" })),
    () => collect(client.keys("b", { index: "i", eq: undefined })),
    () => collect(client.watch("b", { prefix: "\ud800" })),
    () => new Client("localhost:7700"),
    () => new Client([]),
    () => new Client("http://127.0.0.1", { hedging: "false" }),
  ];
  for (const call of calls) await assert.rejects(async () => call(), TypeError, String(call));
  assert.equal(sent.length, 0);
});

test("concurrent updates all count, and keep metadata and expiry", async () => {
  await db.put(exact, "updated", new Value(0, { meta: { owner: "ann" } }));
  await db.renew(exact, "updated", "1h");
  const before = (await db.get(exact, "updated")).value;
  await Promise.all([1, 2, 3, 4].map((n) => db.update(exact, "updated", async (entry) => entry.value.json() + n)));
  const after = (await db.get(exact, "updated")).value;
  assert.ok(before.expires);
  assert.deepEqual([after.json(), after.meta, after.expires], [10, { owner: "ann" }, before.expires]);
});

test("an update keeps the type, and JSON stays JSON", async () => {
  const html = (data, contentEncoding) => new Value(data, { contentType: "text/html", contentEncoding });
  const json = (data) => Value.json(data, { contentType: "application/ld+json; charset=utf-8" });
  for (const [before, change, after] of [
    [html("<p>"), (value) => `${value.text()}!`, html("<p>!")],
    [Value.json("12"), (value) => `${value.json()}3`, Value.json("123")],
    [json({}), () => "done", json("done")],
    [html(Uint8Array.of(1), "gzip"), (value) => value.bytes, html(Uint8Array.of(1), "gzip")],
    [html(Uint8Array.of(1), "gzip"), () => "<p>", html("<p>")],
    [html("<p>"), () => new Value(1), new Value(1)],
  ]) {
    await db.put(exact, "typed", before);
    const updated = await db.update(exact, "typed", (entry) => change(entry.value));
    assert.deepEqual([updated.value, (await db.get(exact, "typed")).value], [after, after]);
  }
});

test("the requests of a batch pass a proxy that takes 1 MiB", async () => {
  const { client, sent } = faulty(() => new Response('{"status":204}\n'.repeat(1000)));
  const value = { text: "€".repeat(400) };
  await client.batch(Array.from({ length: 1000 }, (_, key) => ({ op: "patch", bucket: "b", key: `${key}`, value })));
  assert.deepEqual(
    sent.map(({ body }) => Buffer.byteLength(body) <= 1 << 20),
    [true, true],
  );
});

test("a batch keeps the order on a key, and reports each failure", async () => {
  const on = (op, more) => ({ op, bucket: exact, key: "batched", ...more });
  const entries = await db.batch([on("get"), on("put", { value: 1 }), on("add", { value: 2 }), on("get")]);
  assert.deepEqual(
    entries.map((entry) => entry.value?.json()),
    [undefined, undefined, 3, 3],
  );
  assert.equal(entries[0].etag, undefined);
  const error = await db.batch([on("put", { value: 0, ifAbsent: true }), on("add", { value: 1 })]).catch((it) => it);
  assert.ok(error instanceof BatchFailed && error.maybeApplied);
  assert.ok(error.results[0] instanceof ConditionFailed && !error.results[0].maybeApplied);
  assert.equal(error.results[1].value.json(), 4);
});

test("a transaction makes all calls or none", async () => {
  const on = (key, op, more) => ({ op, bucket: exact, key, ...more });
  await db.put(exact, "ann", 30);
  const transfer = [on("bob", "add", { value: 20 }), on("ann", "add", { value: -20, min: 0 })];
  await db.transaction([...transfer, on("frozen", "check", { ifAbsent: true })]);
  await assert.rejects(db.transaction(transfer), (it) => it instanceof ConditionFailed && it.problem.key === "ann");
  const entries = await db.transaction(["ann", "bob", "frozen"].map((key) => on(key, "get")));
  assert.deepEqual(
    entries.map((entry) => entry.value?.json()),
    [10, 20, undefined],
  );
});

test("a write with the caller's key is the same as that of another client", async () => {
  const { client } = faulty(async (pass) => {
    const response = await pass();
    await fetch(response.url, { method: "POST", headers: { "Idempotency-Key": "job-7" } });
    return response;
  });
  assert.equal(await client.add(exact, "job", 1, { idempotencyKey: "job-7" }), 1);
  assert.equal(await db.add(exact, "job", 1, { idempotencyKey: "job-7", idempotencyAgeMs: 100 }), 1);
  assert.equal(await read(exact, "job"), 1);
});

test("listings and queries go over several pages", async () => {
  const name = await bucket("listed", { indexes: { n: { fields: ["/even", "/n"] } } });
  const keys = Array.from({ length: 1010 }, (_, n) => `k+${String(n).padStart(4, "0")}`);
  await db.batch(keys.map((key, n) => ({ op: "put", bucket: name, key, value: { n, even: n % 2 === 0 } })));
  assert.deepEqual(await collect(db.keys(name, { prefix: "k+" })), keys);
  assert.deepEqual(await collect(db.items(name, { after: keys[4], limit: 150 })), keys.slice(5, 155));
  assert.deepEqual(await collect(db.keys(name, { reverse: true, end: keys[1007] })), [keys[1009], keys[1008]]);
  const hits = db.items(name, { index: "n", eq: true, gt: 2, lte: 6 });
  assert.deepEqual(await collect(hits, (item) => item.value.json().n), [4, 6]);
  assert.deepEqual(await collect(db.keys(name, { index: "n", eq: [true, "4"] })), []);
});

test("a watch goes on from a listing, and from an event", async () => {
  const listing = db.keys("watched", { watch: true });
  assert.deepEqual(await collect(listing), []);
  const key = "a\r\n\nid: 1\u2028";
  const written = await db.put("watched", key, new Value('{\n"n":1}', { contentType: "application/json" }));
  const events = db.watch("watched", { after: listing.watchId, values: true });
  assert.equal((await events.next()).value.kind, "watching");
  const put = (await events.next()).value;
  await events.return();
  assert.deepEqual([put.kind, put.key, put.etag, put.values[0].text()], ["put", key, written.etag, '{\n"n":1}']);
  await db.delete("watched", key);
  const kinds = await collect(db.watch("watched", { after: put.id, once: true }), (event) => event.kind);
  assert.deepEqual(kinds.slice(-2), ["delete", "end"]);
});

// What is particular to this client. The scenarios that all clients share are in tests/tests/client/table.

import assert from "node:assert/strict";
import { getEventListeners, once } from "node:events";
import { connect, createServer } from "node:net";
import { test } from "node:test";
import { Client } from "rondo-client";
import { bucket, collect, db, faulty, hang, lose } from "./support.js";

const counters = await bucket("counters", { mode: "linearizable" });
const header = (name) => (init) => init.headers.get(name);

test("an increment on a busy key counts once, and gets its sum", async () => {
  // A very busy key remembers 128 writes. Those of a series do not count once they are over.
  const { client } = faulty(async (pass, number) => {
    const response = await pass();
    if (number > 1) return response;
    for (let others = 0; others < 140; others++) await db.add(counters, "busy", 1);
    return lose(() => response);
  });
  assert.equal(await client.add(counters, "busy", 1), 1);
  assert.equal(await db.add(counters, "busy", 0), 141);
});

test("a series ends with a retry, and a write with the caller's key has none", async () => {
  const { client, sent } = faulty((pass, number) => (number === 3 ? lose(pass) : pass()));
  for (const options of [{}, {}, {}, {}, { idempotencyKey: "own" }]) await client.put("series", "k", 1, options);
  const numbers = sent.map(header("idempotency-series")).map((series) => series?.split(":")[1]);
  assert.deepEqual(numbers, ["1", "2", "3", "3", "1", undefined]);
});

test("the age of a retry includes time that the machine has slept", async (t) => {
  const { client, sent } = faulty((_, number) => {
    const now = Date.now();
    t.mock.method(Date, "now", () => now + 3_600_000);
    const forgotten = { type: "urn:rondo:problem:outcome-forgotten", outcome: "unknown" };
    return number === 1 ? Response.json({}, { status: 502 }) : Response.json(forgotten, { status: 503 });
  });
  await assert.rejects(client.put("b", "k", 1), { name: "RondoError", maybeApplied: true });
  const [first, second, ...more] = sent.map(header("idempotency-age"));
  assert.ok(first === null && second >= 3_600_000 && more.length === 0, second);
});

test("an update whose write is in doubt does not call its function again", async () => {
  const { client } = faulty(async (pass, number) => {
    if (number !== 2) return pass();
    await db.put(counters, "doubt", 7);
    throw new TypeError("fetch failed");
  });
  let calls = 0;
  await assert.rejects(
    client.update(counters, "doubt", () => ++calls),
    { name: "ConditionFailed", maybeApplied: true },
  );
  assert.equal(calls, 1);
});

test("a response that is cut off is retried", async () => {
  const { client } = faulty(async (pass, number) => {
    const response = await pass();
    return number % 2 ? new Response((await response.text()).slice(0, -2), response) : response;
  });
  const add = { op: "add", bucket: counters, key: "cut", value: 10 };
  assert.equal(await client.add(counters, "cut", 10), 10);
  assert.equal((await client.batch([add]))[0].value.json(), 20);
  assert.equal((await client.transaction([add]))[0].value.json(), 30);
  assert.equal((await client.get(counters, "cut")).value.json(), 30);
  assert.deepEqual(await collect(client.keys(counters, { prefix: "cut" })), ["cut"]);
});

test("a response whose body neither ends nor follows an abort is retried", async () => {
  await db.put("stuck", "k", 1);
  const stuck = () => new Response(new ReadableStream());
  const { client, sent } = faulty((pass, number) => (number === 1 ? stuck() : pass()), { attemptTimeoutMs: 1000 });

  assert.equal((await client.get("stuck", "k")).value.json(), 1);
  assert.ok(sent.length > 1);
});

test("only the open lines of a batch are retried, each in its place", async () => {
  const { client, sent } = faulty(async (pass, number) => {
    const [first, second] = (await (await pass()).text()).split("\n");
    return new Response(`${first}\n${number === 1 ? '{"status":504,"error":{"outcome":"unknown"}}' : second}\n`);
  });
  const entries = await client.batch(["x", "y"].map((key) => ({ op: "add", bucket: counters, key, value: 1 })));
  assert.deepEqual(
    entries.map((entry) => entry.value.json()),
    [1, 1],
  );
  assert.deepEqual(sent[1].body.split("\n"), ['{"end":true}', sent[0].body.split("\n")[1]]);
});

test("an error says whether the write may have been applied", async (t) => {
  const server = createServer();
  await new Promise((resolve) => server.listen(0, "127.0.0.1", resolve));
  // The local port of an open connection refuses others, and no test can listen on it meanwhile.
  const connection = connect(server.address().port, "127.0.0.1");
  await once(connection, "connect");
  t.after(() => connection.end(() => server.close()));
  const closed = `http://127.0.0.1:${connection.localPort}`;
  const refused = new Client(closed, { timeoutMs: 3000, fetch: (url, init) => fetch(url, { ...init, signal: null }) });
  const silent = faulty((_, __, init) => hang(init), { timeoutMs: 100 }).client;
  const page = (status) => faulty(() => new Response("", { status, headers: { "content-type": "text/html" } })).client;
  await Promise.all([
    assert.rejects(refused.put("b", "k", 1), { name: "Unavailable", maybeApplied: false }),
    assert.rejects(silent.put("b", "k", 1), { name: "Unavailable", maybeApplied: true }),
    assert.rejects(silent.get("b", "k"), { name: "Unavailable", maybeApplied: false }),
    assert.rejects(page(404).get("b", "k"), { name: "RondoError", message: /404/ }),
    assert.rejects(page(200).get("b", "k"), { name: "RondoError", message: /web page/ }),
    assert.rejects(db.put("b", "k", 1, { w: 9 }), { name: "RondoError", maybeApplied: false }),
  ]);
});

test("a signal ends a request, a pause, the wait for a token, and a watch", async () => {
  const aborted = async (maybeApplied, call, answer, token) => {
    const controller = new AbortController();
    const abort = () => setImmediate(() => controller.abort("stop"));
    const { client } = faulty((_, __, init) => abort() && answer(init), { token: token && (() => abort() && token) });
    await assert.rejects(call(client, { signal: controller.signal }), {
      name: "AbortError",
      maybeApplied,
      cause: "stop",
    });
  };
  const put = (client, options) => client.put("b", "k", 1, options);
  await aborted(true, put, hang);
  await aborted(true, (client, options) => client.batch([{ op: "delete", bucket: "b", key: "k" }], options), hang);
  await aborted(false, put, () => new Response(null, { status: 429, headers: { "retry-after": "60" } }));
  await aborted(false, put, hang, new Promise(() => {}));
  await assert.rejects(put(db, { signal: AbortSignal.abort() }), { name: "AbortError", maybeApplied: false });

  const controller = new AbortController();
  await put(db, { signal: controller.signal });
  assert.equal(getEventListeners(controller.signal, "abort").length, 0);
  const events = db.watch("quiet", { signal: controller.signal });
  await events.next();
  setImmediate(() => controller.abort());
  await assert.rejects(events.next(), { name: "AbortError" });
});

test("a call does not begin at a node that had not answered when its caller gave up", async () => {
  const asked = [];
  let controller;
  const frozen = (url, init) => {
    asked.push(new URL(url).hostname);
    setImmediate(() => controller.abort());
    return hang(init);
  };
  const client = new Client("http://a,http://b,http://c", { fetch: frozen, hedging: false });
  const get = (options) => client.get("b", "k", options);
  const batch = (options) => client.batch([{ op: "delete", bucket: "b", key: "k" }], options);
  for (const calls of [[get, get], [batch], [(options) => client.watch("b", options).next()], [get]]) {
    controller = new AbortController();
    await Promise.all(calls.map((call) => assert.rejects(call({ signal: controller.signal }), { name: "AbortError" })));
  }
  assert.deepEqual(asked, ["a", "a", "b", "c", "a"]);
});

test("a 401 is retried only if the token has changed", async () => {
  let token = "old";
  const revoke = () => {
    token = "new";
    return new Response(null, { status: 401 });
  };
  const { client, sent } = faulty(revoke, { token: async () => `${token}\n` });
  await assert.rejects(client.put("b", "k", 1), { name: "RondoError", maybeApplied: false });
  assert.deepEqual(sent.map(header("authorization")), ["Bearer old", "Bearer new"]);
});

test("a watch that has begun waits a few seconds for a token that is replaced late", async (t) => {
  let now = 0;
  t.mock.method(performance, "now", () => now);
  const answer = (_, number) => {
    now += 3000;
    return [1, 4].includes(number) ? new Response("event: put\n\n") : new Response(null, { status: 401 });
  };
  const { client, sent } = faulty(answer, { token: () => "same" });
  await assert.rejects(collect(client.watch("b")), { name: "RondoError", message: /401/ });
  assert.equal(sent.length, 7);
});

test("a running watch outlasts a missing token file, but a new call fails", async () => {
  const tokens = ["old", undefined, "new"];
  const token = () => tokens.shift() ?? Promise.reject(new Error("no such file"));
  const answer = (_, number) => {
    if (number === 2) return new Response(null, { status: 401 });
    return new Response(number === 1 ? "event: put\n\n" : 'id: 6\nevent: put\ndata: {"key":"k"}\n\n');
  };
  const { client, sent } = faulty(answer, { token });
  for await (const event of client.watch("b")) if (event.key === "k") break;
  assert.deepEqual(sent.map(header("authorization")), ["Bearer old", "Bearer old", "Bearer new"]);
  await assert.rejects(client.get("b", "k"), { name: "RondoError", message: /no such file/ });
});

test("a watch leaves a silent node, and resumes with the latest place", async () => {
  const answer = (_, number, init) => {
    const start = (stream) => {
      const text = number === 1 ? ": watching\nid: 5\nresume: 5-1\n\n" : 'id: 6\nevent: put\ndata: {"key":"k"}\n\n';
      stream.enqueue(new TextEncoder().encode(text));
      hang(init).catch((error) => stream.error(error));
    };
    return new Response(new ReadableStream({ start }));
  };
  const { client, sent } = faulty(answer);
  for await (const event of client.watch("b", { silenceMs: 50 })) if (event.key === "k") break;
  assert.deepEqual(sent.map(header("last-event-id")), [null, "5-1"]);
  assert.ok(sent.every((init) => init.signal.aborted));
});

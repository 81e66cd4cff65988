// How the client gets a new connection to a single address. A global `fetch` that never responds stands for dead ones.

import assert from "node:assert/strict";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer } from "node:https";
import { createServer as createTcpServer } from "node:net";
import { test } from "node:test";
import { Client, Value } from "rondo-client";
import { bucket, collect, db, endpoints, hang } from "./support.js";

/** A busy machine must not cause a retry. */
const TIMEOUTS = { timeoutMs: 120_000, attemptTimeoutMs: 60_000 };
const TLS = { cert: readFileSync("certs/server.pem"), key: readFileSync("certs/server-key.pem") };

const stored = () => new Response(null, { status: 204, headers: { "rondo-context": "c" } });
const stallFetch = (t) => t.mock.method(globalThis, "fetch", (_, init) => hang(init)).mock;

/** Returns the server's URL. Its connections end with the test. */
async function listen(t, server) {
  server.on("connection", (socket) => t.after(() => socket.destroy()));
  t.after(() => server.close());
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `https://127.0.0.1:${server.address().port}`;
}

/** A server that passes each probe. `respond(response, socket)` handles the other requests. */
function node(t, respond) {
  const server = createServer(TLS, (request, response) => {
    if (request.url !== "/readyz") return respond(response, request.socket);
    request.socket.wasProbed = true;
    response.end("ready\n");
  });
  return listen(t, server);
}

const store = (response) => response.writeHead(204, { "rondo-context": "c" }).end();

test("a hedge uses the new connection of its probe", async (t) => {
  const wasProbed = [];
  const url = await node(t, (response, socket) => {
    wasProbed.push(socket.wasProbed);
    store(response);
  });
  const fetches = stallFetch(t);

  await new Client(url, TIMEOUTS).put("b", "k", 1);
  assert.deepEqual([wasProbed, fetches.callCount()], [[true], 1]);
});

test("callers that are late together share their new connections", async (t) => {
  const sockets = new Set();
  const url = await node(t, (response, socket) => {
    sockets.add(socket);
    store(response);
  });
  stallFetch(t);

  const client = new Client(url, TIMEOUTS);
  await client.put("b", "k", 1);
  sockets.clear();

  // The callers become late, and then time stands still, so that the limit for one interval applies throughout.
  const start = performance.now();
  const clock = t.mock.method(performance, "now", () => start).mock;
  const calls = Array.from({ length: 16 }, () => client.put("other", "k", 1));
  await new Promise(setImmediate);
  clock.mockImplementation(() => start + 1000);

  await Promise.all(calls);
  assert.ok(sockets.size <= 4, `${sockets.size} connections`);
});

test("each kind of call works over a new connection", async (t) => {
  const name = await bucket("hedged", { mode: "linearizable" });
  await db.put(name, "n", 1);
  stallFetch(t);

  // A new client has its whole budget.
  const client = () => new Client(endpoints[0], TIMEOUTS);
  const value = new Value(Uint8Array.of(0, 255), { contentEncoding: "gzip", meta: { a: "b" } });
  await client().put(name, "a//b", value);
  assert.deepEqual((await client().get(name, "a//b")).value, value);
  assert.equal(await client().add(name, "n", 1), 2);
  assert.equal((await client().transaction([{ op: "get", bucket: name, key: "n" }]))[0].value.json(), 2);
  assert.deepEqual(await collect(client().keys(name)), ["a//b", "n"]);
  await assert.rejects(client().put(name, "n", 0, { ifAbsent: true }), { name: "ConditionFailed", maybeApplied: true });
});

test("a client leaves a fetch that keeps its dead connection", async (t) => {
  const client = new Client(await node(t, store), TIMEOUTS);
  const fetches = stallFetch(t);

  for (let count = 0; count < 6; count++) await client.put("b", "k", 1);
  assert.equal(fetches.callCount(), 3);

  const now = performance.now.bind(performance);
  t.mock.method(performance, "now", () => now() + 60_000);
  fetches.mockImplementation(async () => stored());
  await client.put("b", "k", 1);
  assert.equal(fetches.callCount(), 4);
});

test("if a new connection fails, the probe and the hedge use fetch", async (t) => {
  const url = await listen(
    t,
    createTcpServer((socket) => socket.destroy()),
  );
  const fetches = t.mock.method(globalThis, "fetch", async () => stored()).mock;
  fetches.mockImplementationOnce((_, init) => hang(init));

  await new Client(url, TIMEOUTS).put("b", "k", 1);
  const paths = fetches.calls.map((call) => new URL(call.arguments[0]).pathname);
  assert.deepEqual(paths, ["/v1/kv/b/k", "/readyz", "/v1/kv/b/k"]);
});

test("a hedge that lacks the credentials of the global fetch does not fail the call", async (t) => {
  let finishFirst;
  const first = new Promise((resolve) => {
    finishFirst = () => resolve(stored());
  });
  const url = await node(t, (response) => response.writeHead(401).end(() => setTimeout(finishFirst, 500)));
  t.mock.method(globalThis, "fetch", (_, init) => Promise.race([first, hang(init)]));

  await new Client(url, TIMEOUTS).put("b", "k", 1);
});

test("a watch resumes over a new connection after silence", async (t) => {
  const url = await node(t, (response) => response.end('id: 2\nevent: put\ndata: {"key":"k"}\n\n'));
  const fetches = t.mock.method(globalThis, "fetch", async (_, init) => {
    const start = (stream) => {
      stream.enqueue(Buffer.from("id: 1\n\n"));
      hang(init).catch((error) => stream.error(error));
    };
    return new Response(new ReadableStream({ start }));
  }).mock;

  for await (const event of new Client(url, TIMEOUTS).watch("b", { silenceMs: 50 })) if (event.key === "k") break;
  assert.equal(fetches.callCount(), 1);
});

test("after silence a retry opens a new connection, and if that never opens, it returns to fetch", async (t) => {
  // The server accepts connections, but never completes a TLS handshake.
  const server = createTcpServer();
  const connected = once(server, "connection");
  const url = await listen(t, server);
  const fetches = t.mock.method(globalThis, "fetch", async () => stored()).mock;
  fetches.mockImplementationOnce((_, init) => hang(init));

  await new Client(url, { ...TIMEOUTS, attemptTimeoutMs: 200, hedging: false }).put("b", "k", 1);
  await connected;
  assert.equal(fetches.callCount(), 2);
});

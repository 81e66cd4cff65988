// The rule of docs/clients/overview.md, with a scripted `fetch` and a virtual clock.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Client } from "rondo-client";
import { hang } from "./support.js";

const STEP_MS = 10;
const CONTEXT = { "rondo-context": "c" };

const stored = () => new Response(null, { status: 204, headers: CONTEXT });
const status = (code) => new Response("", { status: code });
const problem = (code, name) =>
  Response.json({ type: `urn:rondo:problem:${name}`, outcome: "not-applied" }, { status: code, headers: CONTEXT });
const rejected = () => problem(412, "condition-failed");
const rejectedForGood = () => {
  const response = rejected();
  response.headers.set("idempotency-final", "true");
  return response;
};
const lines = (...statuses) => new Response(statuses.map((code) => `{"status":${code}}\n`).join(""));
const after = (ms, respond) => new Promise((resolve) => setTimeout(() => resolve(respond()), ms));

/**
 * A client whose requests get the response of `respond(request)`, or none if that returns undefined. Probes succeed at
 * once, unless `probe` decides otherwise. `run` advances the clock until its promise settles.
 */
function scripted(t, { endpoints = "http://a,http://b", probe = () => status(200), respond, ...settings }) {
  let now = 0;
  t.mock.timers.enable({ apis: ["setTimeout"] });
  const realNow = performance.now;
  performance.now = () => now;
  t.after(() => {
    performance.now = realNow;
  });

  const requests = [];
  const probes = [];
  const fetch = async (url, init) => {
    const { hostname: host, pathname } = new URL(url);
    const isProbe = pathname === "/readyz";
    const log = isProbe ? probes : requests;
    const request = { ...init, host, at: now, number: log.length + 1 };
    log.push(request);
    return Promise.race([(isProbe ? probe : respond)(request) ?? hang(init), hang(init)]);
  };

  const run = async (promise) => {
    let result;
    const keep = (value) => {
      result = { value };
    };
    promise.then(keep, keep);

    for (;;) {
      await new Promise(setImmediate);
      if (result) break;
      now += STEP_MS;
      t.mock.timers.tick(STEP_MS);
    }

    // The client closes abandoned connections from a timer.
    t.mock.timers.tick(1);
    return result.value;
  };
  return { db: new Client(endpoints, { ...settings, fetch }), requests, probes, run, now: () => now };
}

const timeline = (log) => log.map(({ host, at }) => `${host}@${at}`);
const exceptAtA = (respond) => (request) => (request.host === "a" ? undefined : respond(request));

test("a late write is hedged with its key and age, ends its series, and later calls avoid the loser", async (t) => {
  const { db, requests, run } = scripted(t, { respond: exceptAtA(stored) });
  await run(db.put("b", "k", 1));
  await run(db.put("b", "k", 2));
  assert.deepEqual(timeline(requests), ["a@0", "b@100", "b@100"]);

  const [first, hedge, next] = requests.map(({ headers }) => Object.fromEntries(headers));
  const { "idempotency-age": age, ...rest } = hedge;
  assert.deepEqual(rest, first);
  assert.ok(age >= 100, age);
  assert.match(next["idempotency-series"], /:1$/);
  assert.notEqual(next["idempotency-series"], first["idempotency-series"]);
  assert.ok(requests[0].signal.aborted);
});

test("probes go round the endpoints, slow down after ten, and stay open until the hedge ends", async (t) => {
  const probe = ({ number }) => ({ 2: status(503), 12: status(404) })[number];
  const respond = ({ number }) => {
    if (number === 1) return undefined;
    assert.ok(!probes[0].signal.aborted);
    return stored();
  };
  const { db, probes, requests, run } = scripted(t, { endpoints: "http://a,http://b,http://c", probe, respond });
  await run(db.put("b", "k", 1));

  const expected = "b@100 c@150 a@200 b@250 c@300 a@350 b@400 c@450 a@500 b@550 c@1050 a@1550";
  assert.equal(timeline(probes).join(" "), expected);
  assert.deepEqual(timeline(requests), ["a@0", "a@1550"]);
  assert.ok(probes[0].signal.aborted);
});

test("an attempt is late after twice the usual latency of its kind, and at least 50 ms", async (t) => {
  let latencyMs;
  const respond = () => (latencyMs === undefined ? undefined : after(latencyMs, stored));
  const { db, probes, run, now } = scripted(t, { respond, probe: () => undefined });

  const delayAfter = async (bucket, usualMs) => {
    latencyMs = usualMs;
    for (let count = 0; count < 3; count++) await run(db.put(bucket, "k", 1));

    const began = now();
    latencyMs = 300;
    probes.length = 0;
    await run(db.put(bucket, "k", 1));
    return probes[0].at - began;
  };
  assert.deepEqual([await delayAfter("fast", 10), await delayAfter("slow", 90)], [50, 180]);
});

test("without a budget, silent attempts get one hedge every 250 ms", async (t) => {
  const { db, requests, run } = scripted(t, { endpoints: "http://a", respond: () => after(800, stored) });
  await run(Promise.all(Array.from({ length: 20 }, () => db.put("b", "k", 1))));
  assert.deepEqual(timeline(requests.slice(20)), ["a@100", "a@100", "a@100", "a@100", "a@260", "a@520", "a@780"]);
});

test("64 responses pay for one hedge", async (t) => {
  let latencyMs = 200;
  const { db, probes, run } = scripted(t, { respond: () => after(latencyMs, stored) });
  const puts = (bucket, count) => run(Promise.all(Array.from({ length: count }, () => db.put(bucket, "k", 1))));
  await puts("first", 10);
  assert.equal(probes.length, 4);

  latencyMs = 10;
  await puts("second", 54);
  latencyMs = 200;
  await puts("third", 10);
  assert.equal(probes.length, 5);
});

test("callers that are late together take turns to probe an endpoint that is slow to connect", async (t) => {
  const probe = () => after(40, () => status(200));
  const { db, probes, run } = scripted(t, { probe, respond: ({ number }) => (number <= 20 ? undefined : stored()) });
  await run(Promise.all(Array.from({ length: 20 }, () => db.put("b", "k", 1))));

  // Four probes are paid by the budget. Their wins then free the other callers, but only four get a turn at once.
  const firstWave = probes.filter(({ at }) => at < 180);
  assert.ok(firstWave.length <= 8, timeline(probes).join(" "));
  assert.equal(probes.length, 20);
});

test("hedges are free after an endpoint has lost a race, until it wins one", async (t) => {
  let respond = ({ number }) => (number <= 20 ? undefined : stored());
  const { db, probes, run, now } = scripted(t, { endpoints: "http://a", respond: (request) => respond(request) });
  const puts = (bucket, count) => run(Promise.all(Array.from({ length: count }, () => db.put(bucket, "k", 1))));
  await puts("frozen", 20);
  assert.deepEqual([probes.length, now()], [20, 120]);

  respond = () => after(200, stored);
  await puts("slow", 1);
  await puts("still-slow", 10);
  assert.equal(probes.length, 21);
});

for (const [name, first, hedge, expected] of [
  ["a rejected hedge waits for the success of the first attempt", [350, stored], [0, rejected], "stored@350"],
  ["a rejected hedge waits 300 ms for a silent attempt", undefined, [0, rejected], "maybe@400"],
  ["a final rejection does not wait for a silent attempt", undefined, [0, rejectedForGood], "rejected@100"],
  ["a slow rejected hedge waits twice its time", undefined, [200, rejected], "maybe@700"],
  ["a rejected first attempt waits for the hedge", [150, rejected], [2000, stored], "stored@2100"],
  ["two rejections are definite", [150, rejected], [100, rejected], "rejected@200"],
  ["a rejection is in doubt if the hedge fails", [150, rejected], [100, () => status(502)], "maybe@200"],
  ["a failed hedge does not fail the call", [3000, stored], [0, () => status(502)], "stored@3000"],
  ["a hedge outlives a failed first attempt", [150, () => status(502)], [1000, stored], "stored@1100"],
]) {
  test(name, async (t) => {
    const respond = ({ number }) => {
      if (number === 1) return first && after(...first);
      return hedge[0] === 0 ? hedge[1]() : after(...hedge);
    };
    const { db, requests, run, now } = scripted(t, { respond });
    const result = await run(db.put("b", "k", 1, { ifAbsent: true }));

    let outcome = "stored";
    if (result instanceof Error) {
      assert.equal(result.name, "ConditionFailed");
      outcome = result.maybeApplied ? "maybe" : "rejected";
    }
    assert.deepEqual([`${outcome}@${now()}`, requests.length], [expected, 2]);
  });
}

test("later calls avoid an endpoint that failed during a race", async (t) => {
  const respond = ({ host }) => (host === "a" ? after(150, () => status(502)) : after(90, stored));
  const { db, requests, run } = scripted(t, { respond });
  await run(db.put("b", "k", 1));
  await run(db.put("b", "k", 2));
  assert.deepEqual(timeline(requests), ["a@0", "b@100", "b@190"]);
});

test("an update waits for a definite result, and then starts over", async (t) => {
  const respond = ({ method, number }) => {
    if (method === "GET") return problem(404, "no-such-key");
    if (number === 2) return after(3000, rejected);
    return number === 3 ? rejected() : stored();
  };
  const { db, requests, run } = scripted(t, { respond });
  const entry = await run(db.update("b", "k", () => 1));
  assert.deepEqual([entry.value.json(), requests.length], [1, 5]);
});

test("a hedged read of a missing key does not wait", async (t) => {
  const { db, run, now } = scripted(t, { respond: exceptAtA(() => problem(404, "no-such-key")) });
  assert.deepEqual([(await run(db.get("b", "k"))).exists, now()], [false, 100]);
});

test("each line of a hedged batch gets the better result of both attempts", async (t) => {
  const deletes = ["x", "y"].map((key) => ({ op: "delete", bucket: "b", key }));
  const responses = [() => after(200, () => lines(204, 412)), () => lines(412, 204), () => {}, () => lines(204, 412)];
  const { db, run } = scripted(t, { respond: ({ number }) => responses[number - 1]() });
  assert.equal((await run(db.batch(deletes))).length, 2);

  const { results } = await run(db.batch(deletes));
  assert.deepEqual([results[0] instanceof Error, results[1].maybeApplied], [false, true]);
});

test("the final rejection of a line does not wait for a silent attempt", async (t) => {
  const { db, run, now } = scripted(t, { respond: exceptAtA(() => new Response('{"status":412,"final":true}\n')) });
  const { results } = await run(db.batch([{ op: "delete", bucket: "b", key: "k" }]));
  assert.deepEqual([results[0].maybeApplied, now()], [false, 100]);
});

test("large requests, watches and responses that still arrive are not hedged", async (t) => {
  let respond;
  const { db, probes, run } = scripted(t, { respond: () => respond() });
  const succeeds = async (call) => assert.ok(!((await run(call)) instanceof Error));

  respond = () => after(500, stored);
  await succeeds(db.put("b", "k", new Uint8Array((64 << 10) + 1)));
  await succeeds(db.patch("b", "k", { text: "€".repeat(30_000) }));

  respond = () => after(500, () => lines(...Array(101).fill(204)));
  await succeeds(db.batch(Array.from({ length: 101 }, (_, key) => ({ op: "delete", bucket: "b", key: `${key}` }))));

  respond = () => after(500, () => new Response("event: end\n\n"));
  await succeeds(db.watch("b").next());

  const chunks = [...Array(20).fill('{"key":"k"}\n'), '{"end":true}\n'];
  const pull = (stream) =>
    after(40, () => (chunks.length > 0 ? stream.enqueue(Buffer.from(chunks.shift())) : stream.close()));
  respond = () => new Response(new ReadableStream({ pull }));
  await succeeds(db.keys("b")[Symbol.asyncIterator]().next());

  assert.equal(probes.length, 0);
});

test("with hedging off, a call waits for the attempt timeout", async (t) => {
  const { db, requests, probes, run } = scripted(t, { respond: exceptAtA(stored), hedging: false });
  await run(db.put("b", "k", 1));
  assert.deepEqual([requests.length, probes.length], [2, 0]);
  assert.ok(requests[1].at >= 6000);
});

test("a signal ends the probes and the hedge", async (t) => {
  const controller = new AbortController();
  const probe = ({ number }) => (number === 2 ? status(200) : undefined);
  const { db, requests, probes, run } = scripted(t, { probe, respond: () => undefined });
  setTimeout(() => controller.abort(), 500);

  const error = await run(db.put("b", "k", 1, { signal: controller.signal }));
  assert.deepEqual([error.name, error.maybeApplied, requests.length], ["AbortError", true, 2]);
  assert.ok([...requests, probes[0]].every(({ signal }) => signal.aborted));
});

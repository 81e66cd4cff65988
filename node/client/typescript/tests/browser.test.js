// The client in Chromium, on a page whose origin is not that of the nodes.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { resolve } from "node:path";
import { json } from "node:stream/consumers";
import { test } from "node:test";
import { bucket, endpoints, PATIENT } from "./support.js";

/** Runs in the page. It uses every header that the client sends or reads, so CORS must allow them all. */
async function inPage(endpoints, settings) {
  const { Client, Value } = await import("/dist/index.js");
  let losesNext = false;
  const lossy = async (url, init) => {
    const response = await fetch(url, init);
    if (!losesNext) return response;
    losesNext = false;
    throw new TypeError("Failed to fetch");
  };
  const db = new Client(endpoints, { ...settings, token: () => "token" });
  const faulty = new Client(endpoints, { ...settings, fetch: lossy });
  const listing = db.keys("browser", { watch: true });
  for await (const { key } of listing) throw new Error(`unexpected key ${key}`);

  const keys = [".", "..", "a//b", "é?#%"];
  const values = [];
  for (const key of keys) {
    const first = await db.put("browser", key, 0, { ifAbsent: true });
    await db.put("browser", key, new Value(2n ** 60n + 1n, { meta: { a: "b" } }), { ifUnchanged: first });
    const { value } = await db.get("browser", key, { after: first });
    values.push(`${value.json()} ${value.meta.a}`);
  }
  await faulty.add("browser", "n", 1);
  losesNext = true;
  const sum = await faulty.add("browser", "n", 1);
  const [total] = await db.transaction([{ op: "add", bucket: "browser", key: "n", value: 1 }]);
  const refusal = await db.delete("browser", "n", { ifAbsent: true }).catch((error) => error.name);

  // The first attempt never responds, so the probe and the hedge must pass CORS.
  let isFirst = true;
  const stallsOnce = (url, init) => {
    if (!isFirst) return fetch(url, init);
    isFirst = false;
    return new Promise(() => {});
  };
  const hedged = await new Client(endpoints[0], { ...settings, hedging: true, fetch: stallsOnce }).get("browser", "n");

  // A browser has no `Buffer`, so it uses other code for bytes.
  await db.put("bytes", "..", Uint8Array.of(255, 0, 13));
  const bytes = [...(await db.get("bytes", "..")).value.bytes];

  const watched = new Set();
  for await (const event of db.watch("browser", { after: listing.watchId })) {
    if (event.key && watched.add(event.key).size === keys.length + 1) break;
  }
  return { values, sums: [sum, total.value.json(), hedged.value.json()], bytes, refusal, watched: [...watched].sort() };
}

test("the client works in Chromium", { timeout: 180_000 }, async (t) => {
  await bucket("browser", { mode: "linearizable" });
  const page = `<meta charset="utf-8"><script type="module">
    const result = await (${inPage})(...${JSON.stringify([endpoints, PATIENT])}).catch((error) => error.stack);
    await fetch("/result", { method: "POST", body: JSON.stringify(result) });
  </script>`;
  const server = createServer(async (request, response) => {
    if (request.url === "/result") server.emit("result", await json(request));
    const isScript = /^\/dist\/[\w-]+\.js$/.test(request.url);
    response.setHeader("content-type", isScript ? "text/javascript" : "text/html");
    response.end(isScript ? await readFile(`node_modules/rondo-client${request.url}`) : page);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close());

  const flags = ["--headless", "--no-sandbox", "--disable-gpu", `--user-data-dir=${resolve("chromium")}`];
  // The browser must reach nothing but this machine.
  flags.push("--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1");
  const url = `http://127.0.0.1:${server.address().port}/`;
  const browser = spawn(process.env.CHROMIUM ?? "chromium", [...flags, url], { stdio: "ignore", detached: true });
  const ended = once(browser, "exit");
  t.after(() => browser.exitCode ?? process.kill(-browser.pid, "SIGKILL"));

  const [result] = await Promise.race([once(server, "result"), ended]);
  assert.deepEqual(result, {
    values: Array(4).fill("1152921504606846977 b"),
    sums: [2, 3, 3],
    bytes: [255, 0, 13],
    refusal: "ConditionFailed",
    watched: [".", "..", "a//b", "n", "é?#%"],
  });
});

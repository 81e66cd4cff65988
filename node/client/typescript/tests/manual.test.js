// Runs the examples of the manual as one program. A comment with an arrow is a line of its output.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { format } from "node:util";
import { bucket, db, endpoints, lose } from "./support.js";

const page = readFileSync(process.env.MANUAL, "utf8");
const program = Array.from(page.matchAll(/^```js\n(.*?)^```/gms), ([, block]) => block)
  .join("\n")
  // On a busy machine, a hedge would leave the rejected transaction in doubt.
  .replace(/new Client\((.*)\)/, "new Client($1, { hedging: false })")
  .replaceAll("http://127.0.0.1:7700", endpoints[0])
  .replaceAll("http://127.0.0.1:7710", endpoints[1]);
writeFileSync("manual.js", `${program}\nexport { send };`);

test("the examples print what the manual says", async (t) => {
  await bucket("shop", { mode: "linearizable" });
  await bucket("orders", { indexes: { status: { fields: ["/status"] } } });
  const log = t.mock.method(console, "log", () => {});
  await import("./manual.js");
  const expected = Array.from(program.matchAll(/\/\/ → (.*)/g), ([, line]) => line);
  assert.ok(expected.length > 5);
  assert.deepEqual(
    log.mock.calls.map((call) => format(...call.arguments)),
    expected,
  );
});

test("the example with plain fetch counts an increment once if its answer is lost", async (t) => {
  const { send } = await import("./manual.js");
  const original = fetch;
  // On a busy machine, the example's time limit would cause a further attempt.
  t.mock.method(AbortSignal, "timeout", () => new AbortController().signal);
  const mocked = t.mock.method(globalThis, "fetch");
  mocked.mock.mockImplementationOnce((url, init) => lose(() => original(url, init)));
  assert.equal(await send("POST", "/v1/kv/shop/lost?add=1"), "1\n");
  assert.equal(mocked.mock.callCount(), 2);
  assert.equal((await db.get("shop", "lost")).value.json(), 1);
});

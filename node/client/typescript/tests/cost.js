// Measures the CPU time of a call, beside plain `fetch`. It writes to the bucket `cost`.
//
//     node tests/cost.js ENDPOINT DIST...
//
// Each DIST is a folder with a compiled client. All take turns, so that a busy machine affects them alike.

import { randomBytes } from "node:crypto";
import { resolve } from "node:path";
import { pathToFileURL } from "node:url";

const ROUNDS = 11;
const MIB = 1 << 20;

const [endpoint, ...folders] = process.argv.slice(2);
const modules = await Promise.all(folders.map((folder) => import(pathToFileURL(resolve(folder, "index.js")))));
const clients = modules.map(({ Client }) => new Client(endpoint));

async function plain(key, init) {
  const response = await fetch(`${endpoint}/v1/kv/cost/${key}`, init);
  if (!response.ok) throw new Error(await response.text());
  return response.arrayBuffer();
}

/** Microseconds for each call. */
async function cpuOf(call, count) {
  const before = process.cpuUsage();
  for (let done = 0; done < count; done++) await call();
  const { user, system } = process.cpuUsage(before);
  return (user + system) / count;
}

async function compare(name, count, withFetch, withClient) {
  const calls = [withFetch, ...clients.map((client) => () => withClient(client))];
  const samples = calls.map(() => []);
  for (let round = 0; round < ROUNDS; round++) {
    for (const [index, call] of calls.entries()) samples[index].push(await cpuOf(call, count));
  }

  const medians = samples.map((each) => each.sort((one, other) => one - other)[ROUNDS >> 1]);
  const cells = medians.map((median) => `${Math.round(median)} µs (${(median / medians[0]).toFixed(1)})`);
  console.log(`| ${name} | ${cells.join(" | ")} |`);
}

async function compareGet(name, count, body, type) {
  await plain("read", { method: "PUT", body, headers: { "content-type": type } });
  const withClient = (client) => client.get("cost", "read");
  await compare(`get of ${name}`, count, () => plain("read"), withClient);
}

async function comparePut(name, count, body) {
  const withClient = (client) => client.put("cost", "written", body);
  await compare(`put of ${name}`, count, () => plain("written", { method: "PUT", body }), withClient);
}

const rows = (count) => Array.from({ length: count }, (_, id) => ({ id, name: `user ${id}`, tags: ["a", "b"] }));

console.log(`| call | fetch | ${folders.join(" | ")} |`);
await compareGet("1 KiB", 200, randomBytes(1024), "application/octet-stream");
await comparePut("1 KiB", 100, randomBytes(1024));
await compareGet("1 MiB, binary", 8, randomBytes(MIB), "application/octet-stream");
await compareGet("1 MiB, text", 8, "a line of tëxt\n".repeat(MIB / 16), "text/plain");
await compareGet("1 MiB, JSON", 8, JSON.stringify(rows(21_400)), "application/json");
await compareGet("1 MiB, indented JSON", 8, JSON.stringify(rows(11_400), null, 2), "application/json");
await comparePut("1 MiB", 4, randomBytes(MIB));

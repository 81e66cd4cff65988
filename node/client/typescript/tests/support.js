// The cluster that run.sh has started.

import assert from "node:assert/strict";
import { Client } from "rondo-client";

export const endpoints = process.env.ENDPOINTS.split(",");
/** A busy machine is not a fault. A hedge would upset the tests that count requests. */
export const PATIENT = { timeoutMs: 120_000, attemptTimeoutMs: 60_000, hedging: false };
export const db = new Client(endpoints, PATIENT);

/** Sets the properties of a bucket, and returns its name. Each node is told, so that none learns of it late. */
export async function bucket(name, properties) {
  const init = { method: "PUT", headers: { "content-type": "application/json" }, body: JSON.stringify(properties) };
  for (const endpoint of endpoints) {
    const response = await fetch(`${endpoint}/v1/buckets/${name}`, init);
    assert.equal(response.status, 200, await response.text());
  }
  return name;
}

export async function collect(iterable, map = (item) => item.key) {
  const found = [];
  for await (const item of iterable) found.push(map(item));
  return found;
}

/**
 * A client whose requests pass through `answer(pass, number, init)`, where `pass` sends the request on. `sent` has the
 * options of each request.
 */
export function faulty(answer, settings = {}) {
  const sent = [];
  const through = async (url, init) => answer(() => fetch(url, init), sent.push(init), init);
  return { sent, client: new Client(endpoints, { ...PATIENT, ...settings, fetch: through }) };
}

/** Lets a node carry out the request, and loses its answer. */
export async function lose(pass) {
  await (await pass()).text();
  throw new TypeError("fetch failed");
}

/** Answers nothing until the client gives up. */
export function hang({ signal }) {
  return new Promise((_, reject) => signal.addEventListener("abort", () => reject(signal.reason)));
}

// Makes the calls of tests/tests/client/table, which posts endpoints and lines to the address that this prints.

import { readFile } from "node:fs/promises";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { BatchFailed, Client, RondoError, Unavailable, Value } from "rondo-client";

function callOf({ op, bucket, key, value, add, ttl, field, min, max, ...line }) {
  const call = { op: op === "json_patch" ? "jsonPatch" : op, bucket, key, ttl, field, min, max };
  call.value = op === "put" ? Value.json(value) : (value ?? add);
  call.keepTtl = line.keep_ttl;
  if (line.context) call.after = { context: line.context };
  if (line.if_match === "*") call.ifExists = true;
  else if (line.if_match) call.ifUnchanged = { etag: line.if_match };
  if (line.if_none_match) call.ifAbsent = true;
  return Object.fromEntries(Object.entries(call).filter(([, member]) => member !== undefined));
}

async function single(db, line) {
  const { op, bucket, key, value, ...options } = callOf(line);
  const found = [];
  switch (op) {
    case "list":
      for await (const item of db.items(bucket, { prefix: key })) found.push(...item.values);
      return { values: found };
    case "watch":
      for await (const event of db.watch(bucket, { after: line.after, once: true })) found.push(event.key);
      return { values: [Value.json(found.filter(Boolean))] };
    case "add":
      return { values: [Value.json(await db.add(bucket, key, value, options))] };
    case "renew":
      return db.renew(bucket, key, options.ttl, options);
    default:
      return value === undefined ? db[op](bucket, key, options) : db[op](bucket, key, value, options);
  }
}

async function results(db, lines) {
  try {
    return lines.length === 1 ? [await single(db, lines[0])] : await db.batch(lines.map(callOf));
  } catch (error) {
    if (!(error instanceof RondoError)) throw error;
    return error instanceof BatchFailed ? error.results : [error];
  }
}

function shown(line, result) {
  if (result instanceof RondoError) {
    const status = result.maybeApplied || result instanceof Unavailable ? 503 : result.problem.status;
    return { status, error: { type: result.message, outcome: result.maybeApplied ? "unknown" : "not-applied" } };
  }
  const version = { etag: result.etag, context: result.context };
  // The client cannot ask for the conflicts of a document. The Rust client reads each key afterwards, and does.
  const wrapped = (value) => (line.op === "get" && line.conflicts ? { value } : value);
  const values = result.values.map((value) => ({ value: wrapped(value.json()), expires: value.expires }));
  if (values.length === 0) return { ...version, status: ["get", "list"].includes(line.op) ? 404 : 204 };
  return values.length === 1
    ? { ...version, ...values[0], status: 200 }
    : { ...version, siblings: values, status: 409 };
}

/** The client of each session. It keeps its connections, and what it has learned about the nodes. */
const sessions = new Map();

function clientFor(endpoints, { session, token_file: file }) {
  if (sessions.has(session)) return sessions.get(session);

  const db = new Client(endpoints, { token: file && (() => readFile(file, "utf8")) });
  if (session !== undefined) sessions.set(session, db);
  return db;
}

const server = createServer(async (request, response) => {
  try {
    const [endpoints, lines] = await json(request);
    const db = clientFor(endpoints, lines[0]);
    response.end(JSON.stringify((await results(db, lines)).map((result, index) => shown(lines[index], result))));
  } catch (error) {
    response.writeHead(500).end(error.stack);
  }
});
server.keepAliveTimeout = 0;
server.listen(0, "127.0.0.1", () => console.log(`http://127.0.0.1:${server.address().port}`));

// Batches and transactions.

import { type Verdict, verdictOfError } from "./attempt.js";
import { Attempts, type Effect, type Idempotency, type Interruptible } from "./attempts.js";
import { type Line, textOf } from "./calls.js";
import type { Connection, Request } from "./connection.js";
import { Aborted, Failure, kindOf, type Problem, RondoError, Unavailable } from "./errors.js";
import { parseAnswer } from "./json.js";
import type { Nodes } from "./nodes.js";
import { toUtf8 } from "./text.js";
import { type Answer, Entry } from "./value.js";

const REQUEST_LINES_MAX = 1000;
/** What nginx takes by default. A longer line gets a request of its own. */
const REQUEST_BYTES_MAX = 1 << 20;
/** A larger batch is slow because of its size. */
const HEDGED_LINES_MAX = 100;
/** Keeps the place of a line that is done: a node recognises a retried line by the idempotency key and its number. */
const DONE = '{"end":true}';
const NDJSON = { "content-type": "application/x-ndjson" };

type Options = Interruptible & Idempotency;
type Result = Entry | RondoError;
/** What one attempt reports for a line. */
type LineResult = Entry | Failure;

/** Some calls of a batch have failed. `maybeApplied` is true if any write has or may have taken effect. */
export class BatchFailed extends RondoError {
  override name = "BatchFailed";
  /** The entry or the error of each call, in their order. */
  readonly results: (Entry | RondoError)[];

  constructor(results: (Entry | RondoError)[], errors: RondoError[], maybeApplied: boolean) {
    const [cause] = errors;
    super(`${errors.length} of ${results.length} calls failed`, { problem: cause?.problem, maybeApplied, cause });
    this.results = results;
  }
}

/** A line during its attempts. It is open until a node has decided on it. */
class Pending {
  readonly text: string;
  isOpen = true;
  maybeApplied = false;
  result: Result = new Unavailable("the call was not sent, because earlier calls failed");

  constructor(readonly line: Line) {
    this.text = textOf(line);
  }

  succeed(entry: Entry): void {
    this.result = entry;
    this.isOpen = false;
  }

  noteDoubt(failure: Failure): void {
    if (failure.isFinal) this.maybeApplied = false;
    else this.maybeApplied ||= failure.isUnknown && this.line.op !== "get";
  }

  fail(failure: Failure, endpoint: string): void {
    this.noteDoubt(failure);
    this.result = failure.toError(endpoint, this.maybeApplied);
  }
}

export async function batch(nodes: Nodes, lines: Line[], options: Options): Promise<Entry[]> {
  const results = await exchange(nodes, lines, options);
  const errors = results.filter((result): result is RondoError => result instanceof RondoError);
  if (errors.length === 0) return results as Entry[];
  const maybeApplied = results.some((result, index) =>
    result instanceof Entry ? lines[index]?.op !== "get" : result.maybeApplied,
  );
  if (errors.some((error) => error instanceof Aborted)) throw new Aborted(maybeApplied, options.signal);
  throw new BatchFailed(results, errors, maybeApplied);
}

/** Returns the result of each line. Without an `effect`, each request has that of its lines. */
export async function exchange(nodes: Nodes, lines: Line[], options: Options, effect?: Effect): Promise<Result[]> {
  const all = lines.map((line) => new Pending(line));
  for (const request of divided(all, options)) {
    await decide(nodes, request, options, effect);
    // In an outage, each further request would take the whole timeout too.
    if (request.some((pending) => pending.isOpen)) break;
  }
  return all.map((pending) => pending.result);
}

/** No request has a key twice. Otherwise the retry of a line would come after a later line on its key. */
function divided(all: Pending[], { idempotencyKey }: Options): Pending[][] {
  const requests: Pending[][] = [];
  const names = new Set<string>();
  let bytes = 0;
  for (const pending of all) {
    const name = `${pending.line.bucket}/${pending.line.key}`;
    const size = toUtf8(pending.text).length + 1;
    bytes += size;
    // A node knows a line by its place in the request, so a batch with the caller's key must stay whole.
    if (idempotencyKey && names.has(name)) throw new TypeError(`a batch with an idempotencyKey cannot repeat ${name}`);
    const isFull = !idempotencyKey && (names.size === REQUEST_LINES_MAX || bytes > REQUEST_BYTES_MAX);
    if (requests.length === 0 || isFull || names.has(name)) {
      requests.push([]);
      names.clear();
      bytes = size;
    }
    requests.at(-1)?.push(pending);
    names.add(name);
  }
  return requests;
}

/** Retries the open lines of one request. Those that no node has decided on in time stay open. */
async function decide(nodes: Nodes, all: Pending[], options: Options, effect: Effect | undefined): Promise<void> {
  const lines = all.map((pending) => pending.line);
  const attempts = new Attempts(nodes, effect ?? effectOf(lines), options);
  const kind = lines.length <= HEDGED_LINES_MAX ? kindOfRequest("batch", lines) : undefined;
  const headers = { ...NDJSON, ...versionGuard(lines) };
  const open = (): Pending[] => all.filter((pending) => pending.isOpen);
  try {
    for (;;) {
      const before = open().length;
      const body = all.map((pending) => (pending.isOpen ? pending.text : DONE)).join("\n");
      const failure = await attempt(attempts, { method: "POST", target: "/v1/batch", headers, body, kind }, all);
      attempts.maybeApplied ||= all.some((pending) => pending.maybeApplied);
      if (!failure) return attempts.finish();
      // A bucket with a rate limit lets a few lines through each second, which is no reason to give up.
      if (open().length < before) attempts.extend(nodes.timeoutMs);
      await attempts.retryAfter(failure);
    }
  } catch (error) {
    if (!(error instanceof RondoError)) throw error;
    // After a timeout, each line has its own last failure.
    if (!(error instanceof Unavailable)) for (const pending of open()) pending.result = error;
  }
}

/** Notes the result of each open line. If some stay open, it returns the failure that asks for the longest pause. */
async function attempt(attempts: Attempts, request: Request, all: Pending[]): Promise<Failure | undefined> {
  const lines = all.map((pending) => pending.line);
  const { winner, loser } = await attempts.once(request, {
    read: (connection) => resultsIn(connection, lines),
    verdict: (results) => worstVerdict(results.filter((_, index) => all[index]?.isOpen)),
  });

  let slowest: Failure | undefined;
  for (const [index, pending] of all.entries()) {
    if (!pending.isOpen) continue;
    const result = resultOfLine(winner.result, index);
    const other = loser && resultOfLine(loser.result, index);

    if (result instanceof Entry) {
      pending.succeed(result);
      continue;
    }

    // Both attempts of a race run all lines, so a line can succeed in the attempt that lost.
    if (other instanceof Entry) {
      pending.succeed(other);
      continue;
    }

    if (other) pending.noteDoubt(other);
    pending.fail(result, attempts.endpoint);

    // If the whole request failed, `retryAfter` decides. A token can be revoked in the middle of a batch, and its
    // successor may be there already.
    pending.isOpen = result === winner.result || result.isRetryable || result.problem.status === 401;
    if (pending.isOpen && result.retryAfterMs >= (slowest?.retryAfterMs ?? 0)) slowest = result;
  }
  return slowest;
}

function resultOfLine(results: LineResult[] | Failure, index: number): LineResult {
  return results instanceof Failure ? results : (results[index] as LineResult);
}

function worstVerdict(results: LineResult[]): Verdict {
  const verdicts = results.map((result) => (result instanceof Failure ? verdictOfError(result) : "success"));
  const worstFirst: Verdict[] = ["failure", "rejection", "final-rejection"];
  return worstFirst.find((verdict) => verdicts.includes(verdict)) ?? "success";
}

export async function transaction(nodes: Nodes, lines: Line[], options: Options): Promise<Entry[]> {
  if (lines.length === 0) return [];

  const body = lines.map(textOf).join("\n");
  const kind = kindOfRequest("transaction", lines);
  const request = { method: "POST", target: "/v1/transaction", headers: NDJSON, body, kind };
  return new Attempts(nodes, effectOf(lines), options).run(request, async (connection) => {
    const results = await resultsIn(connection, lines);
    const failure = results.find((result) => result instanceof Failure);
    if (failure) throw failure;
    return results as Entry[];
  });
}

async function resultsIn(connection: Connection, lines: Line[]): Promise<LineResult[]> {
  const answers: Answer[] = [];
  for await (const text of connection.lines()) answers.push(parseAnswer(text));
  return lines.map((line, index) => {
    const answer = answers[index];
    if (!answer?.status) throw new Error(`it has no result for line ${index + 1}`);
    const problem = { ...answer.error, status: answer.status, etag: answer.etag, context: answer.context };
    if (answer.status < 300 || isAnswerToRead(line, problem)) return new Entry(answer);

    const failure = Failure.refused(problem);
    failure.isFinal = answer.final === true;
    return failure;
  });
}

/** For a read, a missing key and siblings are results. */
export function isAnswerToRead({ op }: Line, problem: Problem): boolean {
  return op === "get" && ["no-such-key", "deleted", "siblings"].includes(kindOf(problem));
}

/** Below cluster version 8, a retried addition could count twice. With this header, such a cluster refuses it. */
export function versionGuard(lines: Line[]): Record<string, string> {
  return lines.some(({ op }) => op === "add") ? { "rondo-min-version": "8" } : {};
}

function kindOfRequest(route: string, lines: Line[]): string {
  return `${route} ${effectOf(lines)} ${lines[0]?.bucket}`;
}

export function effectOf(lines: Line[]): Effect {
  return lines.every(({ op }) => op === "get") ? "read" : "write";
}

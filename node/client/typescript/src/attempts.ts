// Failover and retries. All attempts of a write count as one (docs/app/retries.md).

import { Attempt, type AttemptPlan, type Reader } from "./attempt.js";
import { Connection, type Request } from "./connection.js";
import { Aborted, Failure, RondoError } from "./errors.js";
import type { Nodes, Series } from "./nodes.js";
import { type Outcome, Race } from "./race.js";
import { randomName, toUtf8, VISIBLE_ASCII } from "./text.js";
import { backoffMs, pause, stopwatch } from "./time.js";
import type { Route } from "./transport.js";

const ATTEMPT_MS_MIN = 20;
const TOKEN_WAIT_MS = 5000;
const SERIES_NUMBER_MAX = 2 ** 32 - 1;
/** A larger request is slow because of its size. */
const HEDGED_BODY_BYTES_MAX = 64 << 10;

export interface Interruptible {
  signal?: AbortSignal;
}

export interface Idempotency {
  /** Names a write, so that it counts once even if your program makes the whole call again. */
  idempotencyKey?: string;
  /** The time since the first call with this key. */
  idempotencyAgeMs?: number;
}

export const REQUEST_OPTIONS = ["signal", "idempotencyKey", "idempotencyAgeMs"];

/** A `definite-write` waits for both attempts of a race before it reports a rejection. */
export type Effect = "read" | "write" | "definite-write";

/** The attempts of one request. */
export class Attempts {
  /** Whether an attempt so far may have written something. */
  maybeApplied = false;
  /** The endpoint of the present attempt. */
  endpoint: string;
  readonly #nodes: Nodes;
  readonly #effect: Effect;
  readonly #options: Interruptible & Idempotency;
  /** Only a write has one. */
  readonly #idempotencyKey: string | undefined;
  #series: Series | undefined;
  /** Runs since the first attempt that may have been carried out. */
  #age = stopwatch();
  #deadline: number;
  /** Until then, a 401 is retried. After progress, the next one starts the wait. */
  #tokenDeadline = 0;
  #failures = 0;
  #hasHedged = false;
  #authorization: string | undefined;
  readonly #notBefore = new Map<string, number>();
  /** The route of the latest attempt that was not a hedge. */
  #route: Route | undefined;
  /** The silent attempts, by endpoint. The next attempt at such an endpoint uses a new connection. */
  readonly #silent = new Map<string, { route: Route; began: number }>();
  #began = 0;

  constructor(nodes: Nodes, effect: Effect, options: Interruptible & Idempotency) {
    checkIdempotency(options);
    this.#nodes = nodes;
    this.#effect = effect;
    this.#options = options;
    this.endpoint = nodes.endpoints[0] as string;
    this.#deadline = performance.now() + nodes.timeoutMs;
    if (effect === "read") return;

    this.#idempotencyKey = options.idempotencyKey ?? randomName();
    // A series lets the nodes forget a write once it is answered, but a caller with its own key may repeat it later.
    if (!options.idempotencyKey) this.#series = nodes.idleSeries.pop() ?? { name: randomName(), number: 1 };
  }

  /** Repeats the request until `read` accepts a response. */
  async run<T>(request: Request, read: (connection: Connection) => Promise<T>): Promise<T> {
    for (;;) {
      const { winner, loser } = await this.once(request, { read });
      if (!(winner.result instanceof Failure)) {
        this.finish();
        return winner.result;
      }

      if (loser?.result instanceof Failure) this.#noteDoubt(loser.result);
      await this.retryAfter(winner.result);
    }
  }

  /** Makes the next attempt, and hedges it if it is late. The endpoint of the winner becomes the present one. */
  async once<T>(request: Request, reader: Reader<T>): Promise<Outcome<T>> {
    const route = await this.#begin();
    const first = new Attempt(route, this.#plan(request, this.maybeApplied), reader);
    const outcome = await this.#race(first, request, reader);
    route.close();

    const { winner } = outcome;
    this.endpoint = winner.route.endpoint;
    if (winner.connection.hasResponse) this.#noteResponse(winner.route);
    else this.#leaveIfAborted();
    return outcome;
  }

  /** Begins the next attempt of a stream, which is never hedged. The caller closes the connection. */
  async open(request: Request): Promise<Connection> {
    const route = await this.#begin();
    const { target, init, silenceMs, signal } = this.#plan(request, this.maybeApplied);
    const connection = new Connection(silenceMs, signal, route.close);

    try {
      await connection.open(route, target, init);
      this.#noteResponse(route);
      return connection;
    } catch (error) {
      connection.close();
      this.#leaveIfAborted();
      throw error;
    }
  }

  /** Turns to the next endpoint and waits until it may be asked. Throws the caller's error if there is no next attempt. */
  async retryAfter(failure: unknown): Promise<void> {
    if (!(failure instanceof Failure)) throw failure;
    this.#noteDoubt(failure);
    this.#noteSilence(failure);
    this.#throwIfAborted();

    const error = failure.toError(this.endpoint, this.maybeApplied);
    if (!failure.isRetryable && !(failure.problem.status === 401 && (await this.#expectsToken()))) {
      this.finish();
      throw error;
    }

    const pauseMs = this.#moveOn(failure.retryAfterMs);
    if (pauseMs >= this.#msLeft()) throw error;
    await pause(pauseMs, this.#options.signal);
  }

  /** Notes that the request has made progress, and allows it this much more time. */
  extend(ms: number): void {
    this.#deadline = performance.now() + ms;
    this.#tokenDeadline = Number.POSITIVE_INFINITY;
  }

  /**
   * Lets the series go on if the write has had a single attempt. After several, a replica that is cut off must not
   * learn that the write is over: it would forget its attempt, which could then count twice.
   */
  finish(): void {
    const series = this.#series;
    this.#series = undefined;
    if (!series || series.number === SERIES_NUMBER_MAX) return;
    if (this.#failures > 0 || this.#hasHedged || this.maybeApplied) return;

    this.#nodes.idleSeries.push({ name: series.name, number: series.number + 1 });
  }

  /** Gets the token and the route for the next attempt. */
  async #begin(): Promise<Route> {
    this.#authorization = await this.#currentAuthorization();
    this.#throwIfAborted();

    const { transport } = this.#nodes;
    const fresh = this.#silent.has(this.endpoint) ? transport.newConnection(this.endpoint) : undefined;
    this.#route = fresh ?? transport.pooled(this.endpoint);
    this.#began = performance.now();
    return this.#route;
  }

  #plan({ method, target, headers, body }: Request, followsDoubt: boolean): AttemptPlan {
    const all = { ...headers, ...this.#idempotencyHeaders(followsDoubt), authorization: this.#authorization };
    const given = Object.entries(all).filter((header): header is [string, string] => header[1] !== undefined);
    const init = { method, headers: new Headers(given), body: body as BodyInit | undefined };

    // A node that hangs must leave time for another one.
    const shareMs = Math.max(ATTEMPT_MS_MIN, this.#msLeft() / Math.min(2, this.#nodes.endpoints.length));
    const silenceMs = Math.min(this.#nodes.attemptTimeoutMs, shareMs);
    return { target, init, silenceMs, signal: this.#options.signal };
  }

  async #race<T>(first: Attempt<T>, request: Request, reader: Reader<T>): Promise<Outcome<T>> {
    const { hedging } = this.#nodes;
    const { kind, body } = request;
    if (!hedging || kind === undefined || !isSmall(body)) return { winner: await first.ended };

    const race = new Race(this.#nodes, hedging, first, {
      kind,
      reader,
      isWrite: this.#effect !== "read",
      needsCertainty: this.#effect === "definite-write",
      otherEndpoints: () => this.#otherEndpoints(),
      sendHedge: (route) => this.#hedge(route, request, reader),
    });
    return race.run();
  }

  /** Leaves out endpoints whose `Retry-After` or backoff has not passed. */
  #otherEndpoints(): string[] {
    const now = performance.now();
    return this.#nodes.endpoints.filter((other) => other !== this.endpoint && this.#readyAt(other) <= now);
  }

  #hedge<T>(route: Route, request: Request, reader: Reader<T>): Attempt<T> {
    this.#hasHedged = true;

    // The first attempt may have been applied, so the hedge states its age like a retry.
    const plan = this.#plan(request, this.#effect !== "read");
    // A browser would otherwise make a GET wait for the first attempt, whose response it hopes to cache.
    plan.init.cache = "no-store";
    return new Attempt(route, plan, reader);
  }

  #noteDoubt(failure: Failure): void {
    if (failure.isFinal) this.maybeApplied = false;
    else this.maybeApplied ||= failure.isUnknown && this.#effect !== "read";
  }

  #noteSilence(failure: Failure): void {
    const route = this.#route;
    if (!route) return;

    // A new connection that fails or never opens may lack a CA or a proxy that `fetch` has. So `fetch` is next.
    if (!failure.isSilence || !failure.isUnknown) this.#silent.delete(route.endpoint);
    else if (!this.#silent.has(route.endpoint)) this.#silent.set(route.endpoint, { route, began: this.#began });
  }

  #noteResponse(route: Route): void {
    const { transport } = this.#nodes;
    transport.recordResponse(route);

    const silent = this.#silent.get(route.endpoint);
    if (silent) transport.recordStall(silent.route, silent.began, route);
  }

  /** Callers with a short time limit of their own give up before any attempt finds that the node is frozen. */
  #leaveIfAborted(): void {
    if (this.#options.signal?.aborted) this.#nodes.leave(this.endpoint);
  }

  #idempotencyHeaders(followsDoubt: boolean): Record<string, string | undefined> {
    const { idempotencyAgeMs } = this.#options;
    const hasAge = followsDoubt || idempotencyAgeMs !== undefined;
    if (!hasAge) this.#age = stopwatch();
    return {
      "idempotency-key": this.#idempotencyKey,
      "idempotency-age": hasAge ? String(Math.ceil((idempotencyAgeMs ?? 0) + this.#age())) : undefined,
      "idempotency-series": this.#series && `${this.#series.name}:${this.#series.number}`,
    };
  }

  /** Chooses the endpoint that may be asked first, and returns the time until then. */
  #moveOn(retryAfterMs: number): number {
    const { endpoints } = this.#nodes;
    this.#nodes.leave(this.endpoint);
    const round = Math.floor(this.#failures++ / endpoints.length);
    this.#notBefore.set(this.endpoint, performance.now() + retryAfterMs + backoffMs(round));

    this.endpoint = endpoints.reduce((best, next) => (this.#readyAt(next) < this.#readyAt(best) ? next : best));
    return Math.max(0, this.#readyAt(this.endpoint) - performance.now());
  }

  #readyAt(endpoint: string): number {
    return this.#notBefore.get(endpoint) ?? 0;
  }

  /** The token may have been replaced and revoked while the request was on its way, or its successor may be late. */
  async #expectsToken(): Promise<boolean> {
    this.#tokenDeadline = Math.min(this.#tokenDeadline, performance.now() + TOKEN_WAIT_MS);
    return performance.now() < this.#tokenDeadline || (await this.#currentAuthorization()) !== this.#authorization;
  }

  async #currentAuthorization(): Promise<string | undefined> {
    try {
      return await this.#nodes.authorization(this.#options.signal);
    } catch (cause) {
      this.#throwIfAborted();
      // A token file can be missing for a moment while it is rotated. A new call fails, because the user may have logged out.
      if (this.#authorization) return this.#authorization;
      throw new RondoError(`cannot get the access token: ${cause}`, { maybeApplied: this.maybeApplied, cause });
    }
  }

  #throwIfAborted(): void {
    const { signal } = this.#options;
    if (signal?.aborted) throw new Aborted(this.maybeApplied, signal);
  }

  #msLeft(): number {
    return this.#deadline - performance.now();
  }
}

function isSmall(body: Request["body"]): boolean {
  if (body === undefined) return true;
  if (body.length > HEDGED_BODY_BYTES_MAX) return false;
  return typeof body !== "string" || toUtf8(body).length <= HEDGED_BODY_BYTES_MAX;
}

function checkIdempotency(options: Idempotency): void {
  const { idempotencyKey: key, idempotencyAgeMs: ageMs } = options;
  // An unset variable must not turn a named write into one that counts each time.
  if ("idempotencyKey" in options && !(typeof key === "string" && VISIBLE_ASCII.test(key))) {
    throw new TypeError("idempotencyKey must be a string of visible ASCII characters");
  }
  if (ageMs !== undefined && !(key && Number.isFinite(ageMs) && ageMs >= 0)) {
    throw new TypeError("idempotencyAgeMs must be the time since the first call with the same idempotencyKey");
  }
}

// Failover and retries. All attempts of a write count as one (docs/reference/retries.md).

import { Connection, type Request } from "./connection.js";
import { Aborted, Failure, RondoError } from "./errors.js";
import { checkNames, randomName } from "./text.js";
import { backoffMs, duration, pause, stopwatch, unlessLate } from "./time.js";

const ATTEMPT_MS_MIN = 20;
const TOKEN_WAIT_MS = 5000;
const SERIES_NUMBER_MAX = 2 ** 32 - 1;
const VISIBLE_ASCII = /^[!-~]+$/;

export interface Settings {
  /** An access token, or a function that returns the current one. It is called for each attempt. */
  token?: string | (() => string | Promise<string>);
  /** The time for a request with all its attempts. The default is 30,000. */
  timeoutMs?: number;
  /** The silence after which an attempt fails. The default is 6,000, a second more than a node's own timeout. */
  attemptTimeoutMs?: number;
  /** Replaces the global `fetch`, for example to add headers. */
  fetch?: typeof fetch;
}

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

/** Writes of which each began after the one before it was answered. A key can forget those that are over. */
interface Series {
  name: string;
  number: number;
}

/** What the requests of a client share. */
export class Nodes {
  /** Requests begin at the first one. The one that has failed last is at the end. */
  readonly endpoints: string[];
  readonly timeoutMs: number;
  readonly attemptTimeoutMs: number;
  /** There are at most as many as the client has had writes at once. */
  readonly idleSeries: Series[] = [];
  readonly fetch: typeof fetch;
  readonly #token: Settings["token"];

  constructor(endpoints: string | readonly string[], settings: Settings) {
    checkNames(settings, ["token", "timeoutMs", "attemptTimeoutMs", "fetch"]);
    this.endpoints = (typeof endpoints === "string" ? endpoints.split(",") : endpoints).map(baseUrl);
    if (this.endpoints.length === 0) throw new TypeError("at least one endpoint is required");
    this.timeoutMs = duration(settings.timeoutMs ?? 30_000, "timeoutMs");
    this.attemptTimeoutMs = duration(settings.attemptTimeoutMs ?? 6_000, "attemptTimeoutMs");
    this.fetch = settings.fetch ?? ((url, init) => fetch(url, init));
    this.#token = settings.token;
  }

  leave(endpoint: string): void {
    this.endpoints.sort((one, other) => Number(one === endpoint) - Number(other === endpoint));
  }

  async authorization(): Promise<string | undefined> {
    const token = (typeof this.#token === "function" ? await this.#token() : this.#token)?.trim();
    if (token && !VISIBLE_ASCII.test(token)) throw new TypeError("it may contain only visible ASCII characters");
    return token ? `Bearer ${token}` : undefined;
  }
}

function baseUrl(endpoint: string): string {
  const isPlain = /^\s*https?:\/\/[^/?#@]+(\/[^?#]*)?$/i.test(endpoint);
  if (!isPlain) throw new TypeError("expected an endpoint like http://127.0.0.1:7700, without credentials or a query");
  return new URL(endpoint).href.replace(/\/+$/, "");
}

/** The attempts of one request. */
export class Attempts {
  /** Whether an attempt so far may have written something. */
  maybeApplied = false;
  /** The endpoint of the present attempt. */
  endpoint: string;
  readonly #nodes: Nodes;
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
  #authorization: string | undefined;
  readonly #notBefore = new Map<string, number>();

  constructor(nodes: Nodes, kind: "read" | "write", options: Interruptible & Idempotency) {
    checkIdempotency(options);
    this.#nodes = nodes;
    this.#options = options;
    this.endpoint = nodes.endpoints[0] as string;
    this.#deadline = performance.now() + nodes.timeoutMs;
    if (kind === "read") return;
    this.#idempotencyKey = options.idempotencyKey ?? randomName();
    // A series lets the nodes forget a write once it is answered, but a caller with its own key may repeat it later.
    if (!options.idempotencyKey) this.#series = nodes.idleSeries.pop() ?? { name: randomName(), number: 1 };
  }

  /** Repeats the request until `read` accepts a response. */
  async run<T>(request: Request, read: (connection: Connection) => Promise<T>): Promise<T> {
    for (;;) {
      try {
        const result = await this.once(request, read);
        this.finish();
        return result;
      } catch (error) {
        await this.retryAfter(error);
      }
    }
  }

  async once<T>(request: Request, read: (connection: Connection) => Promise<T>): Promise<T> {
    const connection = await this.open(request);
    try {
      return await read(connection);
    } catch (error) {
      throw error instanceof Failure ? error : Failure.lost(`invalid response: ${error}`);
    } finally {
      connection.close();
    }
  }

  /** Begins the next attempt. The caller closes the connection. */
  async open({ method, target, headers, body }: Request): Promise<Connection> {
    this.#authorization = await this.#currentAuthorization();
    this.#throwIfAborted();
    const all = { ...headers, ...this.#idempotencyHeaders(), authorization: this.#authorization };
    const given = Object.entries(all).filter((header): header is [string, string] => header[1] !== undefined);
    const init = { method, headers: new Headers(given), body: body as BodyInit | undefined };
    // A node that hangs must leave time for another one.
    const shareMs = Math.max(ATTEMPT_MS_MIN, this.#msLeft() / Math.min(2, this.#nodes.endpoints.length));
    const connection = new Connection(Math.min(this.#nodes.attemptTimeoutMs, shareMs), this.#options.signal);
    try {
      await connection.open(this.#nodes.fetch, this.endpoint + target, init);
      return connection;
    } catch (error) {
      connection.close();
      // Callers with a short time limit of their own give up before any attempt finds that the node is frozen.
      if (this.#options.signal?.aborted) this.#nodes.leave(this.endpoint);
      throw error;
    }
  }

  /** Turns to the next endpoint and waits until it may be asked. Throws the caller's error if there is no next attempt. */
  async retryAfter(failure: unknown): Promise<void> {
    if (!(failure instanceof Failure)) throw failure;
    this.maybeApplied ||= failure.isUnknown && this.#idempotencyKey !== undefined;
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
    if (!series || this.#failures > 0 || this.maybeApplied || series.number === SERIES_NUMBER_MAX) return;
    this.#nodes.idleSeries.push({ name: series.name, number: series.number + 1 });
  }

  #idempotencyHeaders(): Record<string, string | undefined> {
    const { idempotencyAgeMs } = this.#options;
    const hasAge = this.maybeApplied || idempotencyAgeMs !== undefined;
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
    const readyAt = (endpoint: string): number => this.#notBefore.get(endpoint) ?? 0;
    this.endpoint = endpoints.reduce((best, next) => (readyAt(next) < readyAt(best) ? next : best));
    return Math.max(0, readyAt(this.endpoint) - performance.now());
  }

  /** The token may have been replaced and revoked while the request was on its way, or its successor may be late. */
  async #expectsToken(): Promise<boolean> {
    this.#tokenDeadline = Math.min(this.#tokenDeadline, performance.now() + TOKEN_WAIT_MS);
    return performance.now() < this.#tokenDeadline || (await this.#currentAuthorization()) !== this.#authorization;
  }

  async #currentAuthorization(): Promise<string | undefined> {
    try {
      return await unlessLate(this.#nodes.authorization(), this.#nodes.timeoutMs, this.#options.signal);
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

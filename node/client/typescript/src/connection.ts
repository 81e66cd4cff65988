// One HTTP request with its response.

import { find, join } from "./bytes.js";
import { Failure, NotSent, type Problem } from "./errors.js";
import { lossyText, toUtf8 } from "./text.js";
import type { Route } from "./transport.js";

/** An event can have all siblings of a key. A longer line is not from Rondo. */
const LINE_BYTES_MAX = 1 << 28;
const LINE_END = toUtf8("\n");
/** Codes with which Node reports that no request was sent. Browsers do not tell. */
const NOT_SENT = /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UND_ERR_CONNECT_TIMEOUT|UNABLE_TO_VERIFY_LEAF_SIGNATURE)$|CERT/;

export interface Request {
  method: string;
  /** The path from `/v1` on, with the query. */
  target: string;
  headers?: Record<string, string | undefined>;
  body?: Uint8Array | string;
  /** Requests of one kind have similar latency. A request without a kind is never hedged. */
  kind?: string;
}

/** Its methods throw only `Failure`. It must be closed. */
export class Connection {
  headers: Headers = new Headers();
  /** How long the node may send nothing. Time that the caller spends between two reads does not count. */
  silenceMs: number;
  /** When the latest part of the response arrived, or else when the request began. */
  receivedAt = performance.now();
  hasResponse = false;
  #body: ReadableStreamDefaultReader<Uint8Array> | undefined;
  #isComplete = false;
  readonly #controller = new AbortController();
  readonly #signal: AbortSignal | undefined;
  #onClose: (() => void) | undefined;
  #failRead: ((reason: unknown) => void) | undefined;

  constructor(silenceMs: number, signal: AbortSignal | undefined, onClose?: () => void) {
    this.silenceMs = silenceMs;
    this.#signal = signal;
    this.#onClose = onClose;
    signal?.addEventListener("abort", this.close);
  }

  readonly close = (): void => {
    this.#signal?.removeEventListener("abort", this.close);
    // Aborting creates an exception with its stack, which is a waste after a complete response.
    if (!this.#isComplete) {
      this.#controller.abort();
      this.#failRead?.(this.#controller.signal.reason);
    }

    this.#onClose?.();
    this.#onClose = undefined;
  };

  /**
   * Closes it from a timer, for callers that react to another response. Such a caller can run inside a callback of
   * Node's HTTP/2 session, where resetting a stream can make Node loop until it runs out of memory (nodejs/node#52952).
   */
  closeSoon(): void {
    this.#signal?.removeEventListener("abort", this.close);
    setTimeout(this.close, 0);
  }

  /** Sends the request, and returns once a response with any status has begun. */
  async send({ endpoint, fetch }: Route, target: string, init: RequestInit): Promise<Pick<Response, "ok" | "status">> {
    // After a redirect, `fetch` would turn a POST into a GET.
    const options: RequestInit = { ...init, redirect: "manual", signal: this.#controller.signal };
    const response = await this.#within(() => fetch(endpoint + target, options));

    this.hasResponse = true;
    this.headers = response.headers;
    this.#body = response.body?.getReader();
    return response;
  }

  /** Sends the request, and returns once a successful response has begun. */
  async open(route: Route, target: string, init: RequestInit): Promise<void> {
    const response = await this.send(route, target, init);
    if (!response.ok) {
      const context = this.headers.get("rondo-context") ?? undefined;
      const problem = { context, ...problemIn(await this.text()), status: response.status };
      const failure = Failure.refused(problem, this.headers.get("retry-after"));
      failure.isFinal = this.headers.get("idempotency-final") !== null;
      throw failure;
    }
    if (this.headers.get("content-type")?.startsWith("text/html")) {
      throw new Failure("the response is a web page, not a Rondo API response", true, false);
    }
  }

  async bytes(): Promise<Uint8Array> {
    const chunks: Uint8Array[] = [];
    for (let chunk = await this.#read(); chunk; chunk = await this.#read()) chunks.push(chunk);
    return join(chunks);
  }

  async text(): Promise<string> {
    return lossyText(await this.bytes());
  }

  /** Yields the complete lines. A last one without a line end was cut off. */
  async *lines(): AsyncGenerator<string, void, undefined> {
    // Each line is decoded at once, because a streaming `TextDecoder` is several times slower.
    let pieces: Uint8Array[] = [];
    let pendingBytes = 0;

    for (let chunk = await this.#read(); chunk; chunk = await this.#read()) {
      let start = 0;
      for (let end = find(chunk, LINE_END); end >= 0; end = find(chunk, LINE_END, start)) {
        pieces.push(chunk.subarray(start, end));
        yield lossyText(join(pieces));
        pieces = [];
        pendingBytes = 0;
        start = end + 1;
      }

      pieces.push(chunk.subarray(start));
      pendingBytes += chunk.length - start;
      if (pendingBytes > LINE_BYTES_MAX) throw new Failure("a line of the response is too long", true, false);
    }
  }

  /** The next chunk of the body, or undefined at its end. */
  async #read(): Promise<Uint8Array | undefined> {
    const body = this.#body;
    const chunk = body && (await this.#within(() => this.#readUntilClosed(body))).value;
    this.#isComplete = chunk === undefined;
    return chunk;
  }

  /** If Node 20 cannot decompress a response that has fully arrived, its read never ends, even after an abort. */
  #readUntilClosed(body: ReadableStreamDefaultReader<Uint8Array>): Promise<ReadableStreamReadResult<Uint8Array>> {
    return new Promise((resolve, reject) => {
      this.#failRead = reject;
      body.read().then(resolve, reject);
    });
  }

  async #within<T>(step: () => Promise<T>): Promise<T> {
    const timer = setTimeout(this.close, this.silenceMs);
    try {
      const result = await step();
      this.receivedAt = performance.now();
      return result;
    } catch (error) {
      throw this.#failureOf(error);
    } finally {
      clearTimeout(timer);
    }
  }

  #failureOf(error: unknown): Failure {
    const cause = (error as { cause?: { code?: string; message?: string } } | undefined)?.cause;
    if (this.#controller.signal.aborted) return Failure.silence(this.silenceMs, !(error instanceof NotSent));

    const maybeSent = !(error instanceof NotSent) && !NOT_SENT.test(cause?.code ?? "");
    return new Failure(cause?.message || cause?.code || String(error), maybeSent, true);
  }
}

/** The error page of a proxy is no problem. */
function problemIn(text: string): Problem {
  try {
    return JSON.parse(text);
  } catch {
    return {};
  }
}

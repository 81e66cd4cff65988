// One HTTP request with its response.

import { Failure, type Problem } from "./errors.js";

/** An event can have all siblings of a key. A longer line is not from Rondo. */
const LINE_CHARACTERS_MAX = 1 << 28;
/** Codes with which Node reports that no request was sent. Browsers do not tell. */
const NOT_SENT = /^(ECONNREFUSED|ENOTFOUND|EAI_AGAIN|UND_ERR_CONNECT_TIMEOUT|UNABLE_TO_VERIFY_LEAF_SIGNATURE)$|CERT/;

export interface Request {
  method: string;
  /** The path from `/v1` on, with the query. */
  target: string;
  headers?: Record<string, string | undefined>;
  body?: Uint8Array | string;
}

/** Its methods throw only `Failure`. It must be closed. */
export class Connection {
  headers: Headers = new Headers();
  /** How long the node may send nothing. Time that the caller spends between two reads does not count. */
  silenceMs: number;
  #body: ReadableStreamDefaultReader<Uint8Array> | undefined;
  readonly #controller = new AbortController();
  readonly #signal: AbortSignal | undefined;

  constructor(silenceMs: number, signal: AbortSignal | undefined) {
    this.silenceMs = silenceMs;
    this.#signal = signal;
    signal?.addEventListener("abort", this.close);
  }

  readonly close = (): void => {
    this.#signal?.removeEventListener("abort", this.close);
    this.#controller.abort();
  };

  /** Sends the request, and returns once a successful response has begun. */
  async open(send: typeof fetch, url: string, init: RequestInit): Promise<void> {
    // After a redirect, `fetch` would turn a POST into a GET.
    const response = await this.#within(() =>
      send(url, { ...init, redirect: "manual", signal: this.#controller.signal }),
    );
    this.headers = response.headers;
    this.#body = response.body?.getReader();
    if (!response.ok) {
      const context = this.headers.get("rondo-context") ?? undefined;
      const problem = { context, ...problemIn(await this.text()), status: response.status };
      throw Failure.refused(problem, this.headers.get("retry-after"));
    }
    if (this.headers.get("content-type")?.startsWith("text/html")) {
      throw new Failure("the response is a web page, not a Rondo API response", true, false);
    }
  }

  async text(): Promise<string> {
    let text = "";
    for await (const piece of this.#pieces()) text += piece;
    return text;
  }

  /** Yields the complete lines. A last one without a line end was cut off. */
  async *lines(): AsyncGenerator<string, void, undefined> {
    let rest = "";
    for await (const piece of this.#pieces()) {
      const lines = piece.split("\n");
      lines[0] = rest + lines[0];
      rest = lines.pop() ?? "";
      if (rest.length > LINE_CHARACTERS_MAX) throw new Failure("a line of the response is too long", true, false);
      yield* lines;
    }
  }

  async *#pieces(): AsyncGenerator<string> {
    const body = this.#body;
    const decoder = new TextDecoder();
    while (body) {
      const { done, value } = await this.#within(() => body.read());
      if (done) return;
      yield decoder.decode(value, { stream: true });
    }
  }

  async #within<T>(step: () => Promise<T>): Promise<T> {
    const timer = setTimeout(this.close, this.silenceMs);
    try {
      return await step();
    } catch (error) {
      if (this.#controller.signal.aborted) throw Failure.lost(`no response for ${Math.round(this.silenceMs)} ms`);
      const cause = (error as { cause?: { code?: string; message?: string } }).cause;
      throw new Failure(cause?.message || cause?.code || String(error), !NOT_SENT.test(cause?.code ?? ""), true);
    } finally {
      clearTimeout(timer);
    }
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

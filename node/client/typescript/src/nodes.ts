// The settings of a client, and what it has learned about its endpoints.

import { Hedging } from "./hedging.js";
import { checkNames, VISIBLE_ASCII } from "./text.js";
import { duration, unlessLate } from "./time.js";
import { Transport } from "./transport.js";

export interface Settings {
  /** An access token, or a function that returns the current one. It is called for each attempt. */
  token?: string | (() => string | Promise<string>);
  /** The time for a request with all its attempts. The default is 30,000. */
  timeoutMs?: number;
  /** The silence after which an attempt fails. The default is 6,000, a second more than a node's own timeout. */
  attemptTimeoutMs?: number;
  /** Whether a late request is also sent to a node that responds. The default is true. */
  hedging?: boolean;
  /** Replaces the global `fetch`, for example to add headers. It then carries all requests, including probes. */
  fetch?: typeof fetch;
}

/** Writes of which each began after the one before it was answered. A key can forget those that are over. */
export interface Series {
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
  readonly transport: Transport;
  /** Undefined if hedging is off. */
  readonly hedging: Hedging | undefined;
  readonly #token: Settings["token"];

  constructor(endpoints: string | readonly string[], settings: Settings) {
    checkNames(settings, ["token", "timeoutMs", "attemptTimeoutMs", "hedging", "fetch"]);
    const { hedging = true } = settings;
    if (typeof hedging !== "boolean") throw new TypeError("hedging must be true or false");

    this.endpoints = (typeof endpoints === "string" ? endpoints.split(",") : endpoints).map(baseUrl);
    if (this.endpoints.length === 0) throw new TypeError("at least one endpoint is required");

    this.timeoutMs = duration(settings.timeoutMs ?? 30_000, "timeoutMs");
    this.attemptTimeoutMs = duration(settings.attemptTimeoutMs ?? 6_000, "attemptTimeoutMs");
    this.transport = new Transport(settings.fetch ?? undefined);
    this.hedging = hedging ? new Hedging() : undefined;
    this.#token = settings.token;
  }

  leave(endpoint: string): void {
    this.endpoints.sort((one, other) => Number(one === endpoint) - Number(other === endpoint));
  }

  prefer(endpoint: string): void {
    this.endpoints.sort((one, other) => Number(other === endpoint) - Number(one === endpoint));
  }

  async authorization(signal: AbortSignal | undefined): Promise<string | undefined> {
    let token = this.#token;
    if (typeof token === "function") token = await unlessLate(Promise.resolve(token()), this.timeoutMs, signal);

    token = token?.trim();
    if (token && !VISIBLE_ASCII.test(token)) throw new TypeError("it may contain only visible ASCII characters");
    return token ? `Bearer ${token}` : undefined;
  }
}

function baseUrl(endpoint: string): string {
  const isPlain = /^\s*https?:\/\/[^/?#@]+(\/[^?#]*)?$/i.test(endpoint);
  if (!isPlain) throw new TypeError("expected an endpoint like http://127.0.0.1:7700, without credentials or a query");
  return new URL(endpoint).href.replace(/\/+$/, "");
}

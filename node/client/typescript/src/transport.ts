// Which connection carries an attempt. `fetch` hides its connections, so each runtime needs its own way to a new one.

import { nodePool, type Pool } from "./node-http.js";
import { ProbeQueue } from "./probe-queue.js";

/** After this many stalls in a row, `fetch` is probably stuck on a dead HTTP/2 connection. */
const STALLS_MAX = 3;
const DETOUR_MS = 60_000;

/** A way to an endpoint. It must be closed. */
export interface Route extends Pool {
  endpoint: string;
  /** Whether it avoids the global `fetch`, and so whatever the program has added to that. */
  bypassesFetch: boolean;
}

interface DenoClient {
  close(): void;
}

/** The attempts that `fetch` has left without a response since its latest response from an endpoint. */
interface Stalls {
  count: number;
  lastAt: number;
  detour?: Pool;
}

/** All clients share it, as they would share the connections of `fetch`. */
let sharedDenoClient: DenoClient | undefined;

export class Transport {
  readonly #customFetch: typeof fetch | undefined;
  readonly #stalls = new Map<string, Stalls>();
  readonly #newConnectionQueues = new Map<string, ProbeQueue>();
  readonly #pooledQueues = new Map<string, ProbeQueue>();

  constructor(customFetch: typeof fetch | undefined) {
    this.#customFetch = customFetch;
  }

  /** The route of an ordinary attempt. */
  pooled(endpoint: string): Route {
    const stalls = this.#stalls.get(endpoint);
    if (stalls?.detour && performance.now() - stalls.lastAt < DETOUR_MS) {
      return { endpoint, fetch: stalls.detour.fetch, bypassesFetch: true, close: keepOpen };
    }
    return this.throughFetch(endpoint);
  }

  throughFetch(endpoint: string): Route {
    return { endpoint, fetch: this.#customFetch ?? globalFetch, bypassesFetch: false, close: keepOpen };
  }

  /** A route whose requests share one new connection. Undefined in browsers, and with a `fetch` setting. */
  newConnection(endpoint: string): Route | undefined {
    if (this.#customFetch) return undefined;

    const client = newDenoClient();
    if (client) {
      const send: Route["fetch"] = (url, init) => fetch(url, { ...init, client } as RequestInit);
      return { endpoint, fetch: send, bypassesFetch: false, close: () => client.close() };
    }

    const pool = nodePool(endpoint, 1);
    return pool && { ...pool, endpoint, bypassesFetch: true };
  }

  newConnectionQueue(endpoint: string): ProbeQueue {
    return queueIn(this.#newConnectionQueues, endpoint, () => this.newConnection(endpoint));
  }

  /** Probes through a pool need pacing too, because it opens a connection whenever it has no idle one. */
  pooledQueue(endpoint: string): ProbeQueue {
    return queueIn(this.#pooledQueues, endpoint, () => this.pooled(endpoint));
  }

  /**
   * Notes that an attempt that began at this time got no response on one route, but did on another.
   *
   * Ending a request closes an HTTP/1.1 connection, but not an HTTP/2 connection. If that one is dead, each call would
   * need a hedge and a handshake. So the client leaves `fetch` for a minute, and uses connections of its own.
   */
  recordStall(stalled: Route, began: number, responsive: Route): void {
    const { endpoint } = stalled;
    if (stalled.bypassesFetch || !responsive.bypassesFetch || responsive.endpoint !== endpoint) return;
    // `fetch` uses HTTP/2 only with TLS.
    if (!endpoint.startsWith("https:")) return;

    const stalls = this.#stalls.get(endpoint) ?? { count: 0, lastAt: Number.NEGATIVE_INFINITY };
    this.#stalls.set(endpoint, stalls);

    // Concurrent attempts stall together, which does not show that their connection is used again.
    if (began < stalls.lastAt) return;
    stalls.count++;
    stalls.lastAt = performance.now();
    if (stalls.count >= STALLS_MAX) stalls.detour ??= nodePool(endpoint, Number.POSITIVE_INFINITY);
  }

  recordResponse(route: Route): void {
    // The connections of a detour close by themselves once they are idle.
    if (!route.bypassesFetch) this.#stalls.delete(route.endpoint);
  }
}

function queueIn(queues: Map<string, ProbeQueue>, endpoint: string, connect: () => Route | undefined): ProbeQueue {
  const queue = queues.get(endpoint) ?? new ProbeQueue(connect);
  queues.set(endpoint, queue);
  return queue;
}

function keepOpen(): void {}

/** Looks up `fetch` for each request, because tests replace it. */
function globalFetch(url: string, init: RequestInit): Promise<Response> {
  if (!url.startsWith("https:")) return fetch(url, init);

  // With TLS, Deno would use HTTP/2, and keep a dead connection.
  sharedDenoClient ??= newDenoClient();
  return fetch(url, sharedDenoClient ? ({ ...init, client: sharedDenoClient } as RequestInit) : init);
}

/** Undefined in other runtimes. */
function newDenoClient(): DenoClient | undefined {
  const { Deno } = globalThis as { Deno?: { createHttpClient?(options: object): DenoClient } };
  try {
    return Deno?.createHttpClient?.({ http1: true, http2: false });
  } catch {
    // Hosted runtimes can have the function, but refuse it.
    return undefined;
  }
}

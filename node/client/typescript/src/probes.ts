// The search for a node that responds, while an attempt is late (docs/clients/overview.md#failover).

import { Connection } from "./connection.js";
import type { ProbeQueue } from "./probe-queue.js";
import type { Route, Transport } from "./transport.js";

const FAST_PROBES = 10;
const FAST_INTERVAL_MS = 50;
const SLOW_INTERVAL_MS = 500;

/**
 * Sends probes until one gets a status below 500. It must be closed.
 *
 * Unanswered probes stay open until then. Each occupies a dead connection of `fetch`, which would otherwise give that
 * connection to the next probe or to the hedge.
 */
export class Probes {
  /** The route of the first probe that succeeds. It stays usable until `close`. */
  readonly found: Promise<Route>;
  readonly #transport: Transport;
  readonly #others: string[];
  readonly #late: string;
  readonly #silenceMs: number;
  /** The queue of the latest probe. */
  #queue: ProbeQueue | undefined;
  /** The probes that have no response yet. */
  readonly #open = new Set<Connection>();
  /** The new connection that has responded, if that ended the search. */
  #foundConnection: Route | undefined;
  #sent = 0;
  #report: (route: Route) => void = () => {};
  #timer: number | undefined;
  #isSearching = true;

  /** Probes the `others` in turn, and then the endpoint of the `late` attempt. */
  constructor(transport: Transport, others: string[], late: string, silenceMs: number) {
    this.#transport = transport;
    this.#others = others;
    this.#late = late;
    this.#silenceMs = silenceMs;
    this.found = new Promise((resolve) => {
      this.#report = resolve;
    });
    this.#sendNext();
  }

  close(): void {
    this.#stop();
    for (const connection of this.#open) connection.closeSoon();
    if (this.#foundConnection) this.#transport.newConnectionQueue(this.#late).passOn(this.#foundConnection);
  }

  #sendNext(): void {
    const other = this.#others[this.#sent % (this.#others.length + 1)];
    this.#queue = other ? this.#transport.pooledQueue(other) : this.#transport.newConnectionQueue(this.#late);
    this.#queue.join(this.#takeTurn);
  }

  readonly #takeTurn = (route: Route | undefined): void => {
    const isLateEndpoint = this.#queue === this.#transport.newConnectionQueue(this.#late);
    this.#scheduleNext();

    if (!route) void this.#probeThroughFetch();
    else if (isLateEndpoint) void this.#probeNewConnection(route);
    else void this.#probeOtherEndpoint(route);
  };

  #scheduleNext(): void {
    this.#sent++;
    this.#timer = setTimeout(() => this.#sendNext(), this.#sent < FAST_PROBES ? FAST_INTERVAL_MS : SLOW_INTERVAL_MS);
  }

  async #probeOtherEndpoint(route: Route): Promise<void> {
    const status = await this.#probe(route);
    this.#accept(route, status);

    // A pool can carry many hedges at once, so the next caller need not wait for this one's.
    if (status !== undefined) this.#transport.pooledQueue(route.endpoint).passOn(route);
  }

  async #probeThroughFetch(): Promise<void> {
    const route = this.#transport.throughFetch(this.#late);
    this.#accept(route, await this.#probe(route));
  }

  async #probeNewConnection(route: Route): Promise<void> {
    const status = await this.#probe(route);
    if (this.#accept(route, status)) {
      this.#foundConnection = route;
      return;
    }
    route.close();

    // A new connection can fail where `fetch` works, for example if only the global dispatcher knows the CA.
    if (status === undefined && this.#isSearching) await this.#probeThroughFetch();
  }

  /** Returns the status, or undefined if there is no complete response. */
  async #probe(route: Route): Promise<number | undefined> {
    const connection = new Connection(this.#silenceMs, undefined);
    this.#open.add(connection);

    try {
      // Without `no-store`, a browser makes a GET wait for an earlier one with the same URL.
      const init: RequestInit = { method: "GET", headers: new Headers(), cache: "no-store" };
      const { status } = await connection.send(route, "/readyz", init);

      // The connection is free for the hedge only after the whole response.
      await connection.bytes();
      return status;
    } catch {
      return undefined;
    } finally {
      connection.close();
      this.#open.delete(connection);
    }
  }

  /** Ends the search if this is the first probe that has succeeded. */
  #accept(route: Route, status: number | undefined): boolean {
    if (status === undefined || status >= 500 || !this.#isSearching) return false;
    this.#stop();
    this.#report(route);
    return true;
  }

  #stop(): void {
    this.#isSearching = false;
    clearTimeout(this.#timer);
    this.#queue?.leave(this.#takeTurn);
  }
}

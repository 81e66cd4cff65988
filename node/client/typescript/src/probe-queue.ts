// Paces the probes to one endpoint, each of which can open a connection.
//
// When a node freezes, all callers are late at once. If each opened a connection every 50 ms, the TLS handshakes would
// saturate the event loop, which makes every probe late and causes still more handshakes. So callers wait for their
// turn, and a route that has responded is passed on to the next one.

import type { Route } from "./transport.js";

const INTERVAL_MS = 50;
const CONNECTIONS_PER_INTERVAL = 4;

/** Gets undefined if the runtime cannot open a new connection. */
export type Waiter = (route: Route | undefined) => void;

export class ProbeQueue {
  readonly #connect: () => Route | undefined;
  /** In the order of their arrival. */
  readonly #waiters = new Set<Waiter>();
  #intervalEnd = 0;
  #opened = 0;
  #timer: number | undefined;

  constructor(connect: () => Route | undefined) {
    this.#connect = connect;
  }

  /** The waiter may be called at once. */
  join(waiter: Waiter): void {
    this.#waiters.add(waiter);
    this.#serve();
  }

  leave(waiter: Waiter): void {
    this.#waiters.delete(waiter);
    if (this.#waiters.size === 0) clearTimeout(this.#timer);
  }

  /** Takes a route that has responded, and closes it unless someone waits. */
  passOn(route: Route): void {
    const [next] = this.#waiters;
    if (!next) {
      route.close();
      return;
    }

    this.leave(next);
    next(route);
  }

  #serve(): void {
    clearTimeout(this.#timer);

    const now = performance.now();
    if (now >= this.#intervalEnd) {
      this.#intervalEnd = now + INTERVAL_MS;
      this.#opened = 0;
    }

    for (const waiter of this.#waiters) {
      if (this.#opened === CONNECTIONS_PER_INTERVAL) {
        this.#timer = setTimeout(() => this.#serve(), Math.ceil(this.#intervalEnd - now));
        return;
      }

      const route = this.#connect();
      if (route) this.#opened++;
      this.#waiters.delete(waiter);
      waiter(route);
    }
  }
}

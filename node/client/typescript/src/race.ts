// Races a late attempt against its hedge (docs/clients/overview.md#failover). `Hedging` has the policy.

import { type Attempt, type Reader, type Verdict, verdictOfError } from "./attempt.js";
import { Failure } from "./errors.js";
import { DELAY_MS_MIN, type Hedging } from "./hedging.js";
import type { Nodes } from "./nodes.js";
import { Probes } from "./probes.js";
import { within } from "./time.js";
import type { Route } from "./transport.js";

/** How long the rejection of a hedge waits for the first attempt, which may still succeed. */
const GRACE_MS_MIN = 300;
/** How often a late attempt asks the budget again. */
const ADMISSION_INTERVAL_MS = 20;
const RANK: Record<Verdict, number> = { failure: 0, rejection: 1, "final-rejection": 2, success: 3 };

export interface RacePlan<T> {
  /** Requests of one kind have similar latency. */
  kind: string;
  isWrite: boolean;
  /** Whether a rejection waits until the other attempt has ended. */
  needsCertainty: boolean;
  reader: Reader<T>;
  /** The endpoints that the hedge may use, besides that of the first attempt. */
  otherEndpoints(): string[];
  sendHedge(route: Route): Attempt<T>;
}

export interface Outcome<T> {
  winner: Attempt<T>;
  /** The other attempt, if there was a hedge. It may have written something that the winner does not report. */
  loser?: Attempt<T>;
}

export class Race<T> {
  readonly #nodes: Nodes;
  readonly #hedging: Hedging;
  readonly #first: Attempt<T>;
  readonly #plan: RacePlan<T>;
  #fixedDelayMs: number | undefined;

  constructor(nodes: Nodes, hedging: Hedging, first: Attempt<T>, plan: RacePlan<T>) {
    this.#nodes = nodes;
    this.#hedging = hedging;
    this.#first = first;
    this.#plan = plan;
  }

  async run(): Promise<Outcome<T>> {
    const mayHedge = await this.#admission();
    const outcome = mayHedge ? await this.#probeAndHedge() : { winner: this.#first };

    // Only the winner counts, so a frozen node does not raise the delay, but a slow cluster does.
    const { winner } = outcome;
    if (this.#verdict(winner) !== "failure") this.#hedging.recordResponse(this.#plan.kind, winner.latencyMs ?? 0);
    return outcome;
  }

  /** Resolves to true once the first attempt is late and may have a hedge, or to false once it has ended. */
  #admission(): Promise<boolean> {
    const { route, connection, ended } = this.#first;
    return new Promise((resolve) => {
      const check = (): void => {
        const now = performance.now();
        const silentMs = now - connection.receivedAt;
        const delayMs = this.#delayMs();

        if (silentMs < delayMs) timer = setTimeout(check, Math.ceil(delayMs - silentMs));
        else if (this.#hedging.admit({ endpoint: route.endpoint, silentMs, delayMs }, now)) resolve(true);
        else timer = setTimeout(check, ADMISSION_INTERVAL_MS);
      };

      // Most attempts end before the shortest delay, and never need the percentile.
      let timer = setTimeout(check, DELAY_MS_MIN);
      void ended.then(() => {
        clearTimeout(timer);
        resolve(false);
      });
    });
  }

  /** It is computed once. The recovery of other callers slows the client down, and must not postpone this one's. */
  #delayMs(): number {
    this.#fixedDelayMs ??= this.#hedging.delayMs(this.#plan.kind);
    return this.#fixedDelayMs;
  }

  async #probeAndHedge(): Promise<Outcome<T>> {
    const first = this.#first;
    const { silenceMs } = first.connection;
    const probes = new Probes(this.#nodes.transport, this.#plan.otherEndpoints(), first.route.endpoint, silenceMs);

    try {
      const route = await Promise.race([first.ended.then(() => undefined), probes.found]);
      if (!route) {
        // The attempt has won its race against the probes.
        if (this.#verdict(first) !== "failure") this.#hedging.recordWin(first.route.endpoint);
        return { winner: first };
      }

      const hedge = this.#plan.sendHedge(route);
      await this.#awaitResults(hedge);

      // Unlike `fetch`, a connection of the client's own reports whether the request was sent at all.
      if (first.route.bypassesFetch) {
        first.connection.close();
        await first.ended;
      }
      first.abandon();
      hedge.abandon();

      const hasHedgeWon = RANK[this.#verdict(hedge)] > RANK[this.#verdict(first)];
      return hasHedgeWon ? { winner: hedge, loser: first } : { winner: first, loser: hedge };
    } finally {
      probes.close();
    }
  }

  /** Waits for the faster attempt, and for the other one if that can still change the result. */
  async #awaitResults(hedge: Attempt<T>): Promise<void> {
    const first = this.#first;
    const faster = await Promise.race([first.ended, hedge.ended]);
    const slower = faster === first ? hedge : first;
    const verdict = this.#verdict(faster);

    // A hedge must not fail a call that would have succeeded without it, and it can save one that would have failed.
    if (verdict === "failure") {
      this.#nodes.leave(faster.route.endpoint);
      await slower.ended;
      return;
    }

    // Other calls must leave a frozen node now, even if this one still waits for it.
    this.#recordFaster(faster, hedge);
    if (verdict === "success" || verdict === "final-rejection") return;

    // The node of a hedge has just responded to the probe, so it is worth the wait.
    if (slower === hedge || this.#plan.needsCertainty) {
      await slower.ended;
      return;
    }

    await within(first.ended, Math.max(GRACE_MS_MIN, this.#delayMs(), 2 * (hedge.latencyMs ?? 0)));
  }

  #recordFaster(faster: Attempt<T>, hedge: Attempt<T>): void {
    this.#hedging.recordWin(faster.route.endpoint);
    if (faster !== hedge) return;

    // If both attempts went to the same endpoint, the loss replaces the win.
    const { route, began } = this.#first;
    this.#hedging.recordLoss(route.endpoint, performance.now());
    this.#nodes.leave(route.endpoint);
    this.#nodes.prefer(hedge.route.endpoint);
    this.#nodes.transport.recordStall(route, began, hedge.route);
  }

  /** An attempt that still runs counts as a failure. */
  #verdict({ result, route }: Attempt<T>): Verdict {
    const verdict =
      result instanceof Failure ? verdictOfError(result) : (this.#plan.reader.verdict?.(result) ?? "success");

    // The program may add credentials in the global `fetch`, so only the first attempt can tell whether it has access.
    const isDenied = result instanceof Failure && [401, 403].includes(result.problem.status ?? 0);
    if (isDenied && route.bypassesFetch && !this.#first.route.bypassesFetch) return "failure";

    // The other attempt of a read has no effect to wait for. A missing key is one such rejection.
    if (verdict === "rejection" && !this.#plan.isWrite) return "success";
    return verdict;
  }
}

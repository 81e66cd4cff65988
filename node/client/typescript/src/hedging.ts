// When an attempt is late, and whether it may have a hedge (docs/clients/overview.md#failover). This file does no I/O.

/** Leaves a node time for its own hedge, which is cheaper. */
export const DELAY_MS_MIN = 50;
const DELAY_MS_UNMEASURED = 100;
const SAMPLES_MAX = 64;
const KINDS_MAX = 1024;
/** The budget is counted in responses: this many pay for one hedge. */
const HEDGE_COST = 64;
const BUDGET_MAX = 4 * HEDGE_COST;
const FREE_AFTER_LOSS_MS = 10_000;
const OVERDRAFT_INTERVAL_MS = 250;

/** An attempt that has been silent for at least its delay. */
export interface LateAttempt {
  endpoint: string;
  silentMs: number;
  delayMs: number;
}

/** What a client has measured, and how many hedges it may still send. */
export class Hedging {
  /** The latest latencies of each kind of request. */
  readonly #latencies = new Map<string, number[]>();
  /** Has the endpoints that have lost their latest race. */
  readonly #lostAt = new Map<string, number>();
  readonly #overdrawnAt = new Map<string, number>();
  #budget = BUDGET_MAX;

  /** The silence after which a request is late: twice the 90th percentile of its kind. */
  delayMs(kind: string): number {
    const samples = this.#latencies.get(kind);
    if (!samples) return DELAY_MS_UNMEASURED;

    const sorted = Float64Array.from(samples).sort();
    const percentile = sorted[Math.floor(((sorted.length - 1) * 9) / 10)] as number;
    return Math.max(DELAY_MS_MIN, 2 * percentile);
  }

  recordResponse(kind: string, latencyMs: number): void {
    this.#budget = Math.min(BUDGET_MAX, this.#budget + 1);

    let samples = this.#latencies.get(kind);
    if (!samples) {
      if (this.#latencies.size === KINDS_MAX) this.#latencies.clear();
      samples = [];
      this.#latencies.set(kind, samples);
    }

    samples.push(latencyMs);
    if (samples.length > SAMPLES_MAX) samples.shift();
  }

  recordWin(endpoint: string): void {
    this.#lostAt.delete(endpoint);
  }

  recordLoss(endpoint: string, now: number): void {
    this.#lostAt.set(endpoint, now);
  }

  /** Whether the attempt may have a hedge. Charges the budget if so. */
  admit({ endpoint, silentMs, delayMs }: LateAttempt, now: number): boolean {
    // Another hedge has shown that a node or a connection is at fault, and not the whole cluster.
    if (msSince(this.#lostAt.get(endpoint), now) < FREE_AFTER_LOSS_MS) return true;

    if (this.#budget >= HEDGE_COST) {
      this.#budget -= HEDGE_COST;
      return true;
    }

    // While all callers wait for a frozen node, no response refills the budget.
    if (silentMs < Math.max(OVERDRAFT_INTERVAL_MS, 2 * delayMs)) return false;
    if (msSince(this.#overdrawnAt.get(endpoint), now) < OVERDRAFT_INTERVAL_MS) return false;
    this.#overdrawnAt.set(endpoint, now);
    return true;
  }
}

function msSince(time: number | undefined, now: number): number {
  return time === undefined ? Number.POSITIVE_INFINITY : now - time;
}

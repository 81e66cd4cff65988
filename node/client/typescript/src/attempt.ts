// One attempt of a request, from its start to its result.

import { Connection } from "./connection.js";
import { Failure } from "./errors.js";
import type { Route } from "./transport.js";

/** What a result is worth in a race. Only a success or a final rejection ends one at once. */
export type Verdict = "success" | "final-rejection" | "rejection" | "failure";

/** How a call gets its result from a response with a successful status. */
export interface Reader<T> {
  /** It has no other effect, because it can run for both attempts of a race. */
  read(connection: Connection): Promise<T>;
  /** Needed only if such a response can still have errors, as that of a batch does. */
  verdict?(result: T): Verdict;
}

export interface AttemptPlan {
  target: string;
  init: RequestInit;
  silenceMs: number;
  signal: AbortSignal | undefined;
}

/** The result of an attempt that still runs, or that a race has just abandoned. */
const UNFINISHED = Failure.lost("another node responded first");

/** The constructor sends the request. */
export class Attempt<T> {
  readonly route: Route;
  readonly connection: Connection;
  readonly began = performance.now();
  /** Resolves to this attempt once it has a `result`, and never rejects. */
  readonly ended: Promise<Attempt<T>>;
  result: T | Failure = UNFINISHED;
  /** Undefined while the attempt runs. */
  latencyMs: number | undefined;
  #isAbandoned = false;

  constructor(route: Route, plan: AttemptPlan, reader: Reader<T>) {
    this.route = route;
    this.connection = new Connection(plan.silenceMs, plan.signal);
    this.ended = this.#run(plan, reader);
  }

  /** Closes the connection, so that a frozen node can drop the request when it wakes up. The result is then final. */
  abandon(): void {
    this.#isAbandoned = true;
    if (this.latencyMs === undefined) this.connection.closeSoon();
  }

  async #run({ target, init }: AttemptPlan, reader: Reader<T>): Promise<Attempt<T>> {
    let result: T | Failure;
    try {
      await this.connection.open(this.route, target, init);
      result = await reader.read(this.connection);
    } catch (error) {
      result = error instanceof Failure ? error : Failure.lost(`invalid response: ${error}`);
    }

    this.connection.close();
    if (!this.#isAbandoned) this.result = result;
    this.latencyMs = performance.now() - this.began;
    return this;
  }
}

export function verdictOfError({ isRetryable, isUnknown, isFinal }: Failure): Verdict {
  if (isFinal) return "final-rejection";
  return isRetryable || isUnknown ? "failure" : "rejection";
}

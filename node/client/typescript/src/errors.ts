// What calls throw. Invalid arguments are a plain TypeError, and nothing is sent.

/** A node's description of an error (RFC 9457). The line of a batch or transaction has one too. */
export interface Problem {
  type?: string;
  status?: number;
  detail?: string;
  outcome?: string;
  [member: string]: unknown;
}

export interface ErrorDetails {
  problem?: Problem;
  maybeApplied?: boolean;
  cause?: unknown;
}

/** A call has failed. */
export class RondoError extends Error {
  override name = "RondoError";
  /** Empty if no node has answered. */
  readonly problem: Problem;
  /** Whether the write may have taken effect, or may still do so. If this is false, it never will. */
  readonly maybeApplied: boolean;

  constructor(message: string, { problem = {}, maybeApplied = false, cause }: ErrorDetails = {}) {
    super(maybeApplied ? `${message}; the write may have been applied` : message, cause ? { cause } : {});
    this.problem = problem;
    this.maybeApplied = maybeApplied;
  }
}

/** No node has carried out the request before the timeout. */
export class Unavailable extends RondoError {
  override name = "Unavailable";
}

/** A condition does not hold, a sum is out of bounds, or a JSON Patch does not apply. */
export class ConditionFailed extends RondoError {
  override name = "ConditionFailed";
}

/** The key has siblings, but a single value was needed. */
export class Conflict extends RondoError {
  override name = "Conflict";
}

/** The caller's signal has ended the call. Its reason is the `cause`. */
export class Aborted extends RondoError {
  override name = "AbortError";

  constructor(maybeApplied: boolean, signal: AbortSignal | undefined) {
    super("the call was aborted", { maybeApplied, cause: signal?.reason });
  }
}

const RETRYABLE = [408, 429, 500, 502, 503, 504, 507];

/** The name of a problem, such as `no-such-key`. */
export function kindOf(problem: Problem): string {
  return String(problem.type).replace("urn:rondo:problem:", "");
}

/** A request ended before its connection was open. */
export class NotSent extends Error {}

/** The failure of one attempt. It never reaches the caller, who gets the result of all attempts. */
export class Failure extends Error {
  /** Whether the attempt timed out. */
  isSilence = false;
  /** Whether the node says that no attempt of the write was applied, and that none will be. */
  isFinal = false;

  constructor(
    message: string,
    /** Whether this attempt may have been carried out. */
    readonly isUnknown: boolean,
    readonly isRetryable: boolean,
    readonly problem: Problem = {},
    readonly retryAfterMs: number = 0,
  ) {
    super(message);
  }

  /** A response that did not arrive, or not completely. */
  static lost(message: string): Failure {
    return new Failure(message, true, true);
  }

  static silence(ms: number, maybeSent: boolean): Failure {
    const failure = new Failure(`no response for ${Math.round(ms)} ms`, maybeSent, true);
    failure.isSilence = true;
    return failure;
  }

  /** An error response. That of a proxy has only a status, and the line of a batch has no `Retry-After`. */
  static refused(problem: Problem, retryAfter: string | null = null): Failure {
    const status = problem.status ?? 502;
    const isUnknown = problem.outcome ? problem.outcome === "unknown" : status >= 500;
    const isRetryable = RETRYABLE.includes(status) && kindOf(problem) !== "outcome-forgotten";
    const seconds = Number(retryAfter) || (status === 429 ? 1 : 0);
    const message = `${status} ${problem.detail ?? "(not a response from Rondo)"}`;
    return new Failure(message, isUnknown, isRetryable, problem, seconds * 1000);
  }

  toError(endpoint: string, maybeApplied: boolean): RondoError {
    return new (this.#errorClass())(`${endpoint}: ${this.message}`, { problem: this.problem, maybeApplied });
  }

  #errorClass(): typeof RondoError {
    switch (kindOf(this.problem)) {
      case "condition-failed":
      case "out-of-bounds":
      case "patch-failed":
        return ConditionFailed;
      case "siblings":
        return Conflict;
      default:
        return this.isRetryable ? Unavailable : RondoError;
    }
  }
}

// Clocks and pauses.

const PAUSE_MS_MIN = 20;
const PAUSE_MS_MAX = 2000;
/** A timer with a longer delay fires at once. */
const TIMER_MS_MAX = 2 ** 31 - 1;

export function duration(ms: number, name: string): number {
  if (typeof ms !== "number" || !(ms > 0)) throw new TypeError(`${name} must be a positive number`);
  return Math.min(ms, TIMER_MS_MAX);
}

export function backoffMs(failures: number): number {
  return (0.5 + Math.random() / 2) * Math.min(PAUSE_MS_MAX, PAUSE_MS_MIN * 2 ** failures);
}

/**
 * Returns a function that tells the milliseconds since now. A retry that understates its age can count twice. The
 * monotonic clock stops while a laptop sleeps, and the wall clock can be set back, so this takes the larger of both.
 */
export function stopwatch(): () => number {
  const monotonic = performance.now();
  const wall = Date.now();
  return () => Math.max(performance.now() - monotonic, Date.now() - wall);
}

/** Waits for this time, or until the signal aborts. */
export function pause(ms: number, signal: AbortSignal | undefined): Promise<void> {
  return new Promise((resolve) => {
    const end = (): void => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", end);
      resolve();
    };
    const timer = setTimeout(end, signal?.aborted ? 0 : Math.min(Math.ceil(ms), TIMER_MS_MAX));
    signal?.addEventListener("abort", end);
  });
}

/** Waits for the promise, but no longer than this time. */
export function within(promise: Promise<unknown>, ms: number): Promise<void> {
  return unlessLate(promise, Math.min(ms, TIMER_MS_MAX), undefined).then(ignore, ignore);
}

function ignore(): void {}

/** Stops waiting for the promise after this time, or when the signal aborts. */
export function unlessLate<T>(promise: Promise<T>, ms: number, signal: AbortSignal | undefined): Promise<T> {
  return new Promise((resolve, reject) => {
    const fail = (): void => {
      end();
      reject(new Error("timed out"));
    };
    const end = (): void => {
      clearTimeout(timer);
      signal?.removeEventListener("abort", fail);
    };
    const timer = setTimeout(fail, signal?.aborted ? 0 : ms);
    signal?.addEventListener("abort", fail);
    promise.then(resolve, reject).finally(end);
  });
}

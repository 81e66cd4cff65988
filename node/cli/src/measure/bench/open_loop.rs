//! The schedule of `rondo bench --rate`: requests are due at fixed times, whether or not the nodes keep up.
//!
//! A *closed loop* waits for a slow response before it sends the next request. It leaves out exactly the requests that
//! would also have been slow (coordinated omission; Tene, "How NOT to Measure Latency"). In an *open loop*, request n
//! is due n/rate seconds after the start. The next free connection sends it, and its latency counts from the due time.
//!
//! One thread calls `run_schedule`, which adds a semaphore permit as each request falls due. The connections call
//! `next`, which takes a permit.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;

/// How often the end of a schedule checks whether the last requests have started.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// The schedule of an open loop.
#[derive(Debug)]
pub(crate) struct OpenLoop {
    per_second: f64,

    /// The number of requests in the whole run.
    count: u64,

    /// Has one permit for each request that is due and has not started.
    due: Semaphore,

    /// The number of requests that have started.
    started: AtomicU64,
}

impl OpenLoop {
    pub(crate) fn new(per_second: u32, count: u64) -> Arc<Self> {
        Arc::new(Self { per_second: per_second.into(), count, due: Semaphore::new(0), started: AtomicU64::new(0) })
    }

    /// Returns the time from the start of the run until the request with this number is due.
    pub(crate) fn offset(&self, number: u64) -> Duration {
        Duration::from_secs_f64(number as f64 / self.per_second)
    }

    /// Waits until the next request is due, and marks it as started. Returns its number, or `None` at the end.
    pub(crate) async fn next(&self) -> Option<u64> {
        let permit = self.due.acquire().await.ok()?;
        permit.forget();

        let number = self.started.fetch_add(1, Ordering::Relaxed);
        (number < self.count).then_some(number)
    }

    /// Releases each request when it is due. Gives up those that have not started `timeout` after the last one was due,
    /// and returns their number.
    ///
    /// This blocks, and needs its own thread: a runtime's timers are accurate to a millisecond, but a thread's sleep to
    /// about 60 µs.
    pub(crate) fn run_schedule(&self, begin: Instant, timeout: Duration) -> u64 {
        self.release_all(begin);

        // Wait for `started`, not for the last permit to be taken: a permit may already belong to a connection that has
        // not woken up, and closing the semaphore would revoke it.
        let deadline = Instant::now() + timeout;
        while self.started.load(Ordering::Relaxed) < self.count && Instant::now() < deadline {
            std::thread::sleep(CHECK_INTERVAL);
        }
        self.due.close();

        // After the swap, `next` returns `None` even to a connection that has just got a permit. So each request has
        // either started, or is counted here.
        let started = self.started.swap(self.count, Ordering::Relaxed);
        self.count.saturating_sub(started)
    }

    /// Adds a permit for each request at its due time, and returns after the last one.
    fn release_all(&self, begin: Instant) {
        let mut released = 0;

        while released < self.count {
            let elapsed = begin.elapsed();
            let released_before = released;
            while released < self.count && self.offset(released) <= elapsed {
                released += 1;
            }
            self.due.add_permits((released - released_before) as usize);

            if released < self.count {
                let until_next = self.offset(released).saturating_sub(begin.elapsed());
                std::thread::sleep(until_next);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn requests_fall_due_at_their_times_and_not_before() {
        let (open_loop, begin) = (OpenLoop::new(1_000, 20), Instant::now());
        let keeping = std::thread::spawn({
            let open_loop = open_loop.clone();
            move || open_loop.run_schedule(begin, Duration::from_secs(20))
        });
        let mut begun = 0;
        while let Some(number) = open_loop.next().await {
            assert_eq!(number, begun);
            assert!(begin.elapsed() >= open_loop.offset(begun), "request {begun} started early");
            begun += 1;
        }
        assert_eq!((begun, keeping.join().unwrap()), (20, 0));
    }

    #[tokio::test]
    async fn requests_that_never_begin_are_counted() {
        let open_loop = OpenLoop::new(1_000_000, 10);
        assert_eq!(open_loop.run_schedule(Instant::now(), Duration::ZERO), 10);
        assert_eq!(open_loop.next().await, None, "the run has ended");
        assert_eq!(open_loop.offset(500_000), Duration::from_millis(500));
    }
}

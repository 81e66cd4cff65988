//! Open loop: requests are due at fixed times, whether or not the nodes keep up.
//!
//! A closed loop waits for a slow response before it sends the next request. It leaves out exactly the requests that
//! would also have been slow (coordinated omission; Tene, "How NOT to Measure Latency"). Here request n is due n/rate
//! seconds after the start. The next free connection sends it, and its latency counts from the due time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use tokio::sync::Semaphore;

/// Interval for checking whether the last due requests have started.
const CHECK_INTERVAL: Duration = Duration::from_millis(1);

/// The schedule of an open loop.
#[derive(Debug)]
pub(crate) struct OpenLoop {
    per_second: f64,
    count: u64,
    /// Has one permit for each request that is due and not started.
    due: Semaphore,
    begun: AtomicU64,
}

impl OpenLoop {
    pub(crate) fn new(per_second: u32, count: u64) -> Arc<Self> {
        Arc::new(Self { per_second: per_second.into(), count, due: Semaphore::new(0), begun: AtomicU64::new(0) })
    }

    /// Returns the time from the start of the run until a request is due.
    pub(crate) fn offset(&self, number: u64) -> Duration {
        Duration::from_secs_f64(number as f64 / self.per_second)
    }

    /// Waits until the next request is due and marks it as started. Returns its number, or `None` at the end.
    pub(crate) async fn next(&self) -> Option<u64> {
        self.due.acquire().await.ok()?.forget();
        let number = self.begun.fetch_add(1, Ordering::Relaxed);
        (number < self.count).then_some(number)
    }

    /// Releases each request when it is due. It runs on its own thread, because a runtime's timers are accurate to a
    /// millisecond and a thread's sleep to about 60 µs. Gives up the requests that have not started `patience` after
    /// the last one was due, and returns their number.
    pub(crate) fn keep(&self, begin: Instant, patience: Duration) -> u64 {
        let mut number = 0;
        while number < self.count {
            let now = begin.elapsed();
            let before = number;
            while number < self.count && self.offset(number) <= now {
                number += 1;
            }
            self.due.add_permits((number - before) as usize);
            if number < self.count {
                std::thread::sleep(self.offset(number).saturating_sub(begin.elapsed()));
            }
        }
        let end = Instant::now() + patience;
        // Wait for `begun`, not for the last permit to be taken: a permit may already belong to a connection that has
        // not woken up, and closing the semaphore would revoke it.
        while self.begun.load(Ordering::Relaxed) < self.count && Instant::now() < end {
            std::thread::sleep(CHECK_INTERVAL);
        }
        self.due.close();
        // From here on no request can start. Each request has either started or is counted here.
        self.count.saturating_sub(self.begun.swap(self.count, Ordering::Relaxed))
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
            move || open_loop.keep(begin, Duration::from_secs(20))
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
        assert_eq!(open_loop.keep(Instant::now(), Duration::ZERO), 10);
        assert_eq!(open_loop.next().await, None, "the run has ended");
        assert_eq!(open_loop.offset(500_000), Duration::from_millis(500));
    }
}

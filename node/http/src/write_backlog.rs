//! Refuses a write that would have to wait for more than a second (`docs/decisions/0050-a-second-of-writes.md`).
//!
//! The fixed limits of [`admission`](crate::admission) protect the memory. A slow disk needs many seconds for that much. Each
//! write then ends after its deadline, and the disk works for nobody. So the limit here is what this node has completed in
//! its best recent second. By Little's law, a write then waits for about a second.

use std::time::Duration;

use parking_lot::Mutex;

/// What a write costs besides its value, in bytes.
const WRITE_BYTES: u64 = 4 << 10;
/// This many writes, and this many bytes, may always be in flight.
const WRITES_MIN: u64 = 16;
const BYTES_MIN: u64 = 512 << 10;
/// A burst is admitted for this long, because it has yet to show what the node can do.
const BURST: Duration = Duration::from_millis(250);
/// The number of seconds whose best one counts. So a short stall does not lower the limit.
const SECONDS: usize = 10;
const SECOND: Duration = Duration::from_secs(1);

/// The writes that this node coordinates for its clients.
#[derive(Debug, Default)]
pub(crate) struct WriteBacklog(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    writes: u64,
    bytes: u64,
    /// Since when more than the minimum is in flight.
    long_since: Option<Duration>,
    last_refusal: Option<Duration>,
    second_began: Duration,
    /// The bytes of successful writes in this second and in those before it.
    completed: [u64; SECONDS],
}

/// A write in flight, until this is dropped.
#[derive(Debug)]
pub(crate) struct AdmittedWrite<'a> {
    backlog: &'a WriteBacklog,
    bytes: u64,
    pub(crate) has_succeeded: bool,
}

impl WriteBacklog {
    /// Admits a write, unless those in flight are a second's work. `now` is of a monotonic clock.
    pub(crate) fn admit(&self, value_bytes: usize, now: Duration) -> Option<AdmittedWrite<'_>> {
        let mut state = self.0.lock();
        state.advance(now);
        if state.is_full(now) {
            state.last_refusal = Some(now);
            return None;
        }
        let bytes = WRITE_BYTES + value_bytes as u64;
        state.writes += 1;
        state.bytes += bytes;
        Some(AdmittedWrite { backlog: self, bytes, has_succeeded: false })
    }
}

impl State {
    fn advance(&mut self, now: Duration) {
        let seconds = now.saturating_sub(self.second_began).as_secs().min(SECONDS as u64) as usize;
        if seconds > 0 {
            self.completed.rotate_right(seconds);
            self.completed[..seconds].fill(0);
            self.second_began = now;
        }
    }

    fn is_full(&mut self, now: Duration) -> bool {
        if self.writes < WRITES_MIN || self.bytes < BYTES_MIN {
            self.long_since = None;
            return false;
        }
        let is_burst = now < *self.long_since.get_or_insert(now) + BURST;
        let is_overloaded = self.last_refusal.is_some_and(|last| now < last + SECOND * SECONDS as u32);
        if is_burst && !is_overloaded {
            return false;
        }
        let best = self.completed.into_iter().max().unwrap_or(0);
        // The load may have begun within this second.
        let so_far = now.saturating_sub(self.second_began.max(self.long_since.unwrap_or(now))).max(BURST);
        let expected = if is_overloaded { 0.0 } else { self.completed[0] as f64 / so_far.as_secs_f64() };
        self.bytes >= best.max(expected as u64)
    }
}

impl Drop for AdmittedWrite<'_> {
    fn drop(&mut self) {
        let mut state = self.backlog.0.lock();
        state.writes -= 1;
        state.bytes -= self.bytes;
        state.completed[0] += if self.has_succeeded { self.bytes } else { 0 };
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const STEP: Duration = Duration::from_millis(10);

    /// What became of the writes in some time.
    #[derive(Debug, Default)]
    struct Seen {
        completed: usize,
        refused: usize,
        longest: Duration,
    }

    /// A disk that completes writes in the order of their arrival.
    struct Disk<'a> {
        backlog: &'a WriteBacklog,
        queue: VecDeque<(Duration, AdmittedWrite<'a>)>,
        now: Duration,
    }

    impl<'a> Disk<'a> {
        fn new(backlog: &'a WriteBacklog) -> Self {
            Self { backlog, queue: VecDeque::new(), now: Duration::from_secs(100) }
        }

        /// In each step of 10 ms, `arriving` writes arrive and `completed` ones are done.
        fn run(&mut self, steps: usize, arriving: usize, completed: usize) -> Seen {
            let mut seen = Seen::default();
            for _ in 0..steps {
                for _ in 0..arriving {
                    match self.backlog.admit(1_000, self.now) {
                        Some(write) => self.queue.push_back((self.now, write)),
                        None => seen.refused += 1,
                    }
                }
                self.now += STEP;
                for (arrived, mut write) in self.queue.drain(..completed.min(self.queue.len())) {
                    write.has_succeeded = true;
                    (seen.completed, seen.longest) = (seen.completed + 1, seen.longest.max(self.now - arrived));
                }
            }
            seen
        }
    }

    #[test]
    fn in_an_overload_the_disk_stays_busy_and_no_write_waits_much_longer_than_a_second() {
        let backlog = WriteBacklog::default();
        let mut disk = Disk::new(&backlog);
        assert!(disk.run(300, 40, 5).longest < 3 * SECOND, "the first burst");
        let seen = disk.run(6_000, 40, 5);
        assert!(seen.completed == 6_000 * 5 && seen.longest <= SECOND + 2 * STEP, "{seen:?}");
        disk.run(100, 1, 5);
        assert_eq!(disk.run(500, 4, 5).refused, 0);
    }

    #[test]
    fn a_burst_and_a_short_stall_are_no_overload() {
        let backlog = WriteBacklog::default();
        let mut disk = Disk::new(&backlog);
        assert_eq!(disk.run(1, 3_000, 0).refused + disk.run(300, 50, 50).refused, 0, "3,000 clients at once");
        disk.run(100, 0, 50);
        assert_eq!(disk.run(90, 50, 0).refused, 0, "a stall of 0.9 s");
        assert!(disk.run(90, 50, 0).refused > 0);
    }

    #[test]
    fn a_few_large_writes_are_always_admitted() {
        let backlog = WriteBacklog::default();
        let admit = |second| backlog.admit(8 << 20, Duration::from_secs(second));
        let held: Vec<_> = (0..WRITES_MIN).map(|second| admit(second).unwrap()).collect();
        let burst = admit(20);
        assert!(burst.is_some() && admit(21).is_none());
        drop(held);
        assert!(admit(21).is_some());
    }
}

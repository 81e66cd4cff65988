//! The clocks of the machine. Counters for dots, which are a hybrid logical clock (after Kulkarni et al., "Logical Physical
//! Clocks", 2014).

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The clocks of the machine. The caller provides them, so that tests and the simulator control the time.
pub trait WallClock: Send + Sync + 'static {
    /// The time in µs since 1970.
    fn now_us(&self) -> u64;

    /// The time since some moment. It never jumps, and goes on while the machine sleeps.
    fn steady(&self) -> Duration {
        rondo_platform::steady_time()
    }
}

/// A clock that differs more than this from those of most members is wrong. Gossip measures to about 50 ms.
const TOLERANCE_US: u64 = 1_000_000;

/// The machine's clock while it agrees with most members, and otherwise their time. That runs on the steady clock, so a
/// jump of the machine's clock has no effect even before the next message.
pub struct ClusterClock {
    machine: Arc<dyn WallClock>,
    /// The time of most members at the zero of the steady clock, in µs since 1970. 0 while it is not known.
    origin_us: AtomicU64,
    /// How far the slowest clock among the members is behind this one, in µs.
    lead_us: AtomicU64,
}

impl ClusterClock {
    pub(in crate::store) fn new(machine: Arc<dyn WallClock>) -> Self {
        Self { machine, origin_us: AtomicU64::new(0), lead_us: AtomicU64::new(0) }
    }

    /// Sets the present time of most members. `None`: only the machine's clock counts.
    pub fn follow(&self, agreed_us: Option<u64>) {
        let origin_us = agreed_us.unwrap_or_default().saturating_sub(self.steady().as_micros() as u64);
        self.origin_us.store(origin_us, Ordering::Relaxed);
    }

    /// The time in µs since 1970.
    pub fn now_us(&self) -> u64 {
        self.corrected(self.machine.now_us())
    }

    /// Sets the present time of the member with the slowest clock. One that is wrong goes by the time of most members.
    pub fn note_slowest(&self, slowest_us: u64) {
        self.lead_us.store(self.now_us().saturating_sub(slowest_us).min(2 * TOLERANCE_US), Ordering::Relaxed);
    }

    /// A time that every member has reached, in µs since 1970.
    pub fn slowest_us(&self) -> u64 {
        self.now_us().saturating_sub(self.lead_us.load(Ordering::Relaxed))
    }

    /// How far the machine's clock is ahead, in µs. 0 within the tolerance.
    pub fn error_us(&self) -> i64 {
        let own_us = self.machine.now_us();
        own_us.wrapping_sub(self.corrected(own_us)) as i64
    }

    fn corrected(&self, own_us: u64) -> u64 {
        let origin_us = self.origin_us.load(Ordering::Relaxed);
        let agreed_us = origin_us.saturating_add(self.steady().as_micros() as u64);
        if origin_us == 0 || own_us.abs_diff(agreed_us) <= TOLERANCE_US { own_us } else { agreed_us }
    }

    /// A clock for leases. It never jumps, and goes on while the machine sleeps.
    pub fn steady(&self) -> Duration {
        self.machine.steady()
    }
}

impl crate::store::Store {
    /// The clock by which this store judges lifetimes.
    pub fn clock(&self) -> &ClusterClock {
        &self.inner.clock
    }
}

/// The wall clock is not followed beyond the year 2255, so that a wrong clock cannot use up the counters.
const WALL_US_MAX: u64 = 1 << 53;

/// A counter that strictly increases for the whole instance, and hence for each key. It stays near the wall clock in
/// µs. If the wall clock is set back, the counter increases by one for each dot. If the wall clock is set ahead, the
/// counter follows. That is harmless, since only age limits use a counter as a time.
#[derive(Debug)]
pub(in crate::store) struct DotClock {
    last: AtomicU64,
}

impl DotClock {
    /// Continues above `last`.
    pub(in crate::store) fn new(last: u64) -> Self {
        Self { last: AtomicU64::new(last) }
    }

    /// Returns a counter above all earlier ones and above `above`. `None` if no counter is left, because another
    /// instance's counters are absurdly high.
    pub(in crate::store) fn next(&self, above: u64, wall_us: u64) -> Option<u64> {
        let floor = above.checked_add(1)?.max(wall_us.min(WALL_US_MAX));
        let next = |last: u64| last.checked_add(1).map(|next| next.max(floor));
        let before = self.last.fetch_update(Ordering::Relaxed, Ordering::Relaxed, next).ok()?;
        next(before)
    }

    /// The highest counter returned so far.
    pub(in crate::store) fn last(&self) -> u64 {
        self.last.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_follows_the_wall_and_never_goes_back() {
        let clock = DotClock::new(0);
        assert_eq!(clock.next(0, 1_000), Some(1_000));
        assert_eq!(clock.next(0, 1_000), Some(1_001));
        assert_eq!(clock.next(0, 5), Some(1_002), "the wall clock was set back");
        assert_eq!(clock.next(5_000, 1_100), Some(5_001), "the key has a higher counter");
        assert_eq!(clock.next(0, 1_200), Some(5_002));
        assert_eq!(DotClock::new(clock.last()).next(0, 7), Some(5_003), "a start after a clean shutdown");
    }

    #[test]
    fn absurd_clocks_do_not_use_it_up() {
        let clock = DotClock::new(0);
        assert_eq!(clock.next(0, u64::MAX), Some(WALL_US_MAX));
        assert_eq!(clock.next(u64::MAX, 1), None);
        assert_eq!(clock.next(0, 1), Some(WALL_US_MAX + 1));
    }
}

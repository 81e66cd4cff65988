//! Provides the store with the time, for TTLs and for the counters of dots.
//!
//! - [`WallClock`] is the machine's clock, which the caller provides.
//! - [`ClusterClock`] decides when TTLs begin and end. It follows the machine's clock, unless gossip shows that this
//!   clock disagrees with most members. A wrong clock would otherwise expire values too early.
//! - [`DotClock`] issues the counters of dots. It is a hybrid logical clock (after Kulkarni et al., "Logical Physical
//!   Clocks", 2014).
//!
//! Members' clocks never agree exactly, so `ClusterClock` offers several readings, each of which errs on a safe side:
//!
//! | reading | meaning | used for example to |
//! |---|---|---|
//! | `now_us` | this node's best estimate | decide whether a value has expired |
//! | `ttl_start_us` | `now_us`, or later while no majority agrees on the time | begin a TTL |
//! | `slowest_us` | a time that every member has reached | be sure that a value has expired everywhere |
//! | `fastest_us` | a time that no member has passed | date a receipt after those of all earlier writes |
//! | `agreed_us` | a past time on which the members have agreed | drop expired values from disk |
//!
//! A clock is *steady* if it counts from an arbitrary moment and never jumps.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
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
/// The largest possible difference between the times of two members, since each is within the tolerance of most
/// members.
const SPREAD_US_MAX: u64 = 2 * TOLERANCE_US;

/// What a node knows of the present time of its cluster, in µs since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ClusterTime {
    /// There is no other member, so the machine's clock counts.
    Own,
    /// No other member has reported its time yet.
    Unknown,
    /// No majority has agreed on a time. Contains the earliest and the latest time that may be right. TTLs begin by the
    /// latest and end by the earliest, so that none is too short.
    Between(u64, u64),
    /// The clocks of a majority have agreed on this time.
    Confirmed(u64),
}

/// Shows the machine's time while that agrees with most members, and otherwise the time of those members.
///
/// The members' time is kept as an *origin*: their time when the steady clock was zero. If gossip says 12:00:00 when
/// the steady clock shows 30 s, the origin is 11:59:30. Adding the steady clock gives their present time, so a jump of
/// the machine's clock is noticed at once, without waiting for the next gossip message.
pub struct ClusterClock {
    machine: Arc<dyn WallClock>,
    /// The time of most members at the zero of the steady clock, in µs since 1970. 0 while it is not known.
    origin_us: AtomicU64,
    /// Like `origin_us`, for the latest time that may be right. 0 unless the time is [`ClusterTime::Between`], in which
    /// case `origin_us` is for the earliest.
    latest_origin_us: AtomicU64,
    is_unknown: AtomicBool,
    /// How far the slowest clock among the members is behind this one, in µs.
    lead_us: AtomicU64,
    /// How far the fastest clock among the members is ahead of this one, in µs.
    lag_us: AtomicU64,
    /// The time up to which the members agree that expired values may be dropped from disk, in µs since 1970.
    agreed_us: AtomicU64,
    /// The number of [ticks](crate::store::Store::tick) so far. Background work is scheduled by it.
    seconds: AtomicU64,
}

impl ClusterClock {
    pub(in crate::store) fn new(machine: Arc<dyn WallClock>, agreed_us: u64) -> Self {
        Self {
            machine,
            origin_us: AtomicU64::new(0),
            latest_origin_us: AtomicU64::new(0),
            is_unknown: AtomicBool::new(false),
            lead_us: AtomicU64::new(0),
            lag_us: AtomicU64::new(0),
            agreed_us: AtomicU64::new(agreed_us),
            seconds: AtomicU64::new(0),
        }
    }

    /// Counts a second.
    pub(in crate::store) fn tick(&self) {
        self.seconds.fetch_add(1, Ordering::Relaxed);
    }

    /// The seconds since the store was opened, as [`tick`](Self::tick) has counted them.
    pub(in crate::store) fn seconds(&self) -> u64 {
        self.seconds.load(Ordering::Relaxed)
    }

    pub(in crate::store) fn set_agreed(&self, agreed_us: u64) {
        self.agreed_us.store(agreed_us, Ordering::Relaxed);
    }

    /// The time up to which expired values may be dropped, in µs since 1970. It is never later than this clock.
    pub(in crate::store) fn agreed_us(&self) -> u64 {
        self.now_us().min(self.agreed_us.load(Ordering::Relaxed))
    }

    /// Sets the present time of the cluster.
    pub fn follow(&self, time: ClusterTime) {
        let (followed_us, latest_us) = match time {
            // 0 stands for no time, and stays 0 in the subtractions below.
            ClusterTime::Own | ClusterTime::Unknown => (0, 0),
            ClusterTime::Between(earliest_us, latest_us) => (earliest_us, latest_us),
            ClusterTime::Confirmed(time_us) => (time_us, 0),
        };

        let steady_us = self.steady_us();
        let origin_us = followed_us.saturating_sub(steady_us);
        let latest_origin_us = latest_us.saturating_sub(steady_us);

        // The two origins cannot be stored atomically. So `latest_origin_us` is raised before `origin_us` changes, and
        // lowered only after it. Otherwise a write in between could count its TTL from too early a time.
        self.latest_origin_us.fetch_max(latest_origin_us, Ordering::Release);
        self.origin_us.store(origin_us, Ordering::Release);
        self.latest_origin_us.store(latest_origin_us, Ordering::Release);

        self.is_unknown.store(time == ClusterTime::Unknown, Ordering::Release);
    }

    /// Whether the clocks of a majority have agreed on the time.
    pub fn is_confirmed(&self) -> bool {
        !self.is_unknown() && self.latest_origin_us.load(Ordering::Acquire) == 0
    }

    /// See [`ClusterTime::Unknown`].
    pub fn is_unknown(&self) -> bool {
        self.is_unknown.load(Ordering::Acquire)
    }

    /// The time from which the TTL of a write at `now_us` counts. It is later while the members disagree on the time.
    pub(in crate::store) fn ttl_start_us(&self, now_us: u64) -> u64 {
        let latest_origin_us = self.latest_origin_us.load(Ordering::Acquire);
        if latest_origin_us == 0 {
            return now_us;
        }

        let latest_us = latest_origin_us.saturating_add(self.steady_us());
        if latest_us.saturating_sub(now_us) > TOLERANCE_US { latest_us } else { now_us }
    }

    /// The time in µs since 1970.
    pub fn now_us(&self) -> u64 {
        self.corrected(self.machine.now_us())
    }

    /// Sets the present time of the member with the slowest clock. A member whose clock is wrong uses the time of most
    /// members instead, so the difference is limited to twice the tolerance.
    pub fn note_slowest(&self, slowest_us: u64) {
        let lead_us = self.now_us().saturating_sub(slowest_us);
        self.lead_us.store(lead_us.min(SPREAD_US_MAX), Ordering::Relaxed);
    }

    /// A time that every member has reached, in µs since 1970.
    pub fn slowest_us(&self) -> u64 {
        self.now_us().saturating_sub(self.lead_us.load(Ordering::Relaxed))
    }

    /// Like [`note_slowest`](Self::note_slowest), for the fastest clock.
    pub fn note_fastest(&self, fastest_us: u64) {
        let lag_us = fastest_us.saturating_sub(self.now_us());
        self.lag_us.store(lag_us.min(SPREAD_US_MAX), Ordering::Relaxed);
    }

    /// A time that no member has passed, in µs since 1970.
    pub fn fastest_us(&self) -> u64 {
        self.now_us().saturating_add(self.lag_us.load(Ordering::Relaxed))
    }

    /// How far the machine's clock is ahead, in µs. 0 within the tolerance.
    pub fn error_us(&self) -> i64 {
        let own_us = self.machine.now_us();
        own_us.wrapping_sub(self.corrected(own_us)) as i64
    }

    /// Returns the machine's time `own_us`, or the time of most members if that is known and differs too much.
    fn corrected(&self, own_us: u64) -> u64 {
        let origin_us = self.origin_us.load(Ordering::Acquire);
        let members_us = origin_us.saturating_add(self.steady_us());

        let is_wrong = origin_us != 0 && own_us.abs_diff(members_us) > TOLERANCE_US;
        if is_wrong { members_us } else { own_us }
    }

    fn steady_us(&self) -> u64 {
        self.steady().as_micros() as u64
    }

    /// A clock for leases. It never jumps, and goes on while the machine sleeps.
    pub fn steady(&self) -> Duration {
        self.machine.steady()
    }
}

impl crate::store::Store {
    /// The clock by which this store evaluates TTLs.
    pub fn clock(&self) -> &ClusterClock {
        &self.core.clock
    }
}

/// The wall clock is not followed beyond the year 2255, so that a wrong clock cannot use up the counters.
const WALL_US_MAX: u64 = 1 << 53;

/// A counter that strictly increases for the whole storage instance, and hence for each key. It stays near the wall
/// clock in µs. If the wall clock is set back, the counter increases by one for each dot. If the wall clock is set
/// ahead, the counter follows. That is harmless, since only age limits use a counter as a time.
#[derive(Debug)]
pub(in crate::store) struct DotClock {
    last: AtomicU64,
}

impl DotClock {
    /// Continues above `last`.
    pub(in crate::store) fn new(last: u64) -> Self {
        Self { last: AtomicU64::new(last) }
    }

    /// Returns a counter above all earlier ones and above `above`. `None` if no counter is left, which happens only if
    /// `above` is absurdly high.
    pub(in crate::store) fn next(&self, above: u64, wall_us: u64) -> Option<u64> {
        let floor = above.checked_add(1)?.max(wall_us.min(WALL_US_MAX));
        let successor = |last: u64| last.checked_add(1).map(|next| next.max(floor));

        // `try_update` returns the previous value, so the stored one is computed again.
        let previous = self.last.try_update(Ordering::Relaxed, Ordering::Relaxed, successor).ok()?;
        successor(previous)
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

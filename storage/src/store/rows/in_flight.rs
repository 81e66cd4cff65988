//! Lets a caller wait for all writes that began before some moment, without stopping new ones. It works like the grace
//! periods of read-copy-update. For example, a node that begins to refuse some writes (raises a *fence*) must wait for
//! those that it has already accepted.
//!
//! Time is divided into numbered *periods*, and a write is counted in the period in which it begins. A caller notes the
//! current period `p`, so every earlier write is in `p` or before it. **Period `p + 2` may begin only once period `p`
//! has no writes left.** So when it begins, all those earlier writes are done. Two counters are enough, since at most
//! two periods have writes.
//!
//! Any number of callers can wait at the same time. Each of them advances the period as soon as the rule allows. If a
//! caller advanced it on arrival instead, new writes could enter the counter that another caller is waiting to see
//! empty.

use std::sync::atomic::{AtomicUsize, Ordering};

/// The number of writes in flight. All writes change it, so it has a cache line to itself.
#[derive(Debug, Default)]
#[repr(align(64))]
pub(in crate::store) struct InFlightWrites {
    /// The number of the current period.
    period: AtomicUsize,
    /// The writes of the current period and of the one before it, by the parity of the period's number.
    counts: [AtomicUsize; 2],
}

/// The period in which a write is counted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::store) struct WritePeriod(usize);

/// All writes that had begun before some moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EarlierWrites {
    last: WritePeriod,
}

/// A write in flight. It is done when this is dropped, so a write that fails on the way needs no clean-up.
#[derive(Debug)]
pub(in crate::store) struct EnteredWrite<'a> {
    writes: &'a InFlightWrites,
    period: WritePeriod,
}

impl InFlightWrites {
    /// Counts a write that is about to begin, then asks `is_accepted` whether it may. `None` if not.
    ///
    /// The order matters. If another thread raises a fence and then waits for the earlier writes, either this write
    /// sees the fence, or that thread waits for this write.
    pub(in crate::store) fn enter(&self, is_accepted: impl FnOnce() -> bool) -> Option<EnteredWrite<'_>> {
        let entered = EnteredWrite { writes: self, period: self.begin() };
        if is_accepted() { Some(entered) } else { None }
    }

    /// Counts a write that no fence refuses, until [`leave`](Self::leave).
    pub(in crate::store) fn begin(&self) -> WritePeriod {
        loop {
            let period = self.period.load(Ordering::SeqCst);
            self.counts[period % 2].fetch_add(1, Ordering::SeqCst);
            if self.period.load(Ordering::SeqCst) == period {
                return WritePeriod(period);
            }

            // The period has ended meanwhile, and a waiter may already have found its counter empty. So undo the count,
            // and try again in the new period.
            self.leave(WritePeriod(period));
        }
    }

    /// Call this when a write and everything that depends on it are done.
    pub(in crate::store) fn leave(&self, period: WritePeriod) {
        self.counts[period.0 % 2].fetch_sub(1, Ordering::SeqCst);
    }

    /// All writes that have begun by now, and possibly some that begin a little later.
    pub(in crate::store) fn earlier(&self) -> EarlierWrites {
        EarlierWrites { last: WritePeriod(self.period.load(Ordering::SeqCst)) }
    }

    /// Returns true if all these writes are done. Never waits. Other callers may ask for other writes at the same time.
    pub(in crate::store) fn are_done(&self, earlier: EarlierWrites) -> bool {
        loop {
            let period = self.period.load(Ordering::SeqCst);
            if period >= earlier.last.0 + 2 {
                return true;
            }

            // The next period uses the same counter as the previous one, so it can begin only once that is empty.
            let next = period + 1;
            if self.counts[next % 2].load(Ordering::SeqCst) > 0 {
                return false;
            }

            // If this fails, another caller has begun the same period.
            let _ = self.period.compare_exchange(period, next, Ordering::SeqCst, Ordering::SeqCst);
        }
    }
}

impl EnteredWrite<'_> {
    /// Keeps the write in flight until [`InFlightWrites::leave`] is called with the returned period.
    pub(in crate::store) fn into_period(self) -> WritePeriod {
        let period = self.period;
        std::mem::forget(self);
        period
    }
}

impl Drop for EnteredWrite<'_> {
    fn drop(&mut self) {
        self.writes.leave(self.period);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicU64;

    use super::*;

    /// S5: the fence is compared after the write is counted. In the opposite order, a fence could be raised between the
    /// two, and nothing would wait for the write.
    #[test]
    fn a_write_is_counted_before_it_is_checked() {
        let writes = InFlightWrites::default();
        let is_waited_for = || !writes.are_done(writes.earlier());
        let entered = writes.enter(is_waited_for).expect("a caller that waits now must wait for this write");
        let earlier = writes.earlier();
        drop(entered);
        assert!(writes.are_done(earlier));
        assert!(
            writes.enter(|| false).is_none() && writes.are_done(writes.earlier()),
            "a refused write is not counted"
        );
    }

    #[test]
    fn callers_wait_side_by_side_each_for_its_own_writes() {
        let writes = InFlightWrites::default();
        let enter = || writes.enter(|| true).unwrap();
        let (first, before_second) = (enter(), writes.earlier());
        assert!(!writes.are_done(before_second));
        let (second, before_third) = (enter(), writes.earlier());
        assert!(!writes.are_done(before_second) && !writes.are_done(before_third));
        drop(first);
        assert!(writes.are_done(before_second), "the second write must not delay this caller");
        assert!(!writes.are_done(before_third));
        let third = enter();
        drop(second);
        assert!(writes.are_done(before_third) && !writes.are_done(writes.earlier()));
        drop(third);
    }

    #[test]
    fn a_write_that_is_left_elsewhere_stays_in_flight() {
        let writes = InFlightWrites::default();
        let period = writes.enter(|| true).unwrap().into_period();
        let earlier = writes.earlier();
        assert!(!writes.are_done(earlier));
        writes.leave(period);
        assert!(writes.are_done(earlier));
    }

    /// Three threads write. Three others note which writes are in flight, wait, and must find them done.
    #[test]
    fn no_caller_of_several_misses_a_write() {
        const WRITES: u64 = 30_000;
        const DONE: u64 = u64::MAX;
        let writes = InFlightWrites::default();
        // The number of each writer's write in flight: 0 if there is none, `DONE` after the last one.
        let in_flight: [AtomicU64; 3] = Default::default();
        std::thread::scope(|scope| {
            for own in &in_flight {
                let writes = &writes;
                scope.spawn(move || {
                    for number in 1..=WRITES {
                        let entered = writes.enter(|| true).unwrap();
                        own.store(number, Ordering::SeqCst);
                        if number % 64 == 0 {
                            std::thread::yield_now();
                        }
                        own.store(0, Ordering::SeqCst);
                        drop(entered);
                    }
                    own.store(DONE, Ordering::SeqCst);
                });
            }
            for _ in 0..3 {
                scope.spawn(|| {
                    while in_flight.iter().any(|own| own.load(Ordering::SeqCst) != DONE) {
                        let seen = in_flight.each_ref().map(|own| own.load(Ordering::SeqCst));
                        let earlier = writes.earlier();
                        while !writes.are_done(earlier) {
                            std::thread::yield_now();
                        }
                        for (own, seen) in in_flight.iter().zip(seen).filter(|(_, seen)| ![0, DONE].contains(seen)) {
                            assert_ne!(own.load(Ordering::SeqCst), seen, "a write in flight was not waited for");
                        }
                    }
                });
            }
        });
    }
}

//! Tracks a node's *pace*: the time that it currently takes for one [`WorkKind`], to respond or to sync its disk.
//!
//! [`RecentTimes`] computes the pace from samples. This file shares it between threads, and decides when to probe.
//!
//! A peer's samples come from ordinary batches of reads and of writes. A *probe* is an operation sent only to get a
//! sample. Probes add samples only while a request is late, so a cluster that is quick or idle pays nothing for them.

use std::time::Duration;

use parking_lot::Mutex;
use rondo_coordinator::Now;
use rondo_gossip::health::WorkKind;
use rondo_gossip::health::pace::RecentTimes;

use crate::TrafficClass;

/// The time without a sample after which a probe is worth its cost.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);

/// The class whose batches measure a kind of work.
pub(crate) fn class_of(work: WorkKind) -> TrafficClass {
    match work {
        WorkKind::Answer => TrafficClass::Read,
        WorkKind::Sync => TrafficClass::Write,
    }
}

/// A [`RecentTimes`] that all threads share.
#[derive(Debug, Default)]
pub(crate) struct SharedPace(Mutex<ProbedPace>);

#[derive(Debug, Default)]
struct ProbedPace {
    pace: RecentTimes,
    /// When a probe was last claimed.
    probed_at: Option<Now>,
}

impl SharedPace {
    /// Notes work that has ended now. Never waits: a sample may be lost.
    pub(crate) fn note(&self, took: Duration, now: Now) {
        if let Some(mut probed) = self.0.try_lock() {
            probed.pace.note(took, now);
        }
    }

    /// The current pace: the longest time in this period of 200 ms and the previous one, or a longer time that was
    /// reached in two of the last 16 periods. So a single stall is soon forgotten, but a recurring one is not.
    pub(crate) fn at(&self, now: Now) -> Option<Duration> {
        self.0.lock().pace.at(now)
    }

    /// The longest time that was reached in each of the last three periods. `None` if one of them has no sample.
    pub(crate) fn sustained(&self, now: Now) -> Option<Duration> {
        self.0.lock().pace.sustained(now)
    }

    /// How long the last work took.
    pub(crate) fn latest(&self) -> Option<Duration> {
        self.0.lock().pace.latest()
    }

    /// Whether the caller should send a probe, because there has been no sample or probe for [`PROBE_INTERVAL`]. If so,
    /// the probe counts as sent, and other callers get false.
    pub(crate) fn claim_probe(&self, now: Now) -> bool {
        let mut probed = self.0.lock();
        let last = probed.probed_at.max(probed.pace.latest_at());
        let is_due = last.is_none_or(|last| now >= last + PROBE_INTERVAL);
        if is_due {
            probed.probed_at = Some(now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn late_requests_share_a_probe_and_need_none_beside_other_work() {
        let ms = Duration::from_millis;
        let pace = SharedPace::default();
        assert_eq!([0, 1, 249, 250].map(|at| pace.claim_probe(ms(at))), [true, false, false, true]);
        pace.note(ms(1), ms(400));
        assert_eq!([600, 650].map(|at| pace.claim_probe(ms(at))), [false, true]);
    }
}

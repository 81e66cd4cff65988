//! How long a request waits for a node before it tries something else (docs/start/guarantees.md).
//!
//! Each such timeout, called a *patience*, is a setting plus an allowance for distance. The allowance is a multiple of
//! the request's *reach*: the round-trip time to the farthest replica that the request needs. Within a data centre the
//! reach counts as zero, so the settings apply unchanged.
//!
//! For example, a replica here and two that are 40 ms away give R = 1 a reach of zero, and R = 2 a reach of 40 ms. With
//! the default settings, the timeouts are then:
//!
//! ```text
//! method              waits for                            reach 0   reach 40 ms
//! forward_timeout     the replica that got a write         400 ms    640 ms
//! fallback_patience   a fallback                            50 ms     90 ms
//! hedge_after         a replica's response to a read       100 ms    180 ms
//! down_patience       the same, if the replica is down     250 ms    290 ms
//! page_patience       a page of a listing                  400 ms    640 ms
//! ```
//!
//! Measured response times can shorten a wait: see `patience`, `failover_delay` and `late_after`.

use std::time::Duration;

use rondo_ring::{Liveness, View};

use crate::options::CoordinatorOptions;
use crate::plan::Plan;
use crate::quorum::Decision;

/// Assumed minimum time that a client waits before it gives up without closing its connection.
pub const CLIENT_PATIENCE_MIN: Duration = Duration::from_secs(2);
/// The most round trips that a request needs if it has several steps or opens a new connection.
///
/// The longest request is a forwarded one on a register. It needs one round trip to the leader, two for ballots, one to
/// read the key from a majority and one for the write. The sixth is a margin.
pub(crate) const STEPS_MAX: u32 = 6;

/// The timeouts of one request.
#[derive(Clone, Debug)]
pub(crate) struct Timers {
    pub(crate) options: CoordinatorOptions,
    /// The round trip to the farthest replica that the request needs. Zero within a data centre.
    reach: Duration,
}

impl Timers {
    pub(crate) fn new(options: &CoordinatorOptions, reach: Duration) -> Self {
        Self { options: options.clone(), reach }
    }

    /// Returns the timers for a request that also needs a node at this distance, which is a round-trip time.
    pub(crate) fn reaching(&self, distance: Duration) -> Self {
        Self::new(&self.options, self.reach.max(distance))
    }

    /// Returns how long a forwarded write waits for one replica before another is asked too.
    pub(crate) fn forward_timeout(&self) -> Duration {
        let configured = ms(self.options.forward_patience_ms);
        let with_distance = configured + STEPS_MAX * self.reach;

        // A write must not begin after its client has given up, so distance never extends this beyond a client's wait.
        let limit = CLIENT_PATIENCE_MIN.max(configured);
        with_distance.min(limit)
    }

    /// Returns how often a forwarded request checks whether the node that it waits for is slower than the other
    /// replicas. That node is a register's leader, or the evaluator of a conditional write.
    pub(crate) fn comparison_interval(&self) -> Duration {
        ms(self.options.forward_patience_ms) / 8
    }

    /// Returns how long a sloppy request waits for a fallback before it asks the next one too.
    pub(crate) fn fallback_patience(&self) -> Duration {
        ms(self.options.forward_patience_ms) / 8 + self.reach
    }

    /// Returns the pause before a request retries replicas that have refused it because they were too slow.
    pub(crate) fn retry_pause(&self) -> Duration {
        ms(self.options.forward_patience_ms) / 4
    }

    /// Returns how long a read waits for a replica before it asks one more. That is `read_p95`, the 95th percentile of
    /// the read latency, kept between 3 ms and `hedge_after`. If the latency is unknown, it is `hedge_after`.
    pub(crate) fn patience(&self, read_p95: Option<Duration>) -> Duration {
        // One time slice of a busy machine. If a thread has to wait for the CPU, here or on the replica, the reply is
        // late by that much although the replica is not slow.
        const FLOOR: Duration = Duration::from_millis(3);

        let ceiling = self.hedge_after();
        match read_p95 {
            Some(p95) => p95.max(FLOOR).min(ceiling),
            None => ceiling,
        }
    }

    /// Returns the upper limit of `patience`: the longest that a read waits for a replica before it asks one more.
    pub(crate) fn hedge_after(&self) -> Duration {
        ms(self.options.hedge_after_ms) + 2 * self.reach
    }

    /// Returns how long a node may stay silent, while others respond, before the request abandons it (C20). The delay
    /// comes from measured response times. `None` if it does not apply to this request.
    pub(crate) fn failover_delay(&self, view: &View) -> Option<Duration> {
        let delay = view.failover_delay()?;

        // It does not apply to a request that leaves the data centre.
        if !self.reach.is_zero() {
            return None;
        }

        // Nor does it apply if all nodes are so slow that it would not shorten the wait.
        if delay >= self.forward_timeout() {
            return None;
        }

        Some(delay)
    }

    /// Returns how long one step of a replica may take before the request looks for a way around that replica.
    pub(crate) fn late_after(&self, view: &View) -> Duration {
        match self.failover_delay(view) {
            Some(delay) => delay.min(self.hedge_after()),
            None => self.hedge_after(),
        }
    }

    /// Returns how long a listing waits for a page from one replica before other replicas are asked too.
    pub(crate) fn page_patience(&self) -> Duration {
        ms(self.options.page_patience_ms) + STEPS_MAX * self.reach
    }

    /// Returns how long a read waits for a replica that is believed to be down.
    pub(crate) fn down_patience(&self) -> Duration {
        ms(self.options.down_patience_ms) + self.reach
    }

    /// Returns how long outstanding replies and repairs may take after the client has its answer.
    pub(crate) fn background(&self) -> Duration {
        ms(self.options.background_ms)
    }
}

fn ms(ms: u32) -> Duration {
    Duration::from_millis(ms.into())
}

// A `Plan` holds a request's replicas (`write_set`) and the votes that it needs from them (`quorum`).
impl Plan {
    /// Returns the shortest distance (round-trip time) within which the replicas that are up can meet the quorum. If
    /// they cannot, it is the distance of the farthest replica.
    ///
    /// Replicas beyond that distance do not extend the timeouts. So a request that stays in its region bypasses a hung
    /// replica as quickly as in a cluster without regions.
    pub(crate) fn reach(&self) -> Duration {
        let farthest = self.farthest();
        if farthest.is_zero() {
            return farthest;
        }

        let distances = self.write_set().map(|replica| self.scope.view.distance(replica.node));
        let sufficient = distances.filter(|&distance| self.has_quorum_within(distance));
        sufficient.min().unwrap_or(farthest)
    }

    /// Whether the replicas that are up and no farther than `distance` can meet the quorum.
    fn has_quorum_within(&self, distance: Duration) -> bool {
        // Try it out on a copy, as if those replicas had acknowledged.
        let mut quorum = self.quorum.clone();
        for replica in self.write_set() {
            if replica.liveness == Liveness::Up && self.scope.view.distance(replica.node) <= distance {
                quorum.ack(replica.node);
            }
        }

        quorum.decision() == Decision::Satisfied
    }

    /// Returns the distance of the farthest replica.
    pub(crate) fn farthest(&self) -> Duration {
        let distances = self.write_set().map(|replica| self.scope.view.distance(replica.node));
        distances.max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patience_is_the_p95_within_its_bounds() {
        let timers = |hedge_after_ms, reach| {
            Timers::new(&CoordinatorOptions { hedge_after_ms, ..CoordinatorOptions::default() }, ms(reach))
        };
        for (p95, patience) in [(None, 100), (Some(ms(0)), 3), (Some(ms(20)), 20), (Some(ms(900)), 100)] {
            assert_eq!(timers(100, 0).patience(p95), ms(patience));
        }
        assert_eq!(timers(1, 0).patience(Some(ms(20))), ms(1));
        assert_eq!(timers(100, 150).patience(Some(ms(170))), ms(170));
    }
}

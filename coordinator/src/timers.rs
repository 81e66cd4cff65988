//! How long a request waits: the settings, and the time that its messages travel (docs/reference/timing.md).

use std::time::Duration;

use rondo_ring::{Liveness, View};

use crate::options::CoordinatorOptions;
use crate::plan::Plan;
use crate::quorum::Decision;

/// Assumed minimum time that a client waits before it gives up without closing its connection.
pub const CLIENT_PATIENCE_MIN: Duration = Duration::from_secs(2);
/// The round trips of a request that has several steps, or that needs a new connection. The longest is a forwarded one on a
/// register: its own way, two ballots, a consultation and the write. One is to spare.
pub(crate) const STEPS_MAX: u32 = 6;

/// The timers of one request.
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

    /// The timers if the request also needs a node at this distance.
    pub(crate) fn reaching(&self, distance: Duration) -> Self {
        Self::new(&self.options, self.reach.max(distance))
    }

    /// No distance makes this longer than a client waits: a write must not begin after its client has gone on.
    pub(crate) fn forward_patience(&self) -> Duration {
        let set = ms(self.options.forward_patience_ms);
        (set + STEPS_MAX * self.reach).min(CLIENT_PATIENCE_MIN.max(set))
    }

    /// Returns how often a request compares a late leader or judge with the other replicas.
    pub(crate) fn comparison_interval(&self) -> Duration {
        ms(self.options.forward_patience_ms) / 8
    }

    /// Returns how long a sloppy request waits for a fallback before it asks the next one too.
    pub(crate) fn fallback_patience(&self) -> Duration {
        ms(self.options.forward_patience_ms) / 8 + self.reach
    }

    /// Returns the pause before replicas are asked again that have refused because they were too slow.
    pub(crate) fn retry_pause(&self) -> Duration {
        ms(self.options.forward_patience_ms) / 4
    }

    /// Returns how long to wait for a replica with this p95. The minimum is a time slice of a busy machine. If a thread
    /// had to wait for the CPU, here or on the replica, the reply is late by that much although the replica is not slow.
    pub(crate) fn patience(&self, read_p95: Option<Duration>) -> Duration {
        const FLOOR: Duration = Duration::from_millis(3);
        read_p95.map_or(self.hedge_after(), |p95| p95.max(FLOOR).min(self.hedge_after()))
    }

    pub(crate) fn hedge_after(&self) -> Duration {
        ms(self.options.hedge_after_ms) + 2 * self.reach
    }

    /// The measured failover delay (C20). `None` if the request leaves the data centre, or if the nodes are too slow for it to
    /// shorten the wait.
    pub(crate) fn failover_delay(&self, view: &View) -> Option<Duration> {
        view.failover_delay().filter(|delay| self.reach.is_zero() && *delay < self.forward_patience())
    }

    /// Returns how long one step of a replica may take before the request looks for a way around it.
    pub(crate) fn late_after(&self, view: &View) -> Duration {
        self.failover_delay(view).unwrap_or(Duration::MAX).min(self.hedge_after())
    }

    pub(crate) fn page_patience(&self) -> Duration {
        ms(self.options.page_patience_ms) + STEPS_MAX * self.reach
    }

    pub(crate) fn down_patience(&self) -> Duration {
        ms(self.options.down_patience_ms) + self.reach
    }

    pub(crate) fn background(&self) -> Duration {
        ms(self.options.background_ms)
    }
}

fn ms(ms: u32) -> Duration {
    Duration::from_millis(ms.into())
}

impl Plan {
    /// The shortest distance within which replicas that are up can meet the quorum. So a request that stays in its region
    /// passes over a hung replica as quickly as in a cluster without regions.
    pub(crate) fn reach(&self) -> Duration {
        let (view, farthest) = (&self.scope.view, self.farthest());
        if farthest.is_zero() {
            return farthest;
        }
        let suffices = |reach: &Duration| {
            let mut votes = self.quorum.clone();
            let up = self.write_set().filter(|replica| replica.liveness == Liveness::Up);
            up.filter(|replica| view.distance(replica.node) <= *reach).for_each(|replica| votes.ack(replica.node));
            votes.decision() == Decision::Satisfied
        };
        self.write_set().map(|replica| view.distance(replica.node)).filter(suffices).min().unwrap_or(farthest)
    }

    /// The distance of the farthest replica.
    pub(crate) fn farthest(&self) -> Duration {
        self.write_set().map(|replica| self.scope.view.distance(replica.node)).max().unwrap_or_default()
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

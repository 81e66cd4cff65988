//! Keeps the view up to date on which nodes have stalled, and on whether this one can write.

use rondo_coordinator::pace::STALL_CHECK_INTERVAL;
use rondo_peers::Monitor;
use rondo_ring::Measurements;
use rondo_simulation::mutant;

use super::MembershipEvent;
use super::member::Member;

/// The monitor, and its last result.
#[derive(Default)]
pub(super) struct Stalls {
    monitor: Option<Monitor>,
    pub(super) measurements: Measurements,
    is_check_scheduled: bool,
}

impl Member {
    /// Runs at each tick. While a node is late it runs more often, because requests wait for the verdict.
    pub(super) fn check_for_stalls(&mut self) {
        if mutant("waits for stalled nodes") {
            return;
        }
        let monitor = self.stalls.monitor.get_or_insert_with(|| self.task.network.monitor());
        let measurements = monitor.check();
        if monitor.is_alert() && !self.stalls.is_check_scheduled {
            self.schedule_check();
        }
        if measurements != self.stalls.measurements {
            tracing::debug!(?measurements, "the responsiveness of the nodes has changed");
            self.stalls.measurements = measurements;
            self.publish();
        }
    }

    fn schedule_check(&mut self) {
        self.stalls.is_check_scheduled = true;
        let events = self.task.events.clone();
        rondo_host::spawn(async move {
            tokio::time::sleep(STALL_CHECK_INTERVAL).await;
            // Sending fails only when the process ends.
            drop(events.send(MembershipEvent::ForMember(Box::new(|member| {
                member.stalls.is_check_scheduled = false;
                member.check_for_stalls();
            }))));
        });
    }
}

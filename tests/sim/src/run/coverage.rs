//! A run proves nothing if a fault that it has drawn never happens, or if no request succeeds.

use crate::exclusions;
use crate::world::World;

/// Name of the invariant.
const NAME: &str = "no run is vacuous";

impl World {
    /// Checks that the run has had its faults, and successful requests. While members or releases change, a fault may have to wait
    /// for too long. A mixed run, or one with several sites, is too short for all that it can draw.
    pub(crate) fn judge_coverage(&mut self) {
        let mut wanted = self.missing_faults();
        wanted.retain(|_| !exclusions::FAULT_NOT_MET.applies_if(!self.has_time_for_all_faults()));
        if !self.setup.keys().is_empty() {
            wanted.extend(["writes acknowledged", "reads answered"]);
        } else if self.setup.buckets.iter().any(|bucket| bucket.created_at.is_none()) {
            wanted.extend(["registers written", "registers read"]);
        }
        wanted.retain(|what| self.history.times(what) == 0);
        self.violated(NAME, wanted.into_iter().map(|what| format!("the run had no {what}")));
        exclusions::SINGLE_REPLICA.applies_if(self.setup.has_only_copies() && !self.setup.plan.loses_disks());
    }

    pub(crate) fn has_time_for_all_faults(&self) -> bool {
        !self.setup.is_moving()
            && self.setup.upgrade.is_none()
            && self.setup.kind != "mixed"
            && self.setup.geography.is_none()
    }

    /// Names the drawn faults that have not happened so far. Of those that lose a disk one is enough: each waits until the last
    /// loss is refilled.
    pub(crate) fn missing_faults(&self) -> Vec<&'static str> {
        let is_missing = |what: &&str| self.history.times(what) == 0;
        let drawn = |loses: bool| {
            let faults = self.setup.plan.faults.iter().map(|(fault, _)| *fault);
            faults.filter(move |fault| fault.loses_a_disk() == loses).map(Self::name_of)
        };
        let mut wanted: Vec<_> = drawn(false).collect();
        if drawn(true).all(|what| is_missing(&what)) {
            wanted.extend(drawn(true));
        }
        wanted.into_iter().filter(is_missing).collect()
    }
}

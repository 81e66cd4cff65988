//! A run proves nothing if a fault that it has drawn never happens, or if no request succeeds.

use crate::world::World;

/// Name of the invariant.
pub(crate) const NAME: &str = "no run is vacuous";

impl World {
    /// Describes what the run has lacked so far. Of the faults that lose a disk one is enough: each waits until the last loss
    /// is refilled. While members or releases change, a fault may have to wait for too long. A mixed run is too short
    /// for all that it can draw.
    pub(crate) fn missing_events(&self) -> Vec<String> {
        let is_missing = |what: &&str| self.history.times(what) == 0;
        let has_time = !self.setup.is_moving() && self.setup.upgrade.is_none() && self.setup.kind != "mixed";
        let drawn = |loses: bool| {
            let faults = self.setup.plan.faults.iter().map(|(fault, _)| *fault).filter(|_| has_time);
            faults.filter(move |fault| fault.loses_a_disk() == loses).map(Self::name_of)
        };
        let mut wanted: Vec<_> = drawn(false).collect();
        if drawn(true).all(|what| is_missing(&what)) {
            wanted.extend(drawn(true));
        }
        if !self.setup.keys().is_empty() {
            wanted.extend(["writes acknowledged", "reads answered"]);
        } else if self.setup.buckets.iter().any(|bucket| bucket.created_at.is_none()) {
            wanted.extend(["registers written", "registers read"]);
        }
        wanted.into_iter().filter(is_missing).map(|what| format!("the run had no {what}")).collect()
    }
}

//! What the model's clients get from `local-quorum` while their own site has no fault, whatever happens to the others (C19).

use std::time::Duration;

use rondo_model::{Answer, Call, KeyHistory, Kind, Operation, Quorum, Violation};

use crate::invariants::overwrites;
use crate::plan::faults::Fault;
use crate::plan::geography::{Geography, RegionChange};
use crate::world::World;

/// Name of the invariant.
pub const NAME: &str = "a local request waits for no other site";

/// The time for a request within one site. Most runs have a longer round trip.
const LOCAL_MAX: Duration = Duration::from_millis(140);

impl World {
    pub(super) fn judge_locality(&mut self, history: &KeyHistory) {
        let mut others = self.setup.plan.clone();
        others.faults.retain(|(fault, _)| *fault != Fault::SiteCut);
        let is_calm = others.is_calm() && self.setup.members.changes.is_empty();
        let Some(geography) = self.setup.geography.filter(|_| is_calm) else { return };
        for (index, call) in history.calls.iter().enumerate().filter(|(_, call)| is_local(history, call, geography)) {
            self.history.count("local calls judged");
            // A client with a key loses some first answers on purpose, and pauses. It repeats a request that fails.
            let is_served = match call.nodes.len() {
                1 => call.answer != Answer::Unknown,
                attempts => attempts == 2 && call.is_first_answer_lost,
            };
            let is_slow = geography.change.is_none() && call.nodes.len() == 1 && call.ended > call.began + LOCAL_MAX;
            let has_conflict = geography.change.is_none() && shows_concurrent_overwrites(history, call);
            for (promise, is_broken) in [(NAME, !is_served || is_slow), (overwrites::NAME, has_conflict)] {
                let violation = || Violation { promise, call: index, what: format!("got {}", call.answer) };
                self.violated(promise, is_broken.then(|| history.transcript(&violation())));
            }
        }
    }
}

fn is_local(history: &KeyHistory, call: &Call, geography: Geography) -> bool {
    let keeps_places = match geography.change {
        None => true,
        Some(RegionChange::Gain) => call.region == 0,
        Some(RegionChange::GiveUp(region) | RegionChange::Loss(region)) => call.region != region,
        Some(RegionChange::ReplaceInCut | RegionChange::CutInSwap) => false,
    };
    // Any other level may have shown the client a version that its site lacks.
    let mut sources = std::iter::successors(Some(call), |call| Some(&history.calls[call.request.context?]));
    keeps_places
        && call.request.quorum == Quorum::Local
        && sources.all(|source| matches!(source.request.quorum, Quorum::Local | Quorum::Each))
        && (call.request.condition.is_none() || geography.has_regional_conditions)
}

/// Whether a read has got two plain overwrites of its own site.
fn shows_concurrent_overwrites(history: &KeyHistory, read: &Call) -> bool {
    let Answer::Read(versions) = &read.answer else { return false };
    let is_shown_overwrite = |Call { request, region, .. }: &&Call| {
        matches!(&request.operation, Operation::Put(value) if versions.iter().any(|version| version.value == *value))
            && (*region, request.quorum, request.context, request.condition) == (read.region, Quorum::Local, None, None)
    };
    history.bucket.kind == Kind::Siblings
        && !history.bucket.is_sloppy
        && history.calls.iter().filter(is_shown_overwrite).count() > 1
}

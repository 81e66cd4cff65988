//! Judges whether a data directory is the one from which this node last served, or an old copy of it.
//!
//! An old copy looks correct by itself. Only the peers can reveal it. Every start of a node has a number, and so has
//! every write of its engine. The peers remember the last of both that the node reported ([`ReportedDisk`]). A
//! directory that does not reach these numbers did not make those writes. `docs/decisions/0004-storage-instances.md`
//! explains the reasons.

use rondo_simulation::{mutant, reached};
use serde::{Deserialize, Serialize};

use crate::versions::ActorId;

/// One start of a node, as it reports it to its peers and as they remember it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    /// The number of the start: 1 for the first start of a directory, then one more for each.
    pub counter: u64,
    /// The storage instance with which the start began to serve.
    pub instance: ActorId,
}

/// What a node remembers of another node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedDisk {
    /// The last start that the other node reported.
    pub start: Start,
    /// The highest sequence number of that start's engine that the other node reported as on disk.
    pub durable: u64,
}

/// The result of comparing this start with what the peers remember.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartVerdict {
    /// The last start that served is the last one that the peers saw. This directory made those writes.
    Confirmed,
    /// No peer could confirm the directory. It gets a new instance id, and its reads count.
    Unconfirmed,
    /// The peers saw a start or a write that the directory does not have, so it is an old copy. It gets a new instance
    /// id, and its reads do not count until it is refilled.
    Stale {
        /// The highest start counter of this node that any peer has seen.
        highest_seen: u64,
    },
}

/// One start in the history of the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RecordedStart {
    #[serde(flatten)]
    start: Start,
    /// The start began to serve, so writes may have been acknowledged.
    served: bool,
    /// The engine's sequence number when this start opened it. Every earlier write on disk has at most this number.
    /// `u64::MAX` if a loss of writes is known and is being repaired.
    #[serde(default, skip_serializing_if = "is_zero")]
    since: u64,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// The starts that a directory remembers: the last [`StartHistory::KEPT`], including this one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct StartHistory {
    lived: Vec<RecordedStart>,
}

impl StartHistory {
    /// The maximum number of entries. Starts before them cannot be confirmed.
    pub const KEPT: usize = 32;

    /// The counter of this start, or 0 before the first.
    pub fn counter(&self) -> u64 {
        self.lived.last().map_or(0, |lived| lived.start.counter)
    }

    /// This start; `None` before the first.
    pub fn last(&self) -> Option<Start> {
        self.lived.last().map(|lived| lived.start)
    }

    /// The current instance of this start.
    pub fn instance(&self) -> Option<ActorId> {
        self.last().map(|start| start.instance)
    }

    /// The instances of the remembered starts.
    pub fn instances(&self) -> impl Iterator<Item = ActorId> {
        self.lived.iter().map(|lived| lived.start.instance)
    }

    /// Returns true if any start served, or if the history does not go back to the first start.
    pub fn has_served(&self) -> bool {
        self.lived.len() >= Self::KEPT || self.lived.iter().any(|lived| lived.served)
    }

    /// Adds a start that has not served yet.
    pub fn count(&mut self, instance: ActorId) {
        self.push(Start { counter: self.counter() + 1, instance }, false);
    }

    /// Records the engine's highest sequence number when it was opened.
    pub fn note_opened(&mut self, published: u64) {
        if let Some(lived) = self.lived.last_mut() {
            lived.since = lived.since.max(published);
        }
    }

    /// Records that this start serves as this instance. A stale start continues above the counters that the peers saw,
    /// so that the next start can be confirmed.
    pub fn serve(&mut self, verdict: StartVerdict, instance: ActorId) {
        let mut counter = self.counter();
        if let StartVerdict::Stale { highest_seen } = verdict {
            counter = counter.max(highest_seen.saturating_add(1));
        }
        self.push(Start { counter, instance }, true);
        if matches!(verdict, StartVerdict::Stale { .. }) {
            self.admit_loss();
        }
    }

    /// Records that the loss of writes is known. What the peers remember of them then has no effect on later verdicts.
    pub(in crate::store) fn admit_loss(&mut self) {
        self.lived.iter_mut().for_each(|lived| lived.since = u64::MAX);
    }

    /// Adds a start, or another instance of the current start. If both are the same as before, only `served` is
    /// updated.
    pub(in crate::store) fn push(&mut self, start: Start, served: bool) {
        let same = self.lived.last().filter(|lived| lived.start.counter == start.counter);
        let since = same.map_or(0, |lived| lived.since);
        match self.lived.last_mut() {
            Some(lived) if lived.start == start => lived.served |= served,
            _ => self.lived.push(RecordedStart { start, served, since }),
        }
        let surplus = self.lived.len().saturating_sub(Self::KEPT);
        self.lived.drain(..surplus);
    }

    /// Returns true if this directory made that start. A start may be in the history several times, with different
    /// instances.
    fn knows(&self, start: Start) -> bool {
        self.lived.iter().any(|lived| lived.start == start)
    }

    /// Returns true if a start between that one and this one served.
    fn served_after(&self, counter: u64) -> bool {
        let earlier = |lived: &&RecordedStart| lived.start.counter > counter && lived.start.counter < self.counter();
        self.lived.iter().filter(earlier).any(|lived| lived.served)
    }

    /// Returns true if that start had writes on disk that were missing when the next start opened the engine. Starts
    /// that never served are skipped, because they may have ended before they opened the engine.
    fn lacks(&self, seen: &ReportedDisk) -> bool {
        let is_now = |lived: &RecordedStart| lived.start.counter == self.counter();
        let mut later = self.lived.iter().filter(|lived| lived.start.counter > seen.start.counter);
        later.find(|lived| lived.served || is_now(lived)).is_some_and(|next| next.since < seen.durable)
    }

    fn forgot(&self, counter: u64) -> bool {
        self.lived.len() >= Self::KEPT && self.lived.first().is_some_and(|lived| counter < lived.start.counter)
    }
}

/// Judges a start by what each reachable peer remembers of this node (`None`: nothing). Ask a peer before this node
/// reports anything about this start to it.
pub fn assess_start(ours: &StartHistory, seen: impl IntoIterator<Item = Option<ReportedDisk>>) -> StartVerdict {
    let seen: Vec<ReportedDisk> = seen.into_iter().flatten().filter(|_| !mutant("believes its disk")).collect();
    let highest_seen = seen.iter().map(|seen| seen.start.counter).max().unwrap_or(0);
    let of_another = |start: Start| !ours.knows(start) && !ours.forgot(start.counter);
    if highest_seen >= ours.counter() || seen.iter().any(|seen| of_another(seen.start) || ours.lacks(seen)) {
        reached("old disks detected");
        return StartVerdict::Stale { highest_seen };
    }
    // If no peer saw this node and none of its starts served, it cannot have lost anything and is confirmed.
    if ours.served_after(highest_seen) || ours.forgot(highest_seen) {
        return StartVerdict::Unconfirmed;
    }
    StartVerdict::Confirmed
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ActorId = ActorId(0xa);
    const B: ActorId = ActorId(0xb);
    const C: ActorId = ActorId(0xc);

    fn start(counter: u64, instance: ActorId) -> Start {
        Start { counter, instance }
    }

    fn seen(counter: u64, instance: ActorId) -> Option<ReportedDisk> {
        Some(ReportedDisk { start: start(counter, instance), durable: 0 })
    }

    /// Starts 1 to n with instance A. All but the last served.
    fn history(n: u64) -> StartHistory {
        let mut history = StartHistory::default();
        (1..=n).for_each(|counter| history.push(start(counter, A), counter < n));
        history
    }

    #[test]
    fn the_start_after_the_last_one_seen_is_confirmed() {
        let seen = [seen(4, A), None, seen(2, A)];
        assert_eq!(assess_start(&history(5), seen), StartVerdict::Confirmed);
    }

    #[test]
    fn a_fresh_directory_needs_no_peer() {
        assert_eq!(assess_start(&history(1), []), StartVerdict::Confirmed);
        assert_eq!(assess_start(&history(1), [None, None]), StartVerdict::Confirmed);
    }

    #[test]
    fn without_a_peer_that_saw_the_last_one_it_is_unconfirmed() {
        assert_eq!(assess_start(&history(5), []), StartVerdict::Unconfirmed);
        assert_eq!(assess_start(&history(5), [None]), StartVerdict::Unconfirmed);
        assert_eq!(assess_start(&history(5), [seen(3, A)]), StartVerdict::Unconfirmed);
    }

    #[test]
    fn a_counter_seen_already_means_an_old_copy() {
        for last in [5, 6, 900] {
            let verdict = assess_start(&history(5), [seen(4, A), seen(last, A)]);
            assert_eq!(verdict, StartVerdict::Stale { highest_seen: last });
        }
        assert_eq!(assess_start(&history(1), [seen(1, A)]), StartVerdict::Stale { highest_seen: 1 });
    }

    #[test]
    fn a_copy_that_counted_on_alone_is_seen_by_the_instance() {
        assert_eq!(assess_start(&history(5), [seen(4, B)]), StartVerdict::Stale { highest_seen: 4 });
        assert_eq!(assess_start(&history(5), [seen(3, B), seen(4, A)]), StartVerdict::Stale { highest_seen: 4 });
    }

    #[test]
    fn starts_that_never_served_do_not_count() {
        let mut ours = history(4);
        ours.push(start(4, A), true);
        (5..9).for_each(|counter| ours.push(start(counter, B), false));
        assert_eq!(assess_start(&ours, [seen(4, A)]), StartVerdict::Confirmed);
        assert_eq!(assess_start(&ours, [seen(3, A)]), StartVerdict::Unconfirmed);
    }

    #[test]
    fn what_is_no_longer_remembered_confirms_nothing() {
        let mut ours = StartHistory::default();
        (1..=100).for_each(|counter| ours.push(start(counter, A), false));
        assert_eq!(assess_start(&ours, [seen(2, B)]), StartVerdict::Unconfirmed);
        assert_eq!(assess_start(&ours, [seen(99, A)]), StartVerdict::Confirmed);
        assert_eq!(ours.lived.len(), StartHistory::KEPT);
    }

    /// Start 3 served until its engine had written `durable`. Start 4 opens the engine at `note_opened` and is judged.
    fn evaluated(opened: u64, durable: u64) -> StartVerdict {
        let mut ours = history(3);
        ours.push(start(3, A), true);
        ours.count(A);
        ours.note_opened(opened);
        assess_start(&ours, [Some(ReportedDisk { start: start(3, A), durable })])
    }

    #[test]
    fn an_engine_behind_what_a_peer_was_told_is_an_old_copy() {
        assert_eq!(evaluated(70, 70), StartVerdict::Confirmed);
        assert_eq!(evaluated(71, 70), StartVerdict::Confirmed, "a write after the last report");
        assert_eq!(evaluated(69, 70), StartVerdict::Stale { highest_seen: 3 });
    }

    /// The old copy made more writes before the peer that remembers the loss was reachable. Its engine is ahead now,
    /// but was behind when it was opened.
    #[test]
    fn an_old_copy_that_went_on_writing_is_found_out_later() {
        let mut ours = history(3);
        ours.push(start(3, A), true);
        ours.count(A);
        ours.note_opened(60);
        let remembered = [Some(ReportedDisk { start: start(3, A), durable: 70 })];
        ours.serve(StartVerdict::Unconfirmed, B);
        ours.count(B);
        ours.note_opened(100);
        assert_eq!(assess_start(&ours, remembered), StartVerdict::Stale { highest_seen: 3 });
        ours.serve(StartVerdict::Stale { highest_seen: 3 }, C);
        ours.count(C);
        ours.note_opened(110);
        assert_eq!(assess_start(&ours, remembered), StartVerdict::Unconfirmed, "the loss is known and was repaired");
    }
}

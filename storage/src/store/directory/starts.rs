//! Decides whether a data directory is the one from which this node last served, or an old copy of it, such as a
//! restored snapshot. A starting node calls [`assess_start`] before it serves, and again for each peer that answers
//! later.
//!
//! An old copy looks correct by itself, so only the peers can reveal it. Every start of a node has a number, and so has
//! every write of its engine. The peers remember the last of both that the node reported ([`ReportedDisk`]):
//!
//! 1. During start 3, an operator takes a snapshot of the disk, when the engine is at write 60.
//! 2. The node goes on, and tells its peers that write 70 is on disk.
//! 3. The operator restores the snapshot. Start 4 opens an engine that ends at write 60.
//! 4. A peer remembers "start 3, write 70", so the directory is stale and must be refilled.
//!
//! Had the node restarted before the restore, a peer would remember a start that the snapshot does not have. That also
//! reveals the copy.
//!
//! `docs/internals/versions.md#storage-instances` explains the design.

use rondo_simulation::{mutant, reached};
use serde::{Deserialize, Serialize};

use crate::versions::ActorId;

/// One start of a node, as it reports it to its peers and as they remember it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStart {
    /// The number of the start: 1 for the first start of a directory, then one more for each.
    pub counter: u64,
    /// The storage instance with which the start began to serve.
    pub instance: ActorId,
}

/// What a node remembers of another node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedDisk {
    /// The last start that the other node reported.
    pub start: NodeStart,
    /// The highest sequence number of that start's engine that the other node reported as on disk.
    pub durable: u64,
}

/// The result of comparing this start with what the peers remember.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StartVerdict {
    /// The last start that served is the last one that the peers saw. This directory made those writes.
    Confirmed,
    /// Nothing contradicts the directory, but no peer could confirm it. The node gets a new storage instance, so that
    /// it cannot reuse the ID of a lost write. Its responses still count towards read quorums.
    Unconfirmed,
    /// The peers saw a start or a write that the directory does not have, so it is an old copy. The node gets a new
    /// storage instance, and its responses do not count towards read quorums until it is refilled.
    Stale {
        /// The highest start counter of this node that any peer has seen.
        highest_seen: u64,
    },
}

/// One start in the history of the directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct RecordedStart {
    #[serde(flatten)]
    start: NodeStart,
    /// The start began to serve, so writes may have been acknowledged.
    served: bool,
    /// Not a time, but the number of the engine's last write when this start opened it: 60 for start 4 in the example.
    /// It is 0 until the engine is opened, and `u64::MAX` once a loss of writes is known (`admit_loss`).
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
    /// Oldest first, so the last entry is the current start. A start that has changed its storage instance has one
    /// entry for each instance, all with the same counter.
    entries: Vec<RecordedStart>,
}

impl StartHistory {
    /// The maximum number of entries. Starts before them cannot be confirmed.
    pub const KEPT: usize = 32;

    /// The counter of this start, or 0 before the first.
    pub fn counter(&self) -> u64 {
        self.entries.last().map_or(0, |entry| entry.start.counter)
    }

    /// This start; `None` before the first.
    pub fn last(&self) -> Option<NodeStart> {
        self.entries.last().map(|entry| entry.start)
    }

    /// The current instance of this start.
    pub fn instance(&self) -> Option<ActorId> {
        self.last().map(|start| start.instance)
    }

    /// The instances of the remembered starts.
    pub fn instances(&self) -> impl Iterator<Item = ActorId> {
        self.entries.iter().map(|entry| entry.start.instance)
    }

    /// Returns true if any start served, or if the history does not go back to the first start.
    pub fn has_served(&self) -> bool {
        self.is_full() || self.entries.iter().any(|entry| entry.served)
    }

    /// Adds a start that has not served yet.
    pub fn record_start(&mut self, instance: ActorId) {
        self.push(NodeStart { counter: self.counter() + 1, instance }, false);
    }

    /// Records `published`, the number of the engine's last write when it was opened. A `u64::MAX` from `admit_loss`
    /// is kept.
    pub fn note_opened(&mut self, published: u64) {
        if let Some(entry) = self.entries.last_mut() {
            entry.since = entry.since.max(published);
        }
    }

    /// Records that this start begins to serve, under this storage instance.
    pub fn serve(&mut self, verdict: StartVerdict, instance: ActorId) {
        match verdict {
            StartVerdict::Confirmed | StartVerdict::Unconfirmed => {
                self.push(NodeStart { counter: self.counter(), instance }, true);
            }
            StartVerdict::Stale { highest_seen } => {
                // The counter continues above all that the peers have seen, so that the next start can be confirmed.
                let counter = self.counter().max(highest_seen.saturating_add(1));
                self.push(NodeStart { counter, instance }, true);
                self.admit_loss();
            }
        }
    }

    /// Records that a loss of writes is known. Later starts are then not found stale merely because a peer still
    /// remembers the lost writes.
    pub(in crate::store) fn admit_loss(&mut self) {
        for entry in &mut self.entries {
            // No reported sequence number is higher, so `lacks_writes_of` finds nothing missing.
            entry.since = u64::MAX;
        }
    }

    /// Adds a start, or another instance of the current start. If the counter and the instance are both unchanged, only
    /// `served` is updated. `served` says whether the start has begun to serve requests.
    pub(in crate::store) fn push(&mut self, start: NodeStart, served: bool) {
        match self.entries.last_mut() {
            Some(last) if last.start == start => last.served |= served,
            // A new instance of the same start uses the engine that this start has opened.
            Some(last) if last.start.counter == start.counter => {
                let since = last.since;
                self.entries.push(RecordedStart { start, served, since });
            }
            _ => self.entries.push(RecordedStart { start, served, since: 0 }),
        }

        let surplus = self.entries.len().saturating_sub(Self::KEPT);
        self.entries.drain(..surplus);
    }

    /// Whether earlier starts may have been dropped from the history.
    fn is_full(&self) -> bool {
        self.entries.len() >= Self::KEPT
    }

    /// Whether the start with this counter is older than all that the history still has.
    fn has_forgotten(&self, counter: u64) -> bool {
        self.is_full() && self.entries.first().is_some_and(|oldest| counter < oldest.start.counter)
    }

    /// Whether `start` was made by another copy of this directory: the history goes back far enough, but lacks it.
    fn is_of_another_copy(&self, start: NodeStart) -> bool {
        let is_known = self.entries.iter().any(|entry| entry.start == start);
        !is_known && !self.has_forgotten(start.counter)
    }

    /// Whether some start has served whose number is above `counter` and below the current one.
    fn has_served_after(&self, counter: u64) -> bool {
        let current = self.counter();
        self.entries.iter().any(|entry| entry.served && counter < entry.start.counter && entry.start.counter < current)
    }

    /// Whether the reported start had writes on disk that were missing when the next start opened the engine. In the
    /// example, start 3 reported write 70 (`durable`), but start 4 found only 60 (`since`).
    fn lacks_writes_of(&self, reported: &ReportedDisk) -> bool {
        let mut later_starts = self.entries.iter().filter(|entry| entry.start.counter > reported.start.counter);

        // Take the first later start that has served, or else the current one. A start that never served may have ended
        // before it opened the engine, and its `since` would then be 0.
        let next_start = later_starts.find(|entry| entry.served || entry.start.counter == self.counter());
        next_start.is_some_and(|next| next.since < reported.durable)
    }
}

/// Assesses this start. `seen` has what each reachable peer remembers of this node, or `None` if it remembers nothing.
///
/// Ask each peer before this node reports the present start to it. Otherwise the peer would remember this start, and
/// the directory would seem stale.
pub fn assess_start(ours: &StartHistory, seen: impl IntoIterator<Item = Option<ReportedDisk>>) -> StartVerdict {
    let mut seen: Vec<ReportedDisk> = seen.into_iter().flatten().collect();
    if mutant("believes its disk") {
        seen.clear();
    }
    let highest_seen = seen.iter().map(|reported| reported.start.counter).max().unwrap_or(0);

    // This start has not been reported yet. If a peer has seen its number or a higher one, a newer copy made that
    // start.
    let is_counter_used = highest_seen >= ours.counter();
    let contradicts = |reported| ours.lacks_writes_of(reported) || ours.is_of_another_copy(reported.start);
    if is_counter_used || seen.iter().any(contradicts) {
        reached("old disks detected");
        return StartVerdict::Stale { highest_seen };
    }

    // No peer that answered has seen the last start that served, or the history is too short to tell. For example,
    // this is start 5, and start 4 served, but the peers remember only start 3.
    if ours.has_served_after(highest_seen) || ours.has_forgotten(highest_seen) {
        return StartVerdict::Unconfirmed;
    }

    // This includes a node that has never served and that no peer has seen, because it cannot have lost anything.
    StartVerdict::Confirmed
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ActorId = ActorId(0xa);
    const B: ActorId = ActorId(0xb);
    const C: ActorId = ActorId(0xc);

    fn start(counter: u64, instance: ActorId) -> NodeStart {
        NodeStart { counter, instance }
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
        assert_eq!(ours.entries.len(), StartHistory::KEPT);
    }

    /// Start 3 served until its engine had written `durable`. Start 4 opens the engine at `opened` and is assessed.
    fn evaluated(opened: u64, durable: u64) -> StartVerdict {
        let mut ours = history(3);
        ours.push(start(3, A), true);
        ours.record_start(A);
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
        ours.record_start(A);
        ours.note_opened(60);
        let remembered = [Some(ReportedDisk { start: start(3, A), durable: 70 })];
        ours.serve(StartVerdict::Unconfirmed, B);
        ours.record_start(B);
        ours.note_opened(100);
        assert_eq!(assess_start(&ours, remembered), StartVerdict::Stale { highest_seen: 3 });
        ours.serve(StartVerdict::Stale { highest_seen: 3 }, C);
        ours.record_start(C);
        ours.note_opened(110);
        assert_eq!(assess_start(&ours, remembered), StartVerdict::Unconfirmed, "the loss is known and was repaired");
    }
}

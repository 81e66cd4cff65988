//! What a node that may have lost writes must do before its reads count again. For each partition, it needs a complete
//! round with every other node that may own keys of it (docs/decisions/0005-refill-before-voting.md).
//!
//! The rounds are those of [`crate::round`] and only move what differs. A round that fails keeps what it has merged,
//! and the next one continues from there. This state machine decides which round is due and which partitions are done.
//! Near sources come first, so that far ones have little left to send.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rondo_ring::topology::Role;
use rondo_ring::view::Distances;
use rondo_ring::{NodeId, PartitionId, ReplicationFactor, View};
use rondo_storage::store::{PartitionSyncStatus, Store};

use crate::round::LEAVES_MAX;

/// Maximum number of concurrent rounds. One can ask while another merges.
const ROUNDS_MAX: usize = 4;
/// How long a node is not asked after a round with it failed.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// What the driver must do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextStep {
    /// Make a [`Round::refill`](crate::Round::refill) with this node. [`Refill::on_round_ended`] must follow.
    Round(NodeId, Vec<PartitionId>),
    /// Trust these partitions again, because there was a round with every source. The [`PartitionSyncStatus`] is the
    /// worst that any source reported about its own data.
    Trust(Vec<PartitionId>, PartitionSyncStatus),
    /// Wait until a round ends, or until this time.
    Wait(Duration),
    /// Every partition is trusted again.
    Finished,
}

/// A partition that is not trusted yet.
#[derive(Clone, Debug)]
struct UntrustedPartition {
    partition: PartitionId,
    /// The nodes with which a round is still needed.
    sources: Vec<NodeId>,
    /// The nodes with which there was a round, each with what it reported about its own data.
    done: BTreeMap<NodeId, PartitionSyncStatus>,
    /// The worst that any source reported about its own data.
    sync_status: PartitionSyncStatus,
    /// A source has not read all of its own disk yet. It may be another partition that is affected, so the next round
    /// is about this partition alone.
    needs_own_round: bool,
}

impl UntrustedPartition {
    fn new(partition: PartitionId, sources: Vec<NodeId>) -> Self {
        Self {
            partition,
            sources,
            done: BTreeMap::new(),
            sync_status: PartitionSyncStatus::Complete,
            needs_own_round: false,
        }
    }

    /// Notes a round that has succeeded. A source that lacks writes may have brought values that were deleted long ago. Only
    /// a source with all its data knows that, so those are asked again.
    fn note_round(&mut self, source: NodeId, reported: PartitionSyncStatus) {
        if reported != PartitionSyncStatus::Complete {
            let complete = self.done.iter().filter(|(_, status)| **status == PartitionSyncStatus::Complete);
            self.sources.extend(complete.map(|(node, _)| *node));
            self.done.retain(|_, status| *status != PartitionSyncStatus::Complete);
        }
        self.sync_status = self.sync_status.max(reported);
        self.sources.retain(|&node| node != source);
        self.done.insert(source, reported);
    }
}

/// The state machine of a refill.
#[derive(Clone, Debug)]
pub struct Refill {
    /// Partitions whose last round failed are at the end.
    untrusted: Vec<UntrustedPartition>,
    /// Maximum number of partitions in one round.
    partitions_per_round: usize,
    running: usize,
    /// The partitions of the running rounds.
    in_rounds: BTreeSet<PartitionId>,
    /// Sources whose last round failed, and when to ask them again. Only one round at a time does so.
    paused: BTreeMap<NodeId, Duration>,
    distances: Distances,
}

impl Refill {
    /// Creates a refill for all partitions that are not trusted now. `n_max` is the largest N of any bucket. A partition
    /// in which this node owns no keys needs no round. A node that is becoming an owner needs one with each old owner.
    /// Members that were declared lost have nothing to give.
    pub fn new(store: &Store, view: &View, n_max: ReplicationFactor) -> Self {
        let mut refill = Self::of([], LEAVES_MAX / store.merkle().leaf_count().unwrap_or(LEAVES_MAX));
        refill.take_up(store.recovery().untrusted(), view, n_max);
        refill
    }

    /// Adds the `untrusted` partitions that this refill lacks: those that have lost rows since, and those that could not be
    /// trusted yet. Call it about once a second, so that they do not wait for the sources of other partitions.
    pub fn take_up(&mut self, untrusted: Vec<PartitionId>, view: &View, n_max: ReplicationFactor) {
        let known: BTreeSet<PartitionId> = self.untrusted.iter().map(|entry| entry.partition).collect();
        let new = untrusted.into_iter().filter(|p| !known.contains(p) && !self.in_rounds.contains(p));
        self.untrusted.extend(new.map(|partition| UntrustedPartition::new(partition, Vec::new())));
        self.follow(view, n_max);
    }

    /// Takes the present owners of the partitions. Call it whenever the topology has changed: a partition can change hands
    /// during a refill, and a node that owns it no longer refuses every further round.
    pub fn follow(&mut self, view: &View, n_max: ReplicationFactor) {
        self.distances.clone_from(view.distances());
        let is_lost = |node: NodeId| view.topology().member(node).is_none_or(|member| member.role == Role::Lost);
        for entry in &mut self.untrusted {
            let placement = view.placement_of(entry.partition, n_max);
            let owners: Vec<NodeId> = placement.read_set().iter().copied().filter(|&node| !is_lost(node)).collect();
            // Without another owner, there is nothing better than what this disk has left.
            if owners == [view.this()] {
                entry.sync_status = PartitionSyncStatus::Recovered;
            }
            let is_missing = |node: &NodeId| *node != view.this() && !entry.done.contains_key(node);
            let takes_writes = placement.takes_writes(view.this());
            entry.sources = owners.into_iter().filter(|node| takes_writes && is_missing(node)).collect();
        }
    }

    fn of(partitions: impl IntoIterator<Item = (PartitionId, Vec<NodeId>)>, partitions_per_round: usize) -> Self {
        Self {
            untrusted: partitions
                .into_iter()
                .map(|(partition, from)| UntrustedPartition::new(partition, from))
                .collect(),
            in_rounds: BTreeSet::new(),
            partitions_per_round: partitions_per_round.max(1),
            running: 0,
            paused: BTreeMap::new(),
            distances: Distances::new(),
        }
    }

    /// The number of partitions that are not trusted yet.
    pub fn remaining(&self) -> usize {
        self.untrusted.len()
    }

    /// Returns what to do next.
    pub fn next(&mut self, now: Duration) -> NextStep {
        if let Some(done) = self.untrusted.iter().find(|entry| entry.sources.is_empty()) {
            return self.trust(done.sync_status);
        }
        if self.untrusted.is_empty() {
            return NextStep::Finished;
        }
        let due = if self.running < ROUNDS_MAX { self.due(now) } else { None };
        due.map_or(NextStep::Wait(now + RETRY_AFTER), |(first, source)| self.begin(first, source, now))
    }

    fn trust(&mut self, sync_status: PartitionSyncStatus) -> NextStep {
        let is_done = |entry: &UntrustedPartition| entry.sources.is_empty() && entry.sync_status == sync_status;
        let done = self.untrusted.iter().filter(|entry| is_done(entry)).map(|entry| entry.partition).collect();
        self.untrusted.retain(|entry| !is_done(entry));
        NextStep::Trust(done, sync_status)
    }

    /// The first partition that waits for a source that may be asked now, with that source.
    fn due(&self, now: Duration) -> Option<(usize, NodeId)> {
        let waiting = self.untrusted.iter().enumerate().filter(|(_, entry)| !self.in_rounds.contains(&entry.partition));
        let mut due = waiting.filter_map(|(at, entry)| Some((at, self.nearest(entry, now)?)));
        due.next()
    }

    /// The nearest source of a partition that may be asked now.
    fn nearest(&self, entry: &UntrustedPartition, now: Duration) -> Option<NodeId> {
        let may_be_asked = |node: &NodeId| self.paused.get(node).is_none_or(|&until| until <= now);
        entry.sources.iter().copied().filter(may_be_asked).min_by_key(|node| self.distances.get(node))
    }

    fn begin(&mut self, first: usize, source: NodeId, now: Duration) -> NextStep {
        let partitions_max = if self.untrusted[first].needs_own_round { 1 } else { self.partitions_per_round };
        let fits =
            |entry: &&UntrustedPartition| !self.in_rounds.contains(&entry.partition) && entry.sources.contains(&source);
        let has_no_nearer = |entry: &&UntrustedPartition| {
            self.nearest(entry, now).is_some_and(|node| self.distances.get(&node) == self.distances.get(&source))
        };
        let alike = self.untrusted[first..].iter().filter(fits).filter(has_no_nearer).take(partitions_max);
        let partitions: Vec<PartitionId> = alike.map(|entry| entry.partition).collect();
        self.in_rounds.extend(&partitions);
        self.running += 1;
        if let Some(until) = self.paused.get_mut(&source) {
            *until = Duration::MAX;
        }
        NextStep::Round(source, partitions)
    }

    /// Notes that a round has ended. `reported` is what the source reported about its own data, or `None` if the round
    /// failed. A source that has not read all of its own disk yet must be asked again.
    pub fn on_round_ended(
        &mut self,
        source: NodeId,
        partitions: &[PartitionId],
        reported: Option<PartitionSyncStatus>,
        now: Duration,
    ) {
        self.running -= 1;
        self.in_rounds.retain(|partition| !partitions.contains(partition));
        let passed = reported.filter(|&sync_status| sync_status != PartitionSyncStatus::Recovering);
        let (mut in_round, mut others): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.untrusted).into_iter().partition(|entry| partitions.contains(&entry.partition));
        for entry in &mut in_round {
            entry.needs_own_round = reported == Some(PartitionSyncStatus::Recovering);
            if let Some(sync_status) = passed {
                entry.note_round(source, sync_status);
            }
        }
        match passed {
            Some(_) => {
                self.paused.remove(&source);
                in_round.append(&mut others);
                self.untrusted = in_round;
            }
            None => {
                self.paused.insert(source, now + RETRY_AFTER);
                others.append(&mut in_round);
                self.untrusted = others;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rondo_ring::{Layout, Liveness, Member, PartitionCount, ReplicationFactor};
    use rondo_storage::engine::MemoryEngine;
    use rondo_storage::store::StartHistory;
    use rondo_storage::versions::ActorId;

    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);
    const MS: Duration = Duration::from_millis(1);

    fn refill(partitions: u16, together: usize) -> Refill {
        Refill::of((0..partitions).map(|p| (PartitionId(p), vec![A, B])), together)
    }

    /// Returns the rounds that are started at this time.
    fn rounds(refill: &mut Refill, now: Duration) -> Vec<(NodeId, Vec<PartitionId>)> {
        let next = || {
            if let NextStep::Round(source, partitions) = refill.next(now) { Some((source, partitions)) } else { None }
        };
        std::iter::from_fn(next).collect()
    }

    fn of(partitions: std::ops::Range<u16>) -> Vec<PartitionId> {
        partitions.map(PartitionId).collect()
    }

    #[test]
    fn a_partition_is_trusted_after_a_round_with_each_source_by_the_worst_of_them() {
        let mut refill = refill(3, 2);
        assert_eq!(rounds(&mut refill, MS), [(A, of(0..2)), (A, of(2..3))], "never two rounds about one partition");
        refill.on_round_ended(A, &of(0..2), Some(PartitionSyncStatus::Recovered), MS);
        assert_eq!(refill.next(MS), NextStep::Round(B, of(0..2)));
        refill.on_round_ended(B, &of(0..2), Some(PartitionSyncStatus::Complete), MS);
        assert_eq!(refill.next(MS), NextStep::Trust(of(0..2), PartitionSyncStatus::Recovered));
        refill.on_round_ended(A, &of(2..3), Some(PartitionSyncStatus::Complete), MS);
        assert_eq!(refill.next(MS), NextStep::Round(B, of(2..3)));
        refill.on_round_ended(B, &of(2..3), Some(PartitionSyncStatus::Complete), MS);
        assert_eq!(
            (refill.remaining(), refill.next(MS)),
            (1, NextStep::Trust(of(2..3), PartitionSyncStatus::Complete))
        );
        assert_eq!(refill.next(MS), NextStep::Finished);
    }

    /// A source that does not answer takes up one round at a time, and does not delay rounds with other sources.
    #[test]
    fn a_silent_source_is_left_alone_for_a_while() {
        let mut refill = refill(8, 1);
        let begun = rounds(&mut refill, MS);
        assert_eq!((begun.len(), begun[0].0), (ROUNDS_MAX, A));
        begun.iter().for_each(|(source, partitions)| refill.on_round_ended(*source, partitions, None, MS));
        assert!(rounds(&mut refill, 2 * MS).iter().all(|(source, _)| *source == B));
        (4..8).for_each(|p| refill.on_round_ended(B, &of(p..p + 1), Some(PartitionSyncStatus::Complete), 3 * MS));
        let asked: Vec<NodeId> = rounds(&mut refill, RETRY_AFTER + MS).into_iter().map(|(source, _)| source).collect();
        assert_eq!(asked.iter().filter(|source| **source == A).count(), 1);
    }

    #[test]
    fn a_source_that_has_not_read_its_own_disk_is_waited_for() {
        let mut refill = Refill::of((0..4).map(|p| (PartitionId(p), vec![A])), 4);
        assert_eq!(rounds(&mut refill, MS), [(A, of(0..4))]);
        refill.on_round_ended(A, &of(0..4), Some(PartitionSyncStatus::Recovering), MS);
        assert!(matches!(refill.next(MS), NextStep::Wait(_)));
        let later = MS + RETRY_AFTER;
        assert_eq!(rounds(&mut refill, later), [(A, of(0..1))], "the other partitions may not be affected");
        refill.on_round_ended(A, &of(0..1), Some(PartitionSyncStatus::Complete), later);
        assert_eq!(refill.next(later), NextStep::Trust(of(0..1), PartitionSyncStatus::Complete));
        assert_eq!(rounds(&mut refill, later).len(), 3);
    }

    #[test]
    fn a_source_with_all_its_data_is_asked_after_one_with_an_old_disk() {
        let mut refill = refill(1, 1);
        let (complete, old) = (PartitionSyncStatus::Complete, PartitionSyncStatus::Recovered);
        for (source, status) in [(A, complete), (B, old), (A, complete)] {
            assert_eq!(refill.next(MS), NextStep::Round(source, of(0..1)));
            refill.on_round_ended(source, &of(0..1), Some(status), MS);
        }
        assert_eq!(refill.next(MS), NextStep::Trust(of(0..1), old));
    }

    #[test]
    fn a_partition_that_loses_rows_later_does_not_wait_for_an_earlier_one() {
        let (partitions, n) = (PartitionCount::new(2).unwrap(), ReplicationFactor::new(2).unwrap());
        let members = [A, B].map(|id| Member { id, zone: "z".into(), weight: 1 }).to_vec();
        let view = View::of_layout(A, Arc::new(Layout::found(members, partitions, n).unwrap()), |_| Liveness::Up);
        let mut refill = Refill::of([(PartitionId(0), vec![B])], 2);
        assert_eq!(rounds(&mut refill, MS), [(B, of(0..1))]);
        refill.take_up(of(0..2), &view, n);
        assert_eq!((refill.remaining(), rounds(&mut refill, MS)), (2, vec![(B, of(1..2))]));
    }

    #[test]
    fn a_far_source_is_asked_about_a_partition_after_the_near_ones() {
        let mut refill = Refill::of([(PartitionId(0), vec![A]), (PartitionId(1), vec![A, B])], 2);
        refill.distances.insert(A, 150 * MS);
        assert_eq!(rounds(&mut refill, MS), [(A, of(0..1)), (B, of(1..2))]);
        refill.on_round_ended(B, &of(1..2), Some(PartitionSyncStatus::Complete), MS);
        assert_eq!(rounds(&mut refill, MS), [(A, of(1..2))]);
    }

    struct FixedClock;

    impl rondo_storage::store::WallClock for FixedClock {
        fn now_us(&self) -> u64 {
            43_200_000_000
        }
    }

    /// An engine that was moved aside may have the missing data. No other node has it.
    #[test]
    fn a_lone_owner_has_nothing_better_than_its_own_disk() {
        let (partitions, one) = (PartitionCount::new(2).unwrap(), ReplicationFactor::new(1).unwrap());
        let layout = Layout::found(vec![Member { id: A, zone: "z".into(), weight: 1 }], partitions, one).unwrap();
        let view = View::of_layout(A, Arc::new(layout), |_| Liveness::Up);
        let (engine, mut starts) = (Arc::new(MemoryEngine::new()), StartHistory::default());
        starts.count(ActorId(1));
        let store = Store::over_distrusting(engine, Arc::new(FixedClock), starts, partitions, &of(0..2));
        assert_eq!(Refill::new(&store, &view, one).next(MS), NextStep::Trust(of(0..2), PartitionSyncStatus::Recovered));
    }

    /// Nodes 1, 2 and 3 own everything. Node 2 leaves, and node 4 takes over from it.
    #[test]
    fn a_source_that_gives_a_partition_up_is_not_waited_for() {
        let (partitions, n) = (PartitionCount::new(2).unwrap(), ReplicationFactor::new(3).unwrap());
        let view = |ids: [u128; 3]| {
            let member = |id| Member { id: NodeId(id), zone: "z".into(), weight: 1 };
            let layout = Layout::found(ids.map(member).to_vec(), partitions, n).unwrap();
            View::of_layout(A, Arc::new(layout), |_| Liveness::Up)
        };
        let (before, after) = (view([1, 2, 3]), view([1, 3, 4]));
        let mut refill = Refill::of([(PartitionId(0), vec![])], 1);
        refill.follow(&before, n);
        let NextStep::Round(first, _) = refill.next(MS) else { panic!("a round is due") };
        refill.on_round_ended(first, &of(0..1), Some(PartitionSyncStatus::Complete), MS);
        refill.follow(&after, n);
        let mut asked = std::collections::BTreeSet::from([first]);
        while let NextStep::Round(source, partitions) = refill.next(MS) {
            assert!(asked.insert(source) && source != B, "{source}");
            refill.on_round_ended(source, &partitions, Some(PartitionSyncStatus::Complete), MS);
        }
        assert!(asked.contains(&NodeId(3)) && asked.contains(&NodeId(4)), "{asked:?}");
        assert_eq!(refill.next(MS), NextStep::Finished);
    }

    #[test]
    fn a_partition_without_other_owners_needs_no_refill() {
        let mut lonely = Refill::of([(PartitionId(3), vec![])], 4);
        assert_eq!(lonely.next(MS), NextStep::Trust(of(3..4), PartitionSyncStatus::Complete));
        assert_eq!((lonely.next(MS), Refill::of([], 4).next(MS)), (NextStep::Finished, NextStep::Finished));
    }
}

//! What a node that may have lost writes must do before its reads count again. For each partition, it needs a complete
//! round with every other node that may own keys of it (docs/decisions/0005-refill-before-voting.md).
//!
//! The rounds are those of [`crate::round`] and only move what differs. A round that fails keeps what it has merged,
//! and the next one continues from there. This state machine decides which round is due and which partitions are done.
//! Near sources come first, so that far ones have little left to send. While a later region is away, the buckets without replicas
//! there are trusted ahead of the others.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rondo_ring::topology::Role;
use rondo_ring::view::Distances;
use rondo_ring::{Liveness, NodeId, PartitionId, ReplicationFactor, View};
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
    /// Trust these partitions for the buckets with up to this N, because there was a round with each of their replicas.
    /// [`Refill::follow_store`] must follow.
    TrustPartly(Vec<PartitionId>, ReplicationFactor),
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
    /// For the end of each region but the last: its place, and the other replicas up to there.
    regions: Vec<(ReplicationFactor, Vec<NodeId>)>,
    /// The greatest N for which it is trusted already.
    n_trusted: Option<ReplicationFactor>,
}

impl UntrustedPartition {
    fn new(partition: PartitionId, sources: Vec<NodeId>) -> Self {
        Self {
            partition,
            sources,
            done: BTreeMap::new(),
            sync_status: PartitionSyncStatus::Complete,
            needs_own_round: false,
            regions: Vec::new(),
            n_trusted: None,
        }
    }

    /// The greatest N whose other replicas have all sent their data, and lack nothing themselves.
    fn n_refilled(&self) -> Option<ReplicationFactor> {
        let has_sent = |replica: &NodeId| self.done.contains_key(replica);
        let done = self.regions.iter().filter(|(_, replicas)| !replicas.is_empty() && replicas.iter().all(has_sent));
        done.map(|(n, _)| *n).max().filter(|_| self.sync_status == PartitionSyncStatus::Complete)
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
    /// The members of other regions that are down. A round with one would only keep its partitions from the near sources.
    away: BTreeSet<NodeId>,
}

impl Refill {
    /// Creates a refill for all partitions that are not trusted now. `n_max` is the largest N of any bucket. A partition
    /// in which this node owns no keys needs no round. A node that is becoming a replica needs one with each old replica.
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

    /// Takes the present replicas of the partitions. Call it whenever the topology has changed: a partition can change hands
    /// during a refill, and a node that owns it no longer refuses every further round.
    pub fn follow(&mut self, view: &View, n_max: ReplicationFactor) {
        self.distances.clone_from(view.distances());
        let is_away =
            |node: &NodeId| view.liveness(*node) == Liveness::Down && view.region(*node) != view.region(view.this());
        self.away = view.topology().members().iter().map(|member| member.id).filter(is_away).collect();
        let is_lost = |node: NodeId| view.topology().member(node).is_none_or(|member| member.role == Role::Lost);
        for entry in &mut self.untrusted {
            let placement = view.placement_of(entry.partition, n_max);
            let replicas: Vec<NodeId> = placement.read_set().iter().copied().filter(|&node| !is_lost(node)).collect();
            // Without another replica, there is nothing better than what this disk has left.
            if replicas == [view.this()] {
                entry.sync_status = PartitionSyncStatus::Recovered;
            }
            let is_missing = |node: &NodeId| *node != view.this() && !entry.done.contains_key(node);
            let takes_writes = placement.takes_writes(view.this());
            entry.sources = replicas.into_iter().filter(|node| takes_writes && is_missing(node)).collect();
            let row = placement.read_set();
            let others =
                |end: usize| row[..end].iter().copied().filter(|&it| it != view.this() && !is_lost(it)).collect();
            let ends = (1..row.len()).filter(|&end| view.region(row[end - 1]) != view.region(row[end]));
            // In a resize, the store does not know which N a bucket has in each partition.
            let ends = ends.filter(|_| !view.topology().is_resizing());
            entry.regions =
                ends.filter_map(|end| Some((ReplicationFactor::new(end as u8).ok()?, others(end)))).collect();
        }
    }

    /// Drops the partitions whose partial trust the store has refused or withdrawn. They may have lost rows since their rounds, so
    /// [`take_up`](Self::take_up) begins them again. `partly`: those that the store trusts in part.
    pub fn follow_store(&mut self, partly: &BTreeMap<PartitionId, u8>) {
        let holds = |entry: &UntrustedPartition, n: ReplicationFactor| partly.get(&entry.partition) >= Some(&n.get());
        self.untrusted.retain(|entry| entry.n_trusted.is_none_or(|n| holds(entry, n)));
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
            away: BTreeSet::new(),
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
        if let Some(step) = self.trust_partly() {
            return step;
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

    /// Trusts what is refilled of the partitions that wait for a source which does not answer.
    fn trust_partly(&mut self) -> Option<NextStep> {
        let is_silent = |source: &NodeId| self.away.contains(source) || self.paused.contains_key(source);
        let due = |entry: &UntrustedPartition| {
            entry.n_refilled().filter(|n| Some(*n) > entry.n_trusted && entry.sources.iter().any(is_silent))
        };
        let (n, mut partitions) = (self.untrusted.iter().find_map(due)?, Vec::new());
        for entry in self.untrusted.iter_mut().filter(|entry| due(entry) == Some(n)) {
            entry.n_trusted = Some(n);
            partitions.push(entry.partition);
        }
        Some(NextStep::TrustPartly(partitions, n))
    }

    /// The first partition that waits for a source that may be asked now, with that source.
    fn due(&self, now: Duration) -> Option<(usize, NodeId)> {
        let waiting = self.untrusted.iter().enumerate().filter(|(_, entry)| !self.in_rounds.contains(&entry.partition));
        let mut due = waiting.filter_map(|(at, entry)| Some((at, self.nearest(entry, now)?)));
        due.next()
    }

    /// The nearest source of a partition that may be asked now.
    fn nearest(&self, entry: &UntrustedPartition, now: Duration) -> Option<NodeId> {
        let may_be_asked =
            |node: &NodeId| !self.away.contains(node) && self.paused.get(node).is_none_or(|&until| until <= now);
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
mod tests;

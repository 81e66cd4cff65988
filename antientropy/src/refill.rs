//! Refills a node that may have lost writes, so that its reads can count again.
//!
//! The affected partitions are *untrusted*. Each needs a complete round ([`crate::round`]) with each of its *sources*,
//! the other nodes that may own keys of it (A1, `docs/internals/repair.md#refill`). Rounds move only what
//! differs. A round that fails keeps what it has merged, and the next one continues from there. A round is *complete*
//! in that it fetches everything that the source had when it began.
//!
//! This file only does the scheduling. The server calls [`Refill::next`] to learn which round to run, and which
//! partitions to trust again. Near sources come first, so that far ones have little left to send.
//!
//! A bucket is stored on the first N nodes of a partition's replica list. So a partition can be *partly trusted*, for
//! the buckets with a small N, while a later region is unreachable. For example, e1 has lost its disk, and a
//! partition's replicas are e1, e2, e3 in Europe and u1, u2, u3 in America, which is cut off:
//!
//! ```text
//! Round(e2), Round(e3)
//! TrustPartly(N=3)                  reads count in buckets with N up to 3
//! Wait ...                          until America is back
//! Round(u1), Round(u2), Round(u3)
//! Trust, Finished
//! ```
//!
//! Each source also reports a `PartitionSyncStatus` for its own data. From best to worst, that is `Complete` (it has
//! lost no write), `Recovered` (it may have, and has read all that is left on its disk) or `Recovering` (it is still
//! reading).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rondo_ring::topology::Role;
use rondo_ring::view::Distances;
use rondo_ring::{Liveness, NodeId, PartitionId, ReplicationFactor, View};
use rondo_storage::store::{PartitionSyncStatus, Store};

use crate::round::LEAVES_MAX;

/// Maximum number of concurrent rounds. With several, one can fetch while another merges.
const ROUNDS_MAX: usize = 4;
/// How long a node is not asked after a round with it failed.
const RETRY_AFTER: Duration = Duration::from_millis(500);

/// What the driver must do next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NextStep {
    /// Run a `RepairRound::refill` with this source, for these partitions. [`Refill::on_round_ended`] must follow.
    Round(NodeId, Vec<PartitionId>),
    /// Trust these partitions again, because there was a round with every source. The [`PartitionSyncStatus`] is the
    /// worst that any source reported about its own data.
    Trust(Vec<PartitionId>, PartitionSyncStatus),
    /// Trust these partitions for the buckets with up to this N, because there was a round with each of their replicas.
    /// [`Refill::confirm_partial_trust`] must follow.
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
    /// Set if the source of the last round has reported `Recovering`. One report stands for all partitions of a round,
    /// and may be due to another one of them. So the next round covers this partition alone.
    needs_own_round: bool,
    /// The parts of the replica list for which the partition can be partly trusted.
    prefixes: Vec<ReplicaPrefix>,
    /// The greatest N for which the partition is already trusted.
    n_trusted: Option<ReplicationFactor>,
}

/// The beginning of a partition's replica list, up to a point where the region changes.
#[derive(Clone, Debug)]
struct ReplicaPrefix {
    /// The length of the prefix. Buckets with up to this N have no replicas beyond it.
    n: ReplicationFactor,
    /// The replicas in the prefix, except this node and members that were declared lost.
    other_replicas: Vec<NodeId>,
}

impl UntrustedPartition {
    fn new(partition: PartitionId, sources: Vec<NodeId>) -> Self {
        Self {
            partition,
            sources,
            done: BTreeMap::new(),
            sync_status: PartitionSyncStatus::Complete,
            needs_own_round: false,
            prefixes: Vec::new(),
            n_trusted: None,
        }
    }

    /// Recomputes the sources and the prefixes from the current replicas.
    fn follow(&mut self, view: &View, n_max: ReplicationFactor) {
        let this = view.this();
        let placement = view.placement_of(self.partition, n_max);
        // The replicas that reads ask. While the partition moves, a second set of replicas takes writes too.
        let read_set = placement.read_set();
        let mut replicas: Vec<NodeId> = read_set.iter().copied().filter(|&node| !is_lost(view, node)).collect();

        // Without another replica, lost writes cannot come back. The partition is trusted with what this disk has left,
        // and counts as `Recovered` rather than `Complete`.
        if replicas == [this] {
            self.sync_status = PartitionSyncStatus::Recovered;
        }

        // A node that is no longer a replica of the partition needs no refill.
        if placement.takes_writes(this) {
            replicas.retain(|node| *node != this && !self.done.contains_key(node));
            self.sources = replicas;
        } else {
            self.sources.clear();
        }

        self.prefixes = replica_prefixes(view, read_set);
    }

    /// The greatest N for which the partition could be partly trusted: each other replica of that prefix has had its
    /// round, and lacks nothing itself.
    fn n_refilled(&self) -> Option<ReplicationFactor> {
        if self.sync_status != PartitionSyncStatus::Complete {
            return None;
        }

        let has_sent = |replica: &NodeId| self.done.contains_key(replica);
        self.prefixes
            .iter()
            .filter(|prefix| !prefix.other_replicas.is_empty() && prefix.other_replicas.iter().all(has_sent))
            .map(|prefix| prefix.n)
            .max()
    }

    /// Notes a round that has succeeded.
    fn note_round(&mut self, source: NodeId, reported: PartitionSyncStatus) {
        // A source that lacks writes may have missed a delete, and sent a value whose tombstone was reaped long ago. A
        // later round with a complete source removes such values, because that source has seen the value and no longer
        // has it. So the complete sources that are done are asked again.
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

/// Whether a node was declared lost, or is not a member at all.
fn is_lost(view: &View, node: NodeId) -> bool {
    view.topology().member(node).is_none_or(|member| member.role == Role::Lost)
}

/// The prefixes of a replica list that end where the region changes.
fn replica_prefixes(view: &View, replicas: &[NodeId]) -> Vec<ReplicaPrefix> {
    let mut prefixes = Vec::new();

    // During a resize (a change of some bucket's N), the store does not know which N a bucket has in each partition.
    if view.topology().is_resizing() {
        return prefixes;
    }

    for end in 1..replicas.len() {
        if view.region(replicas[end - 1]) == view.region(replicas[end]) {
            continue;
        }
        let Ok(n) = ReplicationFactor::new(end as u8) else { continue };

        let is_source = |node: &NodeId| *node != view.this() && !is_lost(view, *node);
        let other_replicas = replicas[..end].iter().copied().filter(is_source).collect();
        prefixes.push(ReplicaPrefix { n, other_replicas });
    }

    prefixes
}

/// The state machine of a refill.
#[derive(Clone, Debug)]
pub struct Refill {
    /// Partitions whose last round failed are at the end.
    untrusted: Vec<UntrustedPartition>,
    /// Maximum number of partitions in one round.
    partitions_per_round: usize,
    /// The number of rounds in progress.
    running: usize,
    /// The partitions of the running rounds.
    in_rounds: BTreeSet<PartitionId>,
    /// The sources whose last round failed, and when each may be asked again. A source stays here until a round with it
    /// succeeds.
    paused: BTreeMap<NodeId, Duration>,
    /// The measured round trip to each member that is far away.
    distances: Distances,
    /// The members of other regions that are down. A round with one of them would only block its partitions, which the
    /// near sources could refill meanwhile.
    away: BTreeSet<NodeId>,
}

impl Refill {
    /// Creates a refill for all partitions that are not trusted now. `n_max` is the largest N of any bucket.
    ///
    /// A partition in which this node owns no keys needs no round. A node that is becoming a replica needs one with
    /// each old replica. Members that were declared lost are not asked.
    pub fn new(store: &Store, view: &View, n_max: ReplicationFactor) -> Self {
        // A round takes as many partitions as it can compare in full, which is `LEAVES_MAX` Merkle leaves.
        let leaves_per_partition = store.merkle().leaf_count().unwrap_or(LEAVES_MAX);
        let mut refill = Self::of([], LEAVES_MAX / leaves_per_partition);

        refill.add_untrusted_partitions(store.recovery().untrusted(), view, n_max);
        refill
    }

    /// Adds the `untrusted` partitions that are not in this refill: those that have lost rows since it began, and those
    /// that could not be trusted yet. Call it about once a second, so that they need not wait until the whole refill
    /// has finished.
    pub fn add_untrusted_partitions(&mut self, untrusted: Vec<PartitionId>, view: &View, n_max: ReplicationFactor) {
        let known: BTreeSet<PartitionId> = self.untrusted.iter().map(|entry| entry.partition).collect();

        for partition in untrusted {
            if !known.contains(&partition) && !self.in_rounds.contains(&partition) {
                self.untrusted.push(UntrustedPartition::new(partition, Vec::new()));
            }
        }

        self.follow(view, n_max);
    }

    /// Updates the sources of each partition from its current replicas. Call it whenever the topology has changed: a
    /// partition can move during a refill, and a former replica refuses every further round.
    pub fn follow(&mut self, view: &View, n_max: ReplicationFactor) {
        self.distances.clone_from(view.distances());

        let is_away =
            |node: &NodeId| view.liveness(*node) == Liveness::Down && view.region(*node) != view.region(view.this());
        self.away = view.topology().members().iter().map(|member| member.id).filter(is_away).collect();

        for entry in &mut self.untrusted {
            entry.follow(view, n_max);
        }
    }

    /// Checks that the store has put the partial trust into effect. `partly` has the partitions that the store trusts
    /// in part, each with the greatest trusted N.
    ///
    /// The store refuses or withdraws that trust if a partition may have lost rows since its rounds, which must then be
    /// repeated. So the partition is dropped here, and [`add_untrusted_partitions`](Self::add_untrusted_partitions) adds it again from scratch.
    pub fn confirm_partial_trust(&mut self, partly: &BTreeMap<PartitionId, u8>) {
        self.untrusted.retain(|entry| match entry.n_trusted {
            Some(n) => partly.get(&entry.partition).is_some_and(|&n_in_store| n_in_store >= n.get()),
            None => true,
        });
    }

    /// Creates a refill for these partitions, each with its sources.
    fn of(partitions: impl IntoIterator<Item = (PartitionId, Vec<NodeId>)>, partitions_per_round: usize) -> Self {
        let untrusted = partitions.into_iter().map(|(partition, sources)| UntrustedPartition::new(partition, sources));

        Self {
            untrusted: untrusted.collect(),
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

        if self.running < ROUNDS_MAX
            && let Some((first, source)) = self.first_due(now)
        {
            return self.begin_round(first, source, now);
        }

        NextStep::Wait(now + RETRY_AFTER)
    }

    /// Trusts all partitions that need no further round and have this status.
    fn trust(&mut self, sync_status: PartitionSyncStatus) -> NextStep {
        let is_done = |entry: &UntrustedPartition| entry.sources.is_empty() && entry.sync_status == sync_status;

        let done = self.untrusted.iter().filter(|entry| is_done(entry)).map(|entry| entry.partition).collect();
        self.untrusted.retain(|entry| !is_done(entry));

        NextStep::Trust(done, sync_status)
    }

    /// Partly trusts the first partition that qualifies, together with all others that qualify for the same N.
    fn trust_partly(&mut self) -> Option<NextStep> {
        let n = self.untrusted.iter().find_map(|entry| self.n_to_trust(entry))?;

        let mut partitions = Vec::new();
        for index in 0..self.untrusted.len() {
            if self.n_to_trust(&self.untrusted[index]) == Some(n) {
                let entry = &mut self.untrusted[index];
                entry.n_trusted = Some(n);
                partitions.push(entry.partition);
            }
        }

        Some(NextStep::TrustPartly(partitions, n))
    }

    /// The N up to which a partition should now be partly trusted. `None` unless it is waiting for a source that does
    /// not respond, because otherwise it will soon be trusted in full.
    fn n_to_trust(&self, entry: &UntrustedPartition) -> Option<ReplicationFactor> {
        let n = entry.n_refilled()?;
        if entry.n_trusted.is_some_and(|n_trusted| n_trusted >= n) {
            return None;
        }

        let is_silent = |source: &NodeId| self.away.contains(source) || self.paused.contains_key(source);
        if entry.sources.iter().any(is_silent) { Some(n) } else { None }
    }

    /// The index of the first partition for which a round can begin now, with the source for that round.
    fn first_due(&self, now: Duration) -> Option<(usize, NodeId)> {
        for (index, entry) in self.untrusted.iter().enumerate() {
            if !self.in_rounds.contains(&entry.partition)
                && let Some(source) = self.nearest_source(entry, now)
            {
                return Some((index, source));
            }
        }

        None
    }

    /// The nearest source of a partition that may be asked now.
    fn nearest_source(&self, entry: &UntrustedPartition, now: Duration) -> Option<NodeId> {
        let may_be_asked =
            |node: &NodeId| !self.away.contains(node) && self.paused.get(node).is_none_or(|&until| until <= now);

        // Near nodes have no entry in `distances`, and `None` sorts first.
        entry.sources.iter().copied().filter(may_be_asked).min_by_key(|node| self.distances.get(node))
    }

    /// Begins a round with `source` for the partition at index `first`, and for later ones that can share the round.
    fn begin_round(&mut self, first: usize, source: NodeId, now: Duration) -> NextStep {
        let partitions_max = if self.untrusted[first].needs_own_round { 1 } else { self.partitions_per_round };
        let partitions: Vec<PartitionId> = self.untrusted[first..]
            .iter()
            .filter(|entry| self.can_join_round(entry, source, now))
            .take(partitions_max)
            .map(|entry| entry.partition)
            .collect();

        self.in_rounds.extend(&partitions);
        self.running += 1;

        // A source that has failed gets only one round at a time, so it stays paused until this round ends.
        if let Some(until) = self.paused.get_mut(&source) {
            *until = Duration::MAX;
        }

        NextStep::Round(source, partitions)
    }

    /// Whether a partition is idle, needs a round with `source`, and has no nearer source to ask first.
    fn can_join_round(&self, entry: &UntrustedPartition, source: NodeId, now: Duration) -> bool {
        if self.in_rounds.contains(&entry.partition) || !entry.sources.contains(&source) {
            return false;
        }

        let Some(nearest) = self.nearest_source(entry, now) else { return false };
        self.distances.get(&nearest) == self.distances.get(&source)
    }

    /// Notes that a round has ended. `reported` is what the source reported about its own data, or `None` if the round
    /// failed.
    pub fn on_round_ended(
        &mut self,
        source: NodeId,
        partitions: &[PartitionId],
        reported: Option<PartitionSyncStatus>,
        now: Duration,
    ) {
        self.running -= 1;
        self.in_rounds.retain(|partition| !partitions.contains(partition));

        let untrusted = std::mem::take(&mut self.untrusted);
        let (mut in_round, mut others): (Vec<_>, Vec<_>) =
            untrusted.into_iter().partition(|entry| partitions.contains(&entry.partition));

        // A source that has not read all of its own disk yet must be asked again, as if the round had failed.
        let is_source_recovering = reported == Some(PartitionSyncStatus::Recovering);
        for entry in &mut in_round {
            entry.needs_own_round = is_source_recovering;
        }

        if let Some(sync_status) = reported
            && !is_source_recovering
        {
            for entry in &mut in_round {
                entry.note_round(source, sync_status);
            }
            self.paused.remove(&source);

            // The partitions of the round go to the front, so they get their remaining rounds next.
            in_round.append(&mut others);
            self.untrusted = in_round;
        } else {
            self.paused.insert(source, now + RETRY_AFTER);

            // The partitions of the round go to the back, so they do not hold up the others.
            others.append(&mut in_round);
            self.untrusted = others;
        }
    }
}

#[cfg(test)]
mod tests;

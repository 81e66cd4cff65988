//! A resize gives buckets with data another N. It is a move of every partition, with the same four phases: O are the
//! first replicas by the old N, and O′ those by the new one (docs/decisions/0048-changing-the-n-of-a-bucket.md).

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Facts, Phase, Role, Topology};
use crate::ids::{Epoch, PartitionId, ReplicationFactor};

/// The N of a bucket before and after a resize. Mostly both are the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Replication {
    /// The number of replicas in O.
    pub before: ReplicationFactor,
    /// The number of replicas in O′.
    pub after: ReplicationFactor,
}

impl From<ReplicationFactor> for Replication {
    fn from(n: ReplicationFactor) -> Self {
        Self { before: n, after: n }
    }
}

impl Replication {
    /// Whether the two differ.
    pub fn changes(self) -> bool {
        self.before != self.after
    }

    /// The N of the replicas that reads ask in this phase, and the N of the others.
    pub fn in_phase(self, phase: Phase) -> (ReplicationFactor, ReplicationFactor) {
        if phase < Phase::Filled { (self.before, self.after) } else { (self.after, self.before) }
    }
}

/// The N with which a bucket began. It holds until the topology names the bucket in a resize.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstN {
    /// An N of its own.
    Own(ReplicationFactor),
    /// The default N, whatever resizes make of that. The number is the N with which the cluster was founded.
    Default(ReplicationFactor),
}

impl From<ReplicationFactor> for FirstN {
    fn from(n: ReplicationFactor) -> Self {
        Self::Own(n)
    }
}

impl FirstN {
    /// The N that the bucket has if there was no resize.
    pub fn n(self) -> ReplicationFactor {
        let (Self::Own(n) | Self::Default(n)) = self;
        n
    }

    /// What counts for the bucket, of the values that resized buckets have.
    pub(super) fn find<T: Copy>(self, bucket: &str, resized: &BTreeMap<String, T>) -> Option<T> {
        let default = || resized.get(Topology::DEFAULTS).filter(|_| matches!(self, Self::Default(_)));
        resized.get(bucket).or_else(default).copied()
    }
}

/// The buckets whose N the voters decide. One resize is under way at a time, for any number of buckets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Resizes {
    /// Every bucket that was ever resized, or has parted from the default N.
    pub(super) buckets: BTreeMap<String, Replication>,
    /// The topology from which the last resize began. It names that resize.
    pub(super) since: Epoch,
    /// The partitions that do not have the new N for good yet.
    pub(super) pending: BTreeSet<PartitionId>,
}

impl Topology {
    /// The name under which the default N is resized. No bucket has it.
    pub const DEFAULTS: &str = "";

    /// The N of a bucket that began with `first`.
    pub fn replication(&self, bucket: &str, first: impl Into<FirstN>) -> Replication {
        let first = first.into();
        self.resize_of(bucket, first).unwrap_or(first.n().into())
    }

    /// The N of a bucket that was ever resized, by its name or with the default N.
    pub fn resize_of(&self, bucket: &str, first: FirstN) -> Option<Replication> {
        first.find(bucket, &self.resizes.buckets)
    }

    /// The N of a bucket that was ever resized by its name.
    pub fn resized(&self, bucket: &str) -> Option<Replication> {
        self.resizes.buckets.get(bucket).copied()
    }

    /// All buckets that were ever resized, by name. [`DEFAULTS`](Self::DEFAULTS) can be among them.
    pub fn resized_buckets(&self) -> impl Iterator<Item = (&str, Replication)> {
        self.resizes.buckets.iter().map(|(name, replication)| (name.as_str(), *replication))
    }

    /// The N of the replicas that have all writes of a bucket with this N: the old one until every partition has moved.
    pub fn filled(&self, n: Replication) -> ReplicationFactor {
        if self.resizes.pending.is_empty() { n.after } else { n.before }
    }

    /// Whether a resize is under way.
    pub fn is_resizing(&self) -> bool {
        self.resized_buckets().any(|(_, replication)| replication.changes())
    }

    /// Whether the partition has yet to get the new N of the resize.
    pub fn is_resize_pending(&self, partition: PartitionId) -> bool {
        self.resizes.pending.contains(&partition)
    }

    /// The name of the resize, once all partitions have moved and former replicas remove their rows.
    pub fn shedding(&self) -> Option<Epoch> {
        (self.resizes.pending.is_empty() && self.is_resizing()).then_some(self.resizes.since)
    }

    /// Every N that a bucket can have in this partition, and every way in which one is resized there.
    pub(super) fn factors_of(&self, partition: PartitionId) -> impl Iterator<Item = Replication> + use<> {
        let resized = self.resizes.buckets.values().take_while(|_| self.is_resize_pending(partition));
        let resized: BTreeSet<Replication> = resized.copied().filter(|n| n.changes()).collect();
        ReplicationFactor::all().map(Replication::from).chain(resized)
    }

    /// The number of members that must remain if one is given up. A resize cannot end while a replica is dead, so the N that
    /// it gives up does not count.
    pub(super) fn n_after_resize(&self) -> ReplicationFactor {
        let widest = self.resized_buckets().filter(|(_, n)| n.before.max(n.after) == self.n);
        widest.map(|(_, n)| n.after).max().unwrap_or(self.n)
    }

    /// Whether a resize can begin. It waits for other moves, whose receivers do not copy from all the sources that it needs.
    pub(super) fn is_resize_due(&self, facts: &Facts) -> bool {
        self.next.is_none() && !self.is_resizing() && self.wanted_resizes(facts).next().is_some()
    }

    /// A bucket that parts from the default N is named even if its N stays, so that no resize of the default takes it along.
    fn wanted_resizes<'a>(&'a self, facts: &'a Facts) -> impl Iterator<Item = (String, Replication)> + 'a {
        facts.factors.iter().filter_map(|(name, wanted)| {
            let parts = facts.began_with_default.contains(name) && self.resized(name).is_none();
            let first = if parts { FirstN::Default(wanted.before) } else { FirstN::Own(wanted.before) };
            let before = self.replication(name, first).after;
            (before != wanted.after || parts).then(|| (name.clone(), Replication { before, ..*wanted }))
        })
    }

    /// Begins to resize all buckets that are to have another N. The table gets wider in the same move.
    pub(super) fn begin_resize(&mut self, facts: &Facts) {
        let wanted: Vec<_> = self.wanted_resizes(facts).collect();
        self.resizes.buckets.extend(wanted);
        if !self.is_resizing() {
            return;
        }
        (self.resizes.since, self.resizes.pending) = (self.epoch, self.partitions().collect());
        self.n = self.table_n(self.n);
        self.plan_moves();
    }

    /// Takes a resize back if one of its buckets is to have another N by now, and no read has asked new replicas yet.
    pub(super) fn withdraw_resize(&mut self, facts: &Facts) {
        let is_outdated = |(name, n): (&str, Replication)| {
            n.changes() && facts.factors.get(name).is_some_and(|wanted| wanted.after != n.after)
        };
        let is_early = |partition| self.is_resize_pending(partition) && self.phase(partition) < Phase::Filled;
        if self.resized_buckets().any(is_outdated) && self.partitions().all(is_early) {
            self.resizes.buckets.values_mut().for_each(|n| n.after = n.before);
            self.resizes.pending.clear();
            self.phases.fill(Phase::Old);
            self.plan_moves();
        }
    }

    /// The N of a table that has at least this N, and room for the resized buckets.
    pub(super) fn table_n(&self, n: ReplicationFactor) -> ReplicationFactor {
        self.resized_buckets().flat_map(|(_, n)| [n.before, n.after]).fold(n, ReplicationFactor::max)
    }

    /// Ends the resize once no former replica has rows left.
    pub(super) fn end_resize(&mut self, facts: &Facts) {
        let Some(resize) = self.shedding() else { return };
        let is_lowered = self.resized_buckets().any(|(_, n)| n.after < n.before);
        let mut members = self.members.iter().filter(|member| member.role != Role::Lost);
        if !is_lowered || members.all(|member| facts.shed.get(&member.id) == Some(&resize)) {
            self.resizes.buckets.values_mut().for_each(|n| n.before = n.after);
        }
    }
}

//! Changes the N of buckets that already have data, which is called a *resize*
//! (docs/internals/ring.md#changing-the-replication-factor).
//!
//! The bucket property `n` is only the requested N. The N in force is in the topology, because switching at once could
//! lose or hide writes. [`Topology::advance`] takes a resize through three stages:
//!
//! 1. It begins the resize, for all buckets whose requested N differs from the one in force.
//! 2. Every partition moves through the same four [phases](Phase) as after a change of members. The old replicas are
//!    the first nodes of its list by the old N, and the new replicas are the first nodes by the new N. Reads switch to
//!    the new replicas in the third phase, `Filled`.
//! 3. If an N was lowered, the former replicas *shed* (remove) their rows of the bucket. Then the resize ends.
//!
//! For example, a bucket goes from N=2 to N=3, and a partition's list is `[a, b, c]`:
//!
//! ```text
//! phase      reads ask   writes go to
//! Old        a b         a b
//! Filling    a b         a b c          c copies the bucket's rows
//! Filled     a b c       a b c          writes still go to both the old and the new replicas
//! New        a b c       a b c          the old replicas, as a set, no longer matter
//! ```
//!
//! The bucket's *entry* in the topology is `{before: 2, after: 3}` meanwhile, and stays as `{3, 3}` afterwards. The
//! default N is resized in the same way, and takes along the buckets that were created with it and have no entry.
//!
//! The topology's own field `n`, called the *layout's N*, is the length of the partitions' lists. It must be enough for
//! every bucket: with lists of 5, a bucket with N=3 uses the first three nodes of each. A resize lengthens the lists if
//! it has to. Shortening them afterwards is a separate change, `Change::Replicas`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{Phase, Role, Topology, TopologyFacts};
use crate::ids::{Epoch, PartitionId, ReplicationFactor};

/// The N of a bucket before and after a resize. Both are the same unless a resize is under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Replication {
    /// The number of old replicas.
    pub before: ReplicationFactor,
    /// The number of new replicas.
    pub after: ReplicationFactor,
}

impl From<ReplicationFactor> for Replication {
    fn from(n: ReplicationFactor) -> Self {
        Self { before: n, after: n }
    }
}

impl Replication {
    /// Whether N is changing.
    pub fn changes(self) -> bool {
        self.before != self.after
    }

    /// The N of the replicas that reads ask in this phase, and the other N. For `{2, 3}`, that is (2, 3) before
    /// `Filled`, and (3, 2) from then on.
    pub fn in_phase(self, phase: Phase) -> (ReplicationFactor, ReplicationFactor) {
        if phase < Phase::Filled { (self.before, self.after) } else { (self.after, self.before) }
    }
}

/// The N with which a bucket was created. It holds until the topology has a resize entry for the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FirstN {
    /// The bucket was given an N of its own.
    Own(ReplicationFactor),
    /// The bucket follows the default N, including resizes of the default. The number is the default with which the
    /// cluster was bootstrapped.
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

    /// Looks a bucket up in a map of resized buckets. A bucket without an entry of its own has the default's entry, if
    /// it follows the default.
    pub(super) fn resize_entry<T: Copy>(self, bucket: &str, resized: &BTreeMap<String, T>) -> Option<T> {
        if let Some(entry) = resized.get(bucket) {
            return Some(*entry);
        }

        match self {
            Self::Default(_) => resized.get(Topology::DEFAULTS).copied(),
            Self::Own(_) => None,
        }
    }
}

/// The buckets whose N the voters decide. One resize is under way at a time, for any number of buckets.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Resizes {
    /// An entry for every bucket that was ever resized, or has stopped following the default N.
    pub(super) buckets: BTreeMap<String, Replication>,
    /// The epoch of the topology from which the last resize began. It identifies that resize in the members' reports.
    pub(super) since: Epoch,
    /// The partitions whose move to the new N is not final yet.
    pub(super) pending: BTreeSet<PartitionId>,
}

impl Topology {
    /// The name under which the default N is resized. No bucket has this name.
    pub const DEFAULTS: &str = "";

    /// The N in force for a bucket. `first` is the N with which the bucket was created.
    pub fn replication(&self, bucket: &str, first: impl Into<FirstN>) -> Replication {
        let first = first.into();
        self.resize_of(bucket, first).unwrap_or(first.n().into())
    }

    /// The entry that applies to a bucket: its own, or else that of the default N if it follows the default. `None` if
    /// neither was ever resized.
    pub fn resize_of(&self, bucket: &str, first: FirstN) -> Option<Replication> {
        first.resize_entry(bucket, &self.resizes.buckets)
    }

    /// The bucket's own entry. Unlike `resize_of`, this ignores the entry of the default N.
    pub fn own_resize_entry(&self, bucket: &str) -> Option<Replication> {
        self.resizes.buckets.get(bucket).copied()
    }

    /// All buckets that were ever resized, by name. [`DEFAULTS`](Self::DEFAULTS) can be among them.
    pub fn resized_buckets(&self) -> impl Iterator<Item = (&str, Replication)> {
        self.resizes.buckets.iter().map(|(name, replication)| (name.as_str(), *replication))
    }

    /// The N whose replicas have all writes of the bucket with the entry `n`: the old N until every partition has
    /// moved, and then the new one.
    pub fn n_with_all_writes(&self, n: Replication) -> ReplicationFactor {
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

    /// The epoch that identifies the resize, if it is in its last stage: all partitions have moved, and the former
    /// replicas remove their rows.
    pub fn shedding(&self) -> Option<Epoch> {
        let is_shedding = self.resizes.pending.is_empty() && self.is_resizing();
        is_shedding.then_some(self.resizes.since)
    }

    /// Every [`Replication`] that a bucket can have in this partition: each constant N, and each change of N that is
    /// under way there.
    pub(super) fn possible_replications(&self, partition: PartitionId) -> impl Iterator<Item = Replication> + use<> {
        let mut changing = BTreeSet::new();
        if self.is_resize_pending(partition) {
            changing.extend(self.resizes.buckets.values().copied().filter(|n| n.changes()));
        }

        ReplicationFactor::all().map(Replication::from).chain(changing)
    }

    /// The number of members that must remain when a dead member is removed.
    ///
    /// This is the layout's N, `self.n`. But if a resize is lowering the N of the buckets that use the whole lists, it
    /// is their new N.
    ///
    /// Say that one of 3 members is dead, and N goes from 3 to 2. If 3 members had to remain, the removal would be
    /// refused until the resize ends. But the resize cannot end while a replica is dead.
    pub(super) fn n_after_resize(&self) -> ReplicationFactor {
        // The entries that need the whole length of the lists, before or after their resize. In the example, that is
        // `{before: 3, after: 2}`, which gives 2. Without such an entry, the length stays.
        let widest = self.resized_buckets().filter(|(_, n)| n.before.max(n.after) == self.n);
        widest.map(|(_, n)| n.after).max().unwrap_or(self.n)
    }

    /// Whether a resize is requested and can begin.
    ///
    /// `facts` is the input of the voter that computes the next topology, and `facts.factors` has the buckets that may
    /// need a resize. Its values have the type `Replication`, but another meaning than in an entry:
    ///
    /// ```text
    ///                    before                   after
    /// an entry           the old N of a resize    the new N of that resize
    /// `facts.factors`    the N at creation        the requested N
    /// ```
    pub(super) fn is_resize_due(&self, facts: &TopologyFacts) -> bool {
        // Wait while partitions are moving (`next` is their target layout). A resize cannot join that move: it needs
        // each new replica to copy from all old replicas, and in an ordinary move each copies from only one.
        if self.next.is_some() || self.is_resizing() {
            return false;
        }

        facts.factors.iter().any(|(bucket, &requested)| self.new_resize_entry(bucket, requested, facts).is_some())
    }

    /// The resize entry that a bucket needs, or `None` if it needs no new one. `requested` is from `facts.factors`.
    ///
    /// Say a bucket was created with N=2, was resized to 3, and is now to have 5. `requested` is `{2, 5}`, the present
    /// entry is `{3, 3}`, and the result is `{3, 5}`.
    fn new_resize_entry(&self, bucket: &str, requested: Replication, facts: &TopologyFacts) -> Option<Replication> {
        // Find the N in force. The special case is a bucket that has followed the default N, and has just been given an
        // N of its own. Only that puts it into `facts.factors`. Until it has an entry, the default's entry applies to
        // it.
        let leaves_default = facts.began_with_default.contains(bucket) && self.own_resize_entry(bucket).is_none();
        let first = if leaves_default { FirstN::Default(requested.before) } else { FirstN::Own(requested.before) };
        let n_in_force = self.replication(bucket, first).after;

        // A bucket that stops following the default N gets an entry even if its N stays the same. Otherwise a later
        // resize of the default would take it along.
        if n_in_force == requested.after && !leaves_default {
            return None;
        }

        Some(Replication { before: n_in_force, after: requested.after })
    }

    /// Begins to resize all buckets that are to have another N. If necessary, the layout gets a greater N in the same
    /// move.
    pub(super) fn begin_resize(&mut self, facts: &TopologyFacts) {
        // All entries are computed before any is stored, because a bucket's entry can depend on the default's old one.
        let mut entries = Vec::new();
        for (bucket, &requested) in &facts.factors {
            if let Some(entry) = self.new_resize_entry(bucket, requested, facts) {
                entries.push((bucket.clone(), entry));
            }
        }
        self.resizes.buckets.extend(entries);

        // Nothing moves if buckets have only stopped following the default.
        if !self.is_resizing() {
            return;
        }

        self.resizes.since = self.epoch;
        self.resizes.pending = self.partitions().collect();
        self.n = self.layout_n_for(self.n);
        // Computes the target layout, which starts the moves.
        self.plan_moves();
    }

    /// Cancels the whole resize if yet another N has been requested for one of its buckets: say 4, while the bucket is
    /// going from 3 to 5. The next resize then starts from the old N.
    ///
    /// That is possible only while every partition is before `Filled`, so that no read has asked the new replicas.
    /// Otherwise the resize runs to its end, and another one follows.
    pub(super) fn withdraw_resize(&mut self, facts: &TopologyFacts) {
        let is_outdated = self.resized_buckets().any(|(bucket, n)| {
            n.changes() && facts.factors.get(bucket).is_some_and(|requested| requested.after != n.after)
        });
        if !is_outdated {
            return;
        }

        let reads_old_replicas = |partition| self.is_resize_pending(partition) && self.phase(partition) < Phase::Filled;
        if !self.partitions().all(reads_old_replicas) {
            return;
        }

        for n in self.resizes.buckets.values_mut() {
            n.after = n.before;
        }
        self.resizes.pending.clear();
        self.phases.fill(Phase::Old);
        self.plan_moves();
    }

    /// The N that the layout needs: at least `n`, and enough for every resized bucket before and after its resize.
    pub(super) fn layout_n_for(&self, n: ReplicationFactor) -> ReplicationFactor {
        let resized = self.resized_buckets().flat_map(|(_, replication)| [replication.before, replication.after]);
        resized.fold(n, ReplicationFactor::max)
    }

    /// Ends the resize once all partitions have moved, and no former replica has rows left.
    pub(super) fn end_resize(&mut self, facts: &TopologyFacts) {
        let Some(resize) = self.shedding() else { return };

        let lowers_n = self.resized_buckets().any(|(_, n)| n.after < n.before);
        let mut members = self.members.iter().filter(|member| member.role != Role::Lost);
        // `facts.shed` has, for each member, the last resize for which it has removed its rows.
        let have_all_shed = members.all(|member| facts.shed.get(&member.id) == Some(&resize));
        if lowers_n && !have_all_shed {
            return;
        }

        for n in self.resizes.buckets.values_mut() {
            n.before = n.after;
        }
    }
}

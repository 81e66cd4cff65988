//! Everything that the simulator lets pass, or does not try. Each is a limit that the manual states (docs/start/exceptions.md).
//! The report of a run counts how often each has applied.

use std::collections::BTreeSet;

use rondo_storage::Key;

use crate::history::{At, History, WriteRecord};

/// A limit, with the name under which it is counted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Exclusion(&'static str);

impl Exclusion {
    /// Counts the exclusion if the condition holds, and returns the condition.
    pub(crate) fn applies_if(self, condition: bool) -> bool {
        if condition {
            rondo_simulation::reached(self.0);
        }
        condition
    }
}

// Answers and states that pass.

/// A write is gone with the only disks that had acknowledged it: one with W=1, or several with hints, which no refill brings
/// back. So is its part in a context (docs/start/consistency.md, "N, R and W"; docs/internals/deletes.md).
pub(crate) const ONLY_COPY: Exclusion = Exclusion("excused: the only copy of a write was lost");
/// A write is gone with the only region that had to take it (docs/guides/regions.md, "Local quorums").
pub(crate) const LOST_REGION: Exclusion = Exclusion("excused: a local write was lost with its region");
/// A write with `durability: interval` is gone after a node with its key has lost power or its disk (docs/start/exceptions.md).
pub(crate) const UNSYNCED: Exclusion = Exclusion("excused: a write that was not synced was lost");
/// What began before two disks were lost at once is judged only up to then (docs/start/exceptions.md).
pub(crate) const DOUBLE_LOSS: Exclusion = Exclusion("excused: two disks were lost at once");
/// Two nodes may carry out a write with W=1, a sloppy quorum or no answer. After one copy is replaced, a read can show the other
/// until they have met (docs/app/retries.md, "Without a majority").
pub(crate) const STRAY_COPY: Exclusion = Exclusion("excused: the second copy of a weak write, before the healing");
/// An overwrite without an `Idempotency-Key` outlasts a write that knows only its first round (docs/start/exceptions.md).
pub(crate) const SECOND_ROUND: Exclusion = Exclusion("excused: an overwrite was replaced before its second round");
/// A version stays although one attempt of a request has replaced it, if it has replaced another attempt without having seen it, and
/// no other value of that circle is left. The request counts once, so one of the two replacements must be void (docs/internals/retries.md, "Duplicate attempts").
pub(crate) const CIRCLE: Exclusion = Exclusion("excused: two attempts came before and after a write");
/// A write without a majority replaces no value of a document that it takes for expired (docs/start/exceptions.md, "A missed renewal").
pub(crate) const RENEWED_FIELD: Exclusion = Exclusion("excused: a renewed document kept a field that a minority set");
/// A read that a fallback has answered need not know acknowledged writes (docs/start/consistency.md, "Unavailable replicas").
pub(crate) const SLOPPY_READ: Exclusion = Exclusion("excused: a fallback answered a read");
/// Nor need one with R=1 at a node that cannot know yet that its disk is old, or that a replica was removed
/// (docs/start/exceptions.md, "If disks are lost or put back" and "A member that stays down").
pub(crate) const STALE_VOTE: Exclusion = Exclusion("excused: R=1 at an old disk or a removed member");
/// A node that has left, and has not exited yet, may answer 503 without any effect (tests/README.md, "Simulation").
pub(crate) const HAS_LEFT: Exclusion = Exclusion("excused: a node that had left refused a request");
/// A node that cannot write a file of its directory does not start (tests/README.md, "File call faults").
pub(crate) const FAILED_START: Exclusion = Exclusion("excused: a start failed at a blocked file");
/// Keys with TTLs, and those of `lww` buckets, are judged only until half of the members have wrong clocks, or until a node
/// serves without a confirmed time while one has (docs/start/guarantees.md, "Clocks"; docs/start/exceptions.md).
pub(crate) const WRONG_CLOCKS: Exclusion = Exclusion("excused: no majority of the clocks was right");
/// Of a key that was written below cluster version 8, the model checks only that its replicas converge, if it has met
/// a fault of the earlier releases: with documents, TTLs, retries, or versions that return (CHANGELOG.md, 0.3.0).
pub(crate) const EARLIER_VERSION: Exclusion = Exclusion("excused: a key was written during an upgrade");
/// A watcher may lack the writes before a `gap` (docs/app/watches.md).
pub(crate) const WATCH_GAP: Exclusion = Exclusion("excused: a watch had a gap");
/// Kept changes have a gap if a majority of the replicas of a key may have lost it (docs/app/watches.md, "Gaps").
pub(crate) const FEED_GAP: Exclusion = Exclusion("excused: kept changes had a gap after a loss of data");
/// The watch of a group has a gap when it does without a majority, and when that is back (docs/app/watches.md, "Gaps").
pub(crate) const PROVISIONAL_GAP: Exclusion = Exclusion("excused: the watch of a group went on without a majority");
/// Moves, leaves, hints and reaping wait for a member that stays away (docs/internals/deletes.md, docs/guides/membership.md).
pub(crate) const ABSENT_MEMBER: Exclusion = Exclusion("excused: work waits for an absent member");
/// A key that has expired, or that remembers requests, stays until all clocks have passed those times (docs/internals/deletes.md).
pub(crate) const REAPING_WAITS: Exclusion = Exclusion("excused: reaping waits for a wrong clock");
/// After the loss of several disks, a change of the catalogue may be gone if no running node had it (docs/guides/recovery.md).
pub(crate) const LOST_VOTERS: Exclusion = Exclusion("excused: a change of the catalogue that no survivor had");
/// Several disks were wiped or put back, and no other replica had the write, not even a lost member (docs/start/exceptions.md).
pub(crate) const NO_COPY_LEFT: Exclusion = Exclusion("excused: faults wiped every copy of a write");
/// All members that are left have undeclared old disks. Nothing tells that from a restart, so they give up a lost member without
/// a warning (docs/start/exceptions.md, "If disks are lost or put back").
pub(crate) const NO_WITNESS: Exclusion = Exclusion("excused: only old disks were left to name a loss");
/// Voters with old disks may decide on an epoch a second time. All nodes must still end with one topology (docs/guides/recovery.md).
pub(crate) const FORGOTTEN_DECISION: Exclusion = Exclusion("excused: old disks decided an epoch again");
/// Two undeclared old disks that are cut off from their witnesses are a second majority. A register may fall back if they have
/// a version of it, or if it is written meanwhile (docs/start/exceptions.md, "If disks are lost or put back").
pub(crate) const SPLIT_REGISTER: Exclusion = Exclusion("excused: a register beside two unnoticed old disks");
/// The two majorities do not know of each other's overwrites. If two are closer than the clocks can tell, the earlier one may
/// hide the later one (docs/start/exceptions.md, "If disks are lost or put back").
pub(crate) const SPLIT_OVERWRITE: Exclusion = Exclusion("excused: the clocks ordered overwrites of two majorities");
/// The search for an order of a register's requests gives up, and tries the first half of them (docs/guides/checking.md).
pub(crate) const UNDECIDED: Exclusion = Exclusion("excused: half of an undecided history");
/// A mixed run, one with sites, or one in which members or releases change, ends before a fault that it has drawn was possible
/// (tests/README.md, "Simulation").
pub(crate) const FAULT_NOT_MET: Exclusion = Exclusion("excused: a drawn fault never happened");

// Faults and changes that have to wait, or are not drawn.

/// Only the kind `advice` has an operator for any loss beside another one, an absence or a move. In the other kinds such a loss
/// waits, except in `DoubleLoss` and `Recover` (tests/README.md, "Simulation").
pub(crate) const SECOND_LOSS: Exclusion = Exclusion("left to the kind advice: a loss beside another, or a move");
/// Nodes are split into sides in one way at a time. Only a flapping link adds to that (the same section).
pub(crate) const SECOND_PARTITION: Exclusion = Exclusion("not tried: two network partitions at once");
/// With registers, or if a member has not heard from its node since the snapshot, an old disk starts only while it can reach
/// all members, or with the setting `restored` (docs/start/exceptions.md, "If disks are lost or put back").
pub(crate) const OLD_DISK_ALONE: Exclusion = Exclusion("not tried: an undeclared old disk without its witnesses");
/// Resizes, registers and mixed runs draw no losses if a key may have a single replica (docs/start/consistency.md, "N, R and W").
pub(crate) const SINGLE_REPLICA: Exclusion = Exclusion("not tried: losses with N=1");
/// Buckets and tokens do not change below the cluster version of the catalogue (CHANGELOG.md, 0.2.0).
pub(crate) const GOSSIPED_CATALOGUE: Exclusion = Exclusion("not tried: a change of the catalogue during an upgrade");

/// A fault that has destroyed copies.
#[derive(Clone, Debug)]
pub struct Loss {
    /// What was destroyed.
    pub extent: Extent,
    /// When that happened.
    pub at: At,
    /// Writes that begin after this time are safe. It is later than `at` if a removed member may come back and take writes.
    pub until: At,
    /// The keys that had a copy there. `None` if that is not known.
    pub keys: Option<BTreeSet<Key>>,
}

/// What a [`Loss`] has destroyed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// What one node had not synced.
    Unsynced,
    /// What one node had.
    OneDisk,
    /// What several nodes had, or the only replica.
    AllCopies,
}

impl Loss {
    /// The loss of one disk with any keys, which is certain to have happened by `until`.
    #[must_use]
    pub fn of_any_key(at: At, until: At) -> Self {
        Self { extent: Extent::OneDisk, at, until, keys: None }
    }
}

impl History {
    /// The losses that may have destroyed a copy of a write that began at this time.
    pub(crate) fn losses_of<'a>(&'a self, key: &'a Key, began: At, extent: Extent) -> impl Iterator<Item = &'a Loss> {
        let has_key = |loss: &&Loss| loss.keys.as_ref().is_none_or(|keys| keys.contains(key));
        self.losses.iter().filter(move |loss| loss.extent == extent && began <= loss.until).filter(has_key)
    }

    /// Returns whether a fault may have destroyed an acknowledged write, and counts that. Ask only about one that is missing.
    #[must_use]
    pub fn may_be_lost(&self, write: &WriteRecord) -> bool {
        let [unsynced, disks, doubles] = [Extent::Unsynced, Extent::OneDisk, Extent::AllCopies]
            .map(|extent| self.losses_of(&write.key, write.began, extent).count());
        DOUBLE_LOSS.applies_if(doubles > 0)
            || ONLY_COPY.applies_if((write.w == 1 || write.sloppy) && disks >= write.w.into())
            || UNSYNCED.applies_if(!write.durable && unsynced + disks > 0)
    }
}

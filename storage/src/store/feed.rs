//! This disk's part of the change feed: the changes of buckets with the property `keep_changes`, in the order in which
//! this disk stored them (docs/internals/watches.md#the-change-feed).
//!
//! Each change has an *entry*, an engine row that is sorted by its *stamp*. A stamp is a time in µs since 1970 that
//! this disk assigns when it stores the change. It only increases, so it can be ahead of the clock. A watch that
//! resumes asks the replicas for *pages* of the entries after the stamp that it has reached. That only works if no
//! entry can appear behind a reader:
//!
//! - **S11** Each write or copy in such a bucket has an entry in its batch, under a stamp of this disk. Once a page has
//!   been read up to a stamp, no further entry gets that stamp or a lower one, even after a restart. The only exception
//!   is a row that moves here with its partition. It keeps the stamp that it had on its former replica (its
//!   [`Origin`]), and no reader relies on this disk for that row before the move is over.
//!
//! This file creates the entries for a write. A write only adds its entry, so that it need not read the disk; `upkeep`
//! removes the key's earlier entries later. `entries` defines the rows, `ledger` assigns the stamps, `page` serves
//! readers, and `origins` finds the stamps of rows that move to another node.
//!
//! The feed also delays reaping. A deleted or expired (*dead*) row stays while the feed retains its change, because a
//! new replica learns of that change only by copying the row.

mod entries;
mod ledger;
mod origins;
mod page;
mod upkeep;

use bytes::Bytes;
use rondo_ring::PartitionCount;
use rondo_simulation::mutant;
use serde::{Deserialize, Serialize};

use super::buckets::BucketState;
use super::partitions::merkle::ReplacedRow;
use super::write::Cause;
use super::{Store, StoreCore, StoreError, Ttl};
use crate::Key;
use crate::engine::Write;
use crate::versions::Object;
use entries::{BucketEntries, EntryKind};
pub use ledger::FeedGaps;
pub(super) use ledger::Ledger;
pub use origins::Origin;
pub use page::{FeedChange, FeedPage, FeedRequest, StampPromise};
pub(super) use upkeep::{NoteExpiries, Tidy};

/// The upper limit of [`write_span_us`]. It is twice the longest request with the default settings.
const WRITE_SPAN_US_MAX: u64 = 120_000_000;
/// How far a reader can raise a disk's stamps above that disk's clock, in µs, unless most members are further ahead.
/// The limit keeps one wrong clock from spreading to the other nodes.
pub const DRIFT_US_MAX: u64 = 60_000_000;

/// When a bucket's change feed begins, in µs since 1970. Both times are 0 while the bucket has no feed.
///
/// Each time that `keep_changes` is turned on, a new *period* of the feed begins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedStart {
    /// When `keep_changes` was turned on. It distinguishes this period from earlier ones.
    pub began_us: u64,
    /// Changes up to this time may be gone, because the retention was shorter then, or because disks were lost.
    pub after_us: u64,
}

/// How far apart the stamps of one acknowledged write may be on the replicas that acknowledged it, in µs.
///
/// Each replica stamps the write when it stores it, so the stamps differ by up to the duration of the request. While a
/// replica is down, a watch's position stays this far behind, because that replica may have the earlier stamp. `keep`
/// is the bucket's `keep_changes`, and the span is at most half of it.
pub fn write_span_us(keep: Ttl) -> u64 {
    // `after(0)` is the retention in µs.
    let keep_us = keep.after(0);
    WRITE_SPAN_US_MAX.min(keep_us / 2)
}

/// The time up to which changes are too old to be kept at `now_us`.
fn horizon_us(keep: Ttl, now_us: u64) -> u64 {
    let keep_us = keep.after(0);

    // While a replica is down, the positions from which watches resume lag behind the present by `write_span_us`. The
    // margin keeps their changes available for the whole retention.
    let margin_us = 2 * write_span_us(keep);
    now_us.saturating_sub(keep_us + margin_us)
}

/// When an object without a live value was deleted or expired, in µs since 1970.
pub(super) fn last_change_us(object: &Object) -> Option<u64> {
    object.siblings.iter().map(|sibling| sibling.metadata.modified_us.max(sibling.metadata.expires_us)).max()
}

/// A handle for the change feed on this disk. Its other methods are in `ledger`, `origins` and `page`.
pub struct ChangeFeed<'a> {
    core: &'a std::sync::Arc<StoreCore>,
}

impl<'a> ChangeFeed<'a> {
    pub(super) fn of(core: &'a std::sync::Arc<StoreCore>) -> Self {
        Self { core }
    }

    /// Whether this deleted or expired row could be reaped, and stays only because the feed still has its change. Every
    /// replica needs the row for that long, including a replica whose disk is being refilled.
    pub fn keeps_row(&self, key: &Key, object: &Object) -> bool {
        self.core.keeps_settled_row(key, object)
    }
}

impl Store {
    /// See [`ChangeFeed`].
    pub fn change_feed(&self) -> ChangeFeed<'_> {
        ChangeFeed::of(&self.core)
    }
}

impl StoreCore {
    /// Returns the feed's rows for the batch that stores `envelope`, which is empty if the key's row is being removed.
    /// `replaced` is the row that was there before. `cause` says whether a client wrote the key, the row is a copy from
    /// another replica, or the store changed it by itself (`Upkeep`), as in reaping.
    ///
    /// The bucket must have a feed. The write must already count as in flight, that is, as begun and not yet stored, so
    /// that a page waits for it (S11).
    pub(super) fn feed_change(&self, key: &Key, envelope: &Bytes, replaced: ReplacedRow, cause: Cause) -> Vec<Write> {
        let entries = BucketEntries::of(key.bucket());
        if envelope.is_empty() {
            // Removing a row is no change for readers. Only its *arrival row* goes with it, which has the stamp of a
            // key that has moved here from another replica.
            return vec![entries::delete(entries.arrival_row(key.key().as_bytes()))];
        }

        let (Ok(object), Ok(partitions)) = (Object::decode_verified(envelope), self.partitions()) else {
            return Vec::new();
        };

        let now_us = self.clock.now_us();
        let stamp = self.buckets.ledger.next_stamp(now_us);
        let as_new_write = |object| vec![entries.put_change(EntryKind::Write, stamp, key.key(), object, None)];

        match cause {
            Cause::Write => as_new_write(object),
            Cause::Copy(_) if mutant("keeps no changes of copies") => Vec::new(),

            // The copy has no origin, so it is unknown when the key last changed. Readers have normally had that change
            // from the other replicas, so its entry is of the kind `Copy`, which ordinary pages leave out. A second
            // row, the *mark*, tells readers that the partition has such entries, in case they need them.
            Cause::Copy(None) => vec![
                entries.put_change(EntryKind::Copy, stamp, key.key(), object, None),
                entries.put_copy_mark(stamp, partitions.partition_of(key.token())),
            ],

            // The copy changes a row that is already here. Either the key is being written, or its former replicas
            // differ. Readers may have received the old state, so the change counts as a new write.
            Cause::Copy(Some(_)) if replaced != ReplacedRow::Nothing => as_new_write(object),

            // The row has moved here with its partition. It keeps its old stamp, or every move would replay the whole
            // partition to the readers. It needs a new one if, for example, it has expired during the move.
            Cause::Copy(Some(origin)) => match origin.inherited_stamp(&object, now_us) {
                Some(inherited) => self.buckets.moved_change(&self.clock, key, object, inherited),
                None => as_new_write(object),
            },
            Cause::Upkeep => Vec::new(),
        }
    }

    fn partitions(&self) -> Result<PartitionCount, StoreError> {
        Ok(self.serving()?.trees.partitions())
    }

    /// Whether this row could be reaped, because every replica has seen its delete or expiry (the *stable context*
    /// says so), but the feed still needs it.
    pub(super) fn keeps_settled_row(&self, key: &Key, object: &Object) -> bool {
        // A bucket's gate holds the rule in force: the bucket's properties as the store sees them.
        let has_feed = self.buckets.gate(key.bucket()).rule.keep_changes.is_some();
        let Some(serving) = self.serving.get() else { return false };
        if !has_feed {
            return false;
        }

        let stable = serving.stable.of(key);
        if !stable.can_reap(object) {
            return false;
        }

        let Some(changed_us) = last_change_us(object) else { return false };
        self.buckets.keeps_dead_row(key, changed_us, stable.expired_us)
    }
}

impl BucketState {
    /// Whether the feed still needs a row that was deleted or expired at `changed_us`. A new replica learns of that
    /// change only by copying the row.
    pub(super) fn keeps_dead_row(&self, key: &Key, changed_us: u64, now_us: u64) -> bool {
        let Some(keep) = self.gate(key.bucket()).rule.keep_changes else { return false };
        if mutant("reaps kept deletes") {
            return false;
        }

        changed_us > horizon_us(keep, now_us)
    }

    fn keeps_any_changes(&self) -> bool {
        self.rules().by_bucket.values().any(|rule| rule.keep_changes.is_some())
    }
}

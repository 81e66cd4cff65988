//! The changes of buckets with `keep_changes`, in the order in which this disk has stored them
//! (docs/decisions/0092-changes-that-are-kept.md).
//!
//! - **S11** Each write or copy of such a bucket has an entry in its batch, under a stamp of this disk. Once a page has been
//!   read up to a stamp, no further entry gets that stamp or a lower one, also after a restart. Only a row that moves here
//!   keeps the stamp of its [`Origin`], and no reader relies on this disk for that row before the move is over.
//!
//! A write only adds its entry, so it reads nothing for it. `upkeep` removes the earlier entries of the key later.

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
use entries::{Entries, Kind};
pub use ledger::Gaps;
pub(super) use ledger::Ledger;
pub use origins::Origin;
pub use page::{FeedChange, FeedPage, FeedRequest, Promise};
pub(super) use upkeep::{NoteExpiries, Tidy};

/// The longest [`write_span_us`]. It is twice the longest request with the default settings.
const WRITE_SPAN_US_MAX: u64 = 120_000_000;
/// How far a disk lets its stamps be raised above its clock, in µs, unless most members are further. So a wrong clock does not spread.
pub const DRIFT_US_MAX: u64 = 60_000_000;

/// Since when a bucket keeps its changes, in µs since 1970. Both times are 0 while it keeps none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeedStart {
    /// When the property was set. It tells this period from earlier ones.
    pub began_us: u64,
    /// Changes up to this time may be gone, because they were kept for a shorter time then, or because disks were lost.
    pub after_us: u64,
}

/// How far apart the stamps of an acknowledged write may be on the replicas that have acknowledged it, in µs.
pub fn write_span_us(keep: Ttl) -> u64 {
    WRITE_SPAN_US_MAX.min(keep.after(0) / 2)
}

/// Changes up to the returned time need not be kept at `now_us`. The margin is for ids that lag while a replica is away.
fn horizon_us(keep: Ttl, now_us: u64) -> u64 {
    now_us.saturating_sub(keep.after(0) + 2 * write_span_us(keep))
}

/// When a dead object was deleted or has expired, in µs since 1970.
pub(super) fn last_change_us(object: &Object) -> Option<u64> {
    object.siblings.iter().map(|it| it.metadata.modified_us.max(it.metadata.expires_us)).max()
}

/// The kept changes on this disk (S11).
pub struct ChangeFeed<'a> {
    core: &'a std::sync::Arc<StoreCore>,
}

impl<'a> ChangeFeed<'a> {
    pub(super) fn of(core: &'a std::sync::Arc<StoreCore>) -> Self {
        Self { core }
    }

    /// Whether a dead row that every replica has seen stays only because its change is kept. Each replica needs it for that time,
    /// also one whose disk is refilled.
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
    /// The entries for a new envelope in a bucket that keeps changes. The write must be in flight.
    pub(super) fn feed_change(&self, key: &Key, envelope: &Bytes, replaced: ReplacedRow, cause: Cause) -> Vec<Write> {
        let entries = Entries::of(key.bucket());
        if envelope.is_empty() {
            return vec![entries::write(entries.arrival(key.key().as_bytes()), None)];
        }
        let (Ok(object), Ok(partitions)) = (Object::decode_verified(envelope), self.partitions()) else {
            return Vec::new();
        };
        let now_us = self.clock.now_us();
        let stamp = self.buckets.ledger.next_stamp(now_us);
        let written = |object| vec![entries.change(Kind::Write, stamp, key.key(), object, None)];
        match cause {
            Cause::Write => written(object),
            Cause::Copy(_) if mutant("keeps no changes of copies") => Vec::new(),
            Cause::Copy(None) => vec![
                entries.change(Kind::Copy, stamp, key.key(), object, None),
                entries.mark_of_copy(stamp, partitions.partition_of(key.token())),
            ],
            // The key is being written, or its former replicas differ. Readers may have got either state.
            Cause::Copy(Some(_)) if replaced != ReplacedRow::Nothing => written(object),
            Cause::Copy(Some(origin)) => match origin.stamp_of(&object, now_us) {
                Some(earlier) => self.buckets.moved_change(&self.clock, key, object, earlier),
                None => written(object),
            },
            Cause::Upkeep => Vec::new(),
        }
    }

    fn partitions(&self) -> Result<PartitionCount, StoreError> {
        Ok(self.serving()?.trees.partitions())
    }

    /// See [`ChangeFeed::keeps_row`].
    pub(super) fn keeps_settled_row(&self, key: &Key, object: &Object) -> bool {
        let keeps_changes = self.buckets.gate(key.bucket()).rule.keep_changes.is_some();
        self.serving.get().filter(|_| keeps_changes).is_some_and(|serving| {
            let stable = serving.stable.of(key);
            stable.can_reap(object)
                && last_change_us(object).is_some_and(|time| self.buckets.keeps_dead_row(key, time, stable.expired_us))
        })
    }
}

impl BucketState {
    /// Whether a row without a value that was last changed at this time must stay. New replicas learn of the change only
    /// by copying it.
    pub(super) fn keeps_dead_row(&self, key: &Key, changed_us: u64, now_us: u64) -> bool {
        let keep = self.gate(key.bucket()).rule.keep_changes.filter(|_| !mutant("reaps kept deletes"));
        keep.is_some_and(|keep| changed_us > horizon_us(keep, now_us))
    }

    fn keeps_any_changes(&self) -> bool {
        self.rules().by_bucket.values().any(|rule| rule.keep_changes.is_some())
    }
}

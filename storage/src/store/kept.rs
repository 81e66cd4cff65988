//! The changes of buckets with `keep_changes`, in the order in which this disk has stored them
//! (docs/decisions/0092-changes-that-are-kept.md).
//!
//! - **S11** Each write or copy of such a bucket has an entry in its batch, under a stamp of this disk. Once a page has been
//!   read up to a stamp, no further entry gets that stamp or a lower one, also after a restart.
//!
//! A write only adds its entry, so it reads nothing for it. `upkeep` removes the earlier entries of the key later.

mod entries;
mod ledger;
mod page;
mod upkeep;

use bytes::Bytes;
use rondo_simulation::mutant;
use serde::{Deserialize, Serialize};

use super::write::Cause;
use super::{Inner, Store, Ttl};
use crate::Key;
use crate::engine::Write;
use crate::versions::Object;
use entries::{Entries, Kind};
pub(super) use ledger::Ledger;
pub use page::{KeptChange, KeptPage, KeptQuestion, Promise};
pub(super) use upkeep::{NoteExpiries, Tidy};

/// The longest [`write_span_us`]. It is twice the longest request with the default settings.
const WRITE_SPAN_US_MAX: u64 = 120_000_000;
/// How far a disk lets its stamps be raised above its clock, in µs, unless most members are further. So a wrong clock does not spread.
pub const DRIFT_US_MAX: u64 = 60_000_000;

/// Since when a bucket keeps its changes, in µs since 1970. Both times are 0 while it keeps none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptSince {
    /// When the property was set. It tells this period from earlier ones.
    pub began_us: u64,
    /// Changes up to this time may be gone, because they were kept for a shorter time then.
    pub after_us: u64,
}

/// How far apart the stamps of an acknowledged write may be on the owners that have acknowledged it, in µs.
pub fn write_span_us(keep: Ttl) -> u64 {
    WRITE_SPAN_US_MAX.min(keep.after(0) / 2)
}

/// Changes up to the returned time need not be kept at `now_us`. The margin is for ids that lag while an owner is away.
fn horizon_us(keep: Ttl, now_us: u64) -> u64 {
    now_us.saturating_sub(keep.after(0) + 2 * write_span_us(keep))
}

/// The kept changes on this disk (S11).
pub struct KeptChanges<'a> {
    inner: &'a std::sync::Arc<Inner>,
}

impl Store {
    /// See [`KeptChanges`].
    pub fn kept(&self) -> KeptChanges<'_> {
        KeptChanges { inner: &self.inner }
    }
}

impl Inner {
    /// The entries for a new envelope in a bucket that keeps changes. The write must be in flight.
    pub(super) fn kept_change(&self, key: &Key, envelope: &Bytes, cause: Cause) -> Vec<Write> {
        let (Ok(object), Some(serving)) = (Object::decode_verified(envelope), self.serving.get()) else {
            return Vec::new();
        };
        let (entries, stamp) = (Entries::of(key.bucket()), self.ledger.next_stamp(self.clock.now_us()));
        match cause {
            Cause::Write => vec![entries.change(Kind::Write, stamp, key.key(), object, None)],
            Cause::Copy if !mutant("keeps no changes of copies") => vec![
                entries.change(Kind::Copy, stamp, key.key(), object, None),
                entries.mark_of_copy(stamp, serving.trees.partitions().partition_of(key.token())),
            ],
            Cause::Copy | Cause::Upkeep => Vec::new(),
        }
    }

    /// Whether a row without a value that was last changed at this time must stay. New owners learn of the change only
    /// by copying it.
    pub(super) fn keeps_dead_row(&self, key: &Key, changed_us: u64, now_us: u64) -> bool {
        let keep = self.gate(key.bucket()).rule.keep_changes.filter(|_| !mutant("reaps kept deletes"));
        keep.is_some_and(|keep| changed_us > horizon_us(keep, now_us))
    }

    fn keeps_any_changes(&self) -> bool {
        self.buckets.load().by_bucket.values().any(|rule| rule.keep_changes.is_some())
    }
}

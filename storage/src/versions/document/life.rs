//! The lifetime of a document (D4). Every write leaves a head, which replaces the heads that its coordinator held.
//!
//! A head repeats the lifetime and says when that was set. So a patch does not undo a concurrent refresh. And a refresh
//! writes no field, so it does not undo a delete.

use std::cmp::Reverse;

use super::entries::{Entry, Kind};

/// The time from the creation of a document to its expiry. Times are in µs since 1970.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Life {
    /// Fields with a lower counter belong to an earlier life of the key.
    pub(super) since: u64,
    /// The counter of the write that has set the expiry. 0 if it only came with the creation: the coordinator may not have
    /// known that the document exists.
    pub(super) set_at: u64,
    /// 0 means never.
    pub(super) expires_us: u64,
}

/// The data of a head.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Head {
    pub(super) modified_us: u64,
    /// See [`Metadata::write_id`](crate::versions::Metadata::write_id).
    pub(super) write_id: u64,
    pub(super) life: Life,
}

impl Head {
    pub(super) fn of(entry: Entry<'_>) -> Self {
        let [modified_us, write_id, since, set_at, expires_us] = entry.numbers();
        Self { modified_us, write_id, life: Life { since, set_at, expires_us } }
    }

    pub(super) fn numbers(self) -> [u64; 5] {
        [self.modified_us, self.write_id, self.life.since, self.life.set_at, self.life.expires_us]
    }
}

impl Life {
    /// The expiry that was set last counts, or else that of the first creation. A life that had ended before the last write
    /// does not count.
    pub(super) fn of<'a>(entries: impl Iterator<Item = Entry<'a>> + Clone) -> Self {
        let heads = entries.take_while(|entry| entry.kind == Kind::Head).map(Head::of);
        let last_us = heads.clone().map(|head| head.modified_us).max().unwrap_or(0);
        let lives = heads.map(|head| head.life);
        let lives = lives.filter(|life| !life.has_ended(last_us));
        let since = lives.clone().map(|life| life.since).min().unwrap_or(0);
        Self {
            since,
            ..lives.max_by_key(|life| (life.set_at, Reverse(life.since), life.expires_us)).unwrap_or_default()
        }
    }

    pub(super) fn has_ended(&self, now_us: u64) -> bool {
        self.expires_us != 0 && self.expires_us <= now_us
    }

    /// Whether the entry was written in this life.
    pub(super) fn has(&self, entry: &Entry<'_>) -> bool {
        entry.dot.counter >= self.since
    }

    /// Whether the entry is a field of this life.
    pub(super) fn shows(&self, entry: &Entry<'_>) -> bool {
        entry.kind.is_field() && self.has(entry)
    }
}

//! The engine's record of the rows that it cannot read, because a checksum does not match.
//!
//! Damage is repaired in these steps:
//! 1. A read finds a damaged block, and notes the keys that it may have held in [`Damages`].
//! 2. The store sees the range in [`Engine::damage`](crate::Engine::damage), and durably records that this node's
//!    responses for these keys do not count. Until then the damaged table stays in place.
//! 3. The store *gives up* the range ([`Engine::give_up`](crate::Engine::give_up)).
//! 4. A compaction rewrites the table without the damaged rows, and the other replicas supply them again.
//!
//! An I/O error is not damage, unless it lasts for minutes ([`FailedReads`]).
//!
//! Damage is recorded for one *keyspace*, which is one of the engine's four separate maps. A `Damage` is a range of its
//! keys, from `first` to `last` inclusive. Without `last`, the range has no upper end.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::{Damage, Keyspace};

#[derive(Clone, Debug)]
struct DamagedTable {
    /// The smallest range that covers all damage found in the table.
    damage: Damage,
    is_given_up: bool,
}

/// Damage of the commit log may affect any key. It is recorded like a damaged table in each keyspace, under this id.
fn log_id(keyspace: Keyspace) -> u64 {
    u64::MAX - keyspace as u64
}

fn is_log_id(id: u64) -> bool {
    id > u64::MAX - Keyspace::ALL.len() as u64
}

/// One key range for each damaged table, by its id, and one for each keyspace if the commit log is damaged.
#[derive(Debug, Default)]
pub(super) struct Damages(Mutex<BTreeMap<u64, DamagedTable>>);

impl Damages {
    /// Records that the keys from `first` to `last` cannot be read in this table.
    pub(super) fn note(&self, table: u64, keyspace: Keyspace, first: &[u8], last: &[u8]) {
        let mut tables = self.0.lock();
        let known = tables.entry(table).or_insert_with(|| {
            tracing::error!(table, ?keyspace, "checksum mismatch: rows of a table cannot be read");
            let first = Bytes::copy_from_slice(first);
            let last = Some(Bytes::copy_from_slice(last));
            DamagedTable { damage: Damage { keyspace, first, last }, is_given_up: false }
        });

        // If the range grows, the store must give it up again, because it has recorded only the smaller range.
        if *first < *known.damage.first {
            known.damage.first = Bytes::copy_from_slice(first);
            known.is_given_up = false;
        }
        if known.damage.last.as_ref().is_some_and(|known_last| **known_last < *last) {
            known.damage.last = Some(Bytes::copy_from_slice(last));
            known.is_given_up = false;
        }
    }

    /// Records that the commit log lacks batches that were on disk.
    pub(super) fn note_log_damage(&self) {
        let mut tables = self.0.lock();
        for keyspace in Keyspace::ALL {
            let damage = Damage { keyspace, first: Bytes::new(), last: None };
            tables.insert(log_id(keyspace), DamagedTable { damage, is_given_up: false });
        }
    }

    /// True if the commit log has damage that was not given up yet.
    pub(super) fn has_log(&self) -> bool {
        Keyspace::ALL.iter().any(|&keyspace| self.0.lock().contains_key(&log_id(keyspace)))
    }

    /// Returns the damage that was not given up yet.
    pub(super) fn list(&self) -> Vec<Damage> {
        let tables = self.0.lock();
        tables.values().filter(|table| !table.is_given_up).map(|table| table.damage.clone()).collect()
    }

    /// Marks damage as given up. Returns false if no record has exactly this range.
    pub(super) fn give_up(&self, damage: &Damage) -> bool {
        let mut tables = self.0.lock();

        // Damage of the log leaves no table to rewrite, so it is forgotten at once.
        let log = log_id(damage.keyspace);
        if tables.get(&log).is_some_and(|known| known.damage == *damage) {
            tables.remove(&log);
            return true;
        }

        let mut is_recorded = false;
        for table in tables.values_mut() {
            if table.damage == *damage {
                table.is_given_up = true;
                is_recorded = true;
            }
        }
        is_recorded
    }

    /// True if the table may be rewritten without the damaged rows.
    pub(super) fn is_given_up(&self, table: u64) -> bool {
        self.given_up(table).is_some()
    }

    /// Returns the damage of a table if it was given up.
    pub(super) fn given_up(&self, table: u64) -> Option<Damage> {
        let tables = self.0.lock();
        let known = tables.get(&table)?;
        if known.is_given_up { Some(known.damage.clone()) } else { None }
    }

    /// True if any damage is recorded, whether it was given up or not.
    pub(super) fn any(&self) -> bool {
        !self.0.lock().is_empty()
    }

    /// Forgets the tables that no longer exist.
    pub(super) fn retain(&self, exists: impl Fn(u64) -> bool) {
        self.0.lock().retain(|&id, _| is_log_id(id) || exists(id));
    }

    /// Forgets a table that was removed.
    pub(super) fn forget(&self, table: u64) {
        self.0.lock().remove(&table);
    }
}

/// A block that the disk cannot read for this long counts as damaged. Otherwise one bad sector would keep its table
/// from being merged for ever, and in the end all writes would stop.
const FAILED_FOR: Duration = Duration::from_secs(300);
/// The maximum number of blocks to track. With more failures, the disk has a larger problem.
const FAILED_READS_MAX: usize = 1_024;

/// The blocks whose last read gave an I/O error.
#[derive(Debug, Default)]
pub(super) struct FailedReads {
    /// True if `since` has entries. It saves successful reads from taking the lock.
    any: AtomicBool,
    /// The time of the first failure, by table id and offset.
    since: Mutex<BTreeMap<(u64, u64), Instant>>,
}

impl FailedReads {
    /// Records a failed read. Returns true if reads of the block have failed for [`FAILED_FOR`].
    pub(super) fn is_permanent(&self, block: (u64, u64)) -> bool {
        let mut since = self.since.lock();
        if since.len() >= FAILED_READS_MAX && !since.contains_key(&block) {
            return false;
        }

        self.any.store(true, Ordering::Relaxed);
        let first_failure = since.entry(block).or_insert_with(Instant::now);
        first_failure.elapsed() >= FAILED_FOR
    }

    /// Records a successful read.
    pub(super) fn forget(&self, block: (u64, u64)) {
        if !self.any.load(Ordering::Relaxed) {
            return;
        }

        let mut since = self.since.lock();
        since.remove(&block);
        self.any.store(!since.is_empty(), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damage_that_grows_after_it_was_given_up_is_listed_again() {
        let damages = Damages::default();
        damages.note(3, Keyspace::Objects, b"c", b"d");
        let found = damages.list();
        assert_eq!(found, [Damage { keyspace: Keyspace::Objects, first: "c".into(), last: Some("d".into()) }]);
        assert!(!damages.is_given_up(3) && damages.give_up(&found[0]) && damages.is_given_up(3));
        damages.note(3, Keyspace::Objects, b"c", b"d");
        assert!(damages.list().is_empty(), "this damage was already given up");
        damages.note(3, Keyspace::Objects, b"a", b"c");
        assert!(!damages.is_given_up(3));
        assert_eq!(damages.list()[0].first, "a");
        assert!(!damages.give_up(&found[0]), "the smaller range is out of date");
        damages.forget(3);
        assert!(!damages.any());
    }

    #[test]
    fn a_block_that_is_refused_for_long_is_lost_and_one_that_is_read_is_not() {
        let refusals = FailedReads::default();
        assert!(!refusals.is_permanent((1, 0)) && !refusals.is_permanent((1, 0)));
        let long_ago = Instant::now().checked_sub(FAILED_FOR);
        let Some(long_ago) = long_ago else { return };
        refusals.since.lock().insert((1, 0), long_ago);
        assert!(refusals.is_permanent((1, 0)) && !refusals.is_permanent((1, 4_096)));
        refusals.forget((1, 0));
        assert!(!refusals.is_permanent((1, 0)));
    }

    #[test]
    fn a_damaged_log_is_kept_until_all_keyspaces_are_given_up() {
        let damages = Damages::default();
        damages.note_log_damage();
        let found = damages.list();
        assert!(found.len() == 4 && found.iter().all(|damage| damage.first.is_empty() && damage.last.is_none()));
        for damage in &found {
            assert!(damages.has_log() && damages.give_up(damage));
        }
        assert!(!damages.has_log() && damages.list().is_empty());
    }
}

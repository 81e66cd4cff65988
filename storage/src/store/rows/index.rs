//! Maintains the small entries that the store keeps beside an object's row, so that it can find objects without a scan
//! of all rows. They are written in the same batch as the row. (Secondary indexes are in `indexes.rs`.)
//!
//! | entry | exists if the object | is used for |
//! |---|---|---|
//! | name | has a value or an intent | listings, because rows are sorted by token and names by key |
//! | `expiry/` | has a value with a TTL; one entry for each time | dropping expired values |
//! | `dead/` | has only deleted or expired versions | reaping |
//! | `intent/` | is a register that a transaction has locked | finding unfinished transactions |
//!
//! A *register* is a key of a linearizable bucket. An *intent* is a transaction's pending change, stored in the
//! register.
//!
//! A write computes the [`IndexEntries`] of the old and the new object, and [`IndexChange::write`] adds the difference
//! to its batch.
//!
//! The engine stores an object under a *row key*: its token followed by its *name*, which is the bucket and the
//! client's key. A parameter `row` is always such a row key. An entry is a key of the engine too, with an empty value.
//! For example, a PUT of `carts/ann` with a TTL writes:
//!
//! ```text
//! Keyspace::Objects  <token><name>               the object
//! Keyspace::Names    <name>                      removed by a later DELETE
//! Keyspace::Meta     expiry/<time><token><name>  removed by that DELETE, which adds dead/<token><name>
//! ```

use bytes::Bytes;
use rondo_ring::Token;
use rondo_simulation::mutant;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::engine::{Batch, Keyspace, Write};
use crate::versions::{ActorId, Object};

/// The prefix of the entries that say when a value expires. The time in µs follows, then the object's row key.
const EXPIRY: &[u8] = b"expiry/";

/// The prefix of the entries for objects that wait to be reaped. The object's row key follows.
const DEAD: &[u8] = b"dead/";

/// The prefix of the entries for registers with an intent. The register's row key follows.
const INTENT: &[u8] = b"intent/";
/// The first key after all that begin with [`INTENT`]: `0` follows `/` in ASCII.
pub(in crate::store) const INTENTS_END: &[u8] = b"intent0";

/// The row in [`Keyspace::Meta`] with the [mark](crate::store::Registers::mark) of transactions.
///
/// The mark is one number for the whole disk, which changes whenever an intent that may change keys is stored. A backup
/// compares it before and after its copy, to learn whether a transaction ran meanwhile.
pub(in crate::store) const MARK_ROW: &[u8] = b"store/transactions";

/// The highest counter of each storage instance in an object's context. Most objects were written by three replicas at
/// most.
pub(in crate::store) type Counters = SmallVec<(ActorId, u64), 3>;

/// The dot counters that an object contributes to its partition's *stable context*, the writes that every replica has
/// seen. A dead row is reaped once that context covers them. For an ordinary object, they are all counters of its
/// context.
///
/// The versions of all registers share the actor `REGISTER`. That counter is left out while the register is *in use*
/// (has a value or an intent), because reaping does not need it yet, and it can cause elections:
///
/// 1. The counter of a register's version begins with its leader's round. Say that is round 7.
/// 2. A leader must number its writes above the stable context, which all keys of the partition share.
/// 3. A leader in round 5, for other keys of the partition, has no such number. It must be elected in a higher round.
pub(in crate::store) fn counters_of(object: &Object) -> impl Iterator<Item = (ActorId, u64)> {
    object.context.actors().filter(|(actor, _)| *actor != ActorId::REGISTER || needs_register_counter(object))
}

fn needs_register_counter(register: &Object) -> bool {
    if mutant("keeps deleted registers") {
        return false;
    }
    !register.is_in_use()
}

/// What a row holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum RowKind {
    /// There is no row.
    #[default]
    Absent,
    /// The key has a value or an intent. Only such keys have a name, so deleted ones cost a listing nothing.
    Valued,
    /// All versions are deleted or have dropped their expired values. Such rows are reaped later.
    Dead,
}

/// The entries of one object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::store) struct IndexEntries {
    kind: RowKind,
    is_document: bool,
    has_intent: bool,
    /// The counter of the register's version, if it has an intent of a transaction that changes keys, rather than only
    /// reading or checking them. A new counter here makes `write` update `MARK_ROW`.
    changing_intent_counter: Option<u64>,
    /// The expiry times of the values, in µs since 1970.
    expiries_us: SmallVec<u64, 1>,
    /// Not an entry: `write` ignores it. It is carried along for the partition's Merkle tree, which tracks the highest
    /// counters.
    pub(in crate::store) counters: Counters,
}

impl IndexEntries {
    pub(in crate::store) fn of(object: &Object) -> Self {
        // An object is in use if it has a value or an intent. An empty context means that no write is recorded in it.
        let kind = if object.is_in_use() {
            RowKind::Valued
        } else if object.context.is_empty() {
            RowKind::Absent
        } else {
            RowKind::Dead
        };

        let intent = object.intent();
        let changing_intent_counter = match intent {
            Some(intent) if intent.changes_keys() => object.register().map(|version| version.dot.counter),
            _ => None,
        };

        let mut entries = Self {
            kind,
            is_document: object.is_document(),
            has_intent: intent.is_some(),
            changing_intent_counter,
            ..Self::default()
        };

        // Every write runs this twice on each replica, and `collect` takes several times as long for such short lists.
        object.expiries_us().for_each(|expires_us| entries.expiries_us.push(expires_us));
        counters_of(object).for_each(|counter| entries.counters.push(counter));
        entries
    }
}

/// The entries before and after a write.
#[derive(Clone, Debug, Default)]
pub(in crate::store) struct IndexChange {
    /// `None` if the old entries are not known. The name and the `dead/` entry are then written or removed in any case,
    /// and other old entries stay.
    pub(in crate::store) before: Option<IndexEntries>,
    pub(in crate::store) after: IndexEntries,
}

impl IndexChange {
    /// Sets `before` to `None` unless `is_old_row_trusted`, which is false in a partition that has lost writes. The row
    /// that was read there may be older than the row that the stored entries belong to.
    pub(in crate::store) fn forget_unless(&mut self, is_old_row_trusted: bool) {
        if !is_old_row_trusted {
            self.before = None;
        }
    }

    /// Whether the name has to be written or removed.
    fn changes_name(&self) -> bool {
        let Some(before) = &self.before else { return true };

        let had_value = before.kind == RowKind::Valued;
        let has_value = self.after.kind == RowKind::Valued;
        if had_value != has_value {
            return true;
        }

        // A rare case in which a `Valued` object lacks its name:
        //
        // 1. A document expires. Unlike a plain value, it keeps its fields, so it still counts as `Valued`.
        // 2. The background task for expiry removes its name, so that listings skip it.
        // 3. A write gives it another TTL, or none. That write must bring the name back.
        let may_lack_name = before.is_document && !before.expiries_us.is_empty();
        may_lack_name && before.expiries_us != self.after.expiries_us
    }

    /// Whether the old row is sure to have its entries in the secondary indexes, so that the caller need only write the
    /// difference. Those entries come and go together with the name, so this is true if the name stays as it is.
    pub(in crate::store) fn old_row_is_indexed(&self) -> bool {
        !self.changes_name()
    }

    /// Adds the changed entries of the object with this row key to the batch. A `Write` with the value `None` removes
    /// its key.
    pub(in crate::store) fn write(&self, row: &Bytes, batch: &mut Batch) {
        let before = self.before.as_ref();
        let after = &self.after;

        if self.changes_name() {
            let value = entry_value(after.kind == RowKind::Valued);
            batch.push(Write { keyspace: Keyspace::Names, key: name_row(row), value });
        }

        let is_dead = after.kind == RowKind::Dead;
        let was_dead = before.map(|before| before.kind == RowKind::Dead);
        if was_dead != Some(is_dead) {
            batch.push(Write { keyspace: Keyspace::Meta, key: dead_row(row), value: entry_value(is_dead) });
        }

        // If the old row is not known, an entry for its intent stays until a search for intents finds and removes it.
        let had_intent = before.is_some_and(|before| before.has_intent);
        if had_intent != after.has_intent {
            batch.push(Write { keyspace: Keyspace::Meta, key: intent_row(row), value: entry_value(after.has_intent) });
        }

        // A new intent that may change keys gives the disk a new mark, from which a backup learns of the transaction.
        if let Some(counter) = after.changing_intent_counter
            && before.is_none_or(|before| before.changing_intent_counter != Some(counter))
        {
            // The mark only has to differ from the previous one, so a hash of this row and version will do.
            let mark = Bytes::copy_from_slice(&xxh3_64_with_seed(row, counter).to_le_bytes());
            batch.push(Write { keyspace: Keyspace::Meta, key: Bytes::from_static(MARK_ROW), value: Some(mark) });
        }

        self.write_expiries(row, batch);
    }

    /// Removes the expiry times that the row no longer has, and adds its new ones.
    fn write_expiries(&self, row: &Bytes, batch: &mut Batch) {
        let new_times = &self.after.expiries_us;
        let old_times: &[u64] = match &self.before {
            Some(before) => &before.expiries_us,
            None => &[],
        };

        for &time in old_times.iter().filter(|time| !new_times.contains(time)) {
            batch.push(Write { keyspace: Keyspace::Meta, key: expiry_row(time, row), value: None });
        }
        for &time in new_times.iter().filter(|time| !old_times.contains(time)) {
            batch.push(Write { keyspace: Keyspace::Meta, key: expiry_row(time, row), value: Some(Bytes::new()) });
        }
    }
}

/// The value that writes an entry, or removes it. An entry's key says everything, so its value is empty.
fn entry_value(exists: bool) -> Option<Bytes> {
    if exists { Some(Bytes::new()) } else { None }
}

/// The key of the object's entry in `Keyspace::Names`: its row key without the token.
///
/// Like the `*_row` functions below, it turns a row key into an entry's key. The `row_*` functions do the reverse.
pub(in crate::store) fn name_row(row: &Bytes) -> Bytes {
    row.slice(size_of::<Token>()..)
}

/// The key of the entry that says when a value of the object in `row` expires.
pub(in crate::store) fn expiry_row(expires_us: u64, row: &[u8]) -> Bytes {
    [EXPIRY, &expires_us.to_be_bytes(), row].concat().into()
}

/// The row key of the object that an `expiry/` entry refers to.
pub(in crate::store) fn row_expiring(expiry: &Bytes) -> Bytes {
    expiry.slice((EXPIRY.len() + size_of::<u64>()).min(expiry.len())..)
}

/// The time in an `expiry/` entry, in µs since 1970.
pub(in crate::store) fn time_of_expiry(expiry: &[u8]) -> Option<u64> {
    expiry.strip_prefix(EXPIRY)?.first_chunk().copied().map(u64::from_be_bytes)
}

/// The key of the entry that says that the object in `row` is dead.
pub(in crate::store) fn dead_row(row: &[u8]) -> Bytes {
    [DEAD, row].concat().into()
}

/// The key of the entry that says that the register in `row` has an intent.
pub(in crate::store) fn intent_row(row: &[u8]) -> Bytes {
    [INTENT, row].concat().into()
}

/// The row key of the register that an `intent/` entry refers to.
pub(in crate::store) fn row_of_intent(entry: &Bytes) -> Bytes {
    entry.slice(INTENT.len().min(entry.len())..)
}

/// The row key of the object that a `dead/` entry refers to.
pub(in crate::store) fn row_of_dead(dead: &Bytes) -> Bytes {
    dead.slice(DEAD.len().min(dead.len())..)
}

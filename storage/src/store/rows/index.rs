//! What the store keeps of an object beside its row: its name, for listings, the times at which its values expire, and
//! whether it is dead or has an intent. All are written in the same batch as the row.

use bytes::Bytes;
use rondo_ring::Token;
use rondo_simulation::mutant;
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::engine::{Batch, Keyspace, Write};
use crate::versions::{ActorId, Object};

/// The beginning of the rows in [`Keyspace::Meta`] that say when a value expires. The time in µs follows, then the row
/// of the object.
const EXPIRY: &[u8] = b"expiry/";

/// The beginning of the rows in [`Keyspace::Meta`] that name the objects without a value. The row of the object follows.
const DEAD: &[u8] = b"dead/";

/// The beginning of the rows in [`Keyspace::Meta`] that name the registers with an intent. The row of the register follows.
const INTENT: &[u8] = b"intent/";
/// The first row after those.
pub(in crate::store) const INTENTS_END: &[u8] = b"intent0";

/// The row in [`Keyspace::Meta`] with the [mark](crate::store::Registers::mark) of transactions.
pub(in crate::store) const MARK_ROW: &[u8] = b"store/transactions";

/// The highest counter of each storage instance in an object's context. Most objects were written by three replicas at most.
pub(in crate::store) type Counters = SmallVec<(ActorId, u64), 3>;

/// The counters of an object that the replicas are to agree on. That of a register counts only once it has no value: an agreement
/// on it can cost an election.
pub(in crate::store) fn counters_of(object: &Object) -> impl Iterator<Item = (ActorId, u64)> {
    object
        .context
        .actors()
        .filter(|(actor, _)| *actor != ActorId::REGISTER || !(object.is_in_use() || mutant("keeps deleted registers")))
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
    /// The counter of the register's version, if its intent [changes keys](crate::versions::intent::Intent::changes_keys).
    marked: Option<u64>,
    /// The expiry times of the values, in µs since 1970.
    expiries_us: SmallVec<u64, 1>,
    pub(in crate::store) counters: Counters,
}

impl IndexEntries {
    pub(in crate::store) fn of(object: &Object) -> Self {
        let intent = object.intent();
        let mut entries = Self {
            kind: match object.is_in_use() {
                true => RowKind::Valued,
                false if object.context.is_empty() => RowKind::Absent,
                false => RowKind::Dead,
            },
            is_document: object.is_document(),
            has_intent: intent.is_some(),
            marked: intent.filter(|it| it.changes_keys()).and_then(|_| Some(object.register()?.dot.counter)),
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
    /// `None` if they are not known. They then stay, except for the name, which is written anew.
    pub(in crate::store) before: Option<IndexEntries>,
    pub(in crate::store) after: IndexEntries,
}

impl IndexChange {
    /// Forgets the old entries unless the old row counts. Otherwise it may be an older one than that which the entries
    /// belong to.
    pub(in crate::store) fn forget_unless(&mut self, old_row_counts: bool) {
        self.before = self.before.take().filter(|_| old_row_counts);
    }

    /// Whether the name is written or removed. A document loses its name when it has expired, so another TTL must bring it back.
    fn changes_name(&self) -> bool {
        self.before.as_ref().is_none_or(|before| {
            let may_lack_name = before.is_document && !before.expiries_us.is_empty();
            (before.kind == RowKind::Valued) != (self.after.kind == RowKind::Valued)
                || may_lack_name && before.expiries_us != self.after.expiries_us
        })
    }

    /// Whether the old row is sure to have its entries in the indexes of fields. They come and go with its name.
    pub(in crate::store) fn has_field_entries(&self) -> bool {
        !self.changes_name()
    }

    /// Adds the changed entries of this row to the batch.
    pub(in crate::store) fn write(&self, row: &Bytes, batch: &mut Batch) {
        let (before, after) = (self.before.as_ref(), &self.after);
        let changes = |kind| before.is_none_or(|before| (before.kind == kind) != (after.kind == kind));
        let entry = |kind| (after.kind == kind).then(Bytes::new);
        if self.changes_name() {
            batch.push(Write { keyspace: Keyspace::Names, key: name_row(row), value: entry(RowKind::Valued) });
        }
        if changes(RowKind::Dead) {
            batch.push(Write { keyspace: Keyspace::Meta, key: dead_row(row), value: entry(RowKind::Dead) });
        }
        // If the old row is not known, an entry that it had stays until the sweeper meets it.
        if before.is_some_and(|before| before.has_intent) != after.has_intent {
            let value = after.has_intent.then(Bytes::new);
            batch.push(Write { keyspace: Keyspace::Meta, key: intent_row(row), value });
        }
        if let Some(counter) = after.marked
            && before.is_none_or(|before| before.marked != after.marked)
        {
            let mark = Bytes::copy_from_slice(&xxh3_64_with_seed(row, counter).to_le_bytes());
            batch.push(Write { keyspace: Keyspace::Meta, key: Bytes::from_static(MARK_ROW), value: Some(mark) });
        }
        let old = before.map_or(&[][..], |before| &before.expiries_us);
        let gone = old.iter().filter(|time| !after.expiries_us.contains(time)).map(|time| (time, None));
        let new = after.expiries_us.iter().filter(|time| !old.contains(time)).map(|time| (time, Some(Bytes::new())));
        for (time, value) in gone.chain(new) {
            batch.push(Write { keyspace: Keyspace::Meta, key: expiry_row(*time, row), value });
        }
    }
}

/// The name of the object in `row`.
pub(in crate::store) fn name_row(row: &Bytes) -> Bytes {
    row.slice(size_of::<Token>()..)
}

/// The row that says when a value of the object in `row` expires.
pub(in crate::store) fn expiry_row(expires_us: u64, row: &[u8]) -> Bytes {
    [EXPIRY, &expires_us.to_be_bytes(), row].concat().into()
}

/// The row of the object that this expiry row is about.
pub(in crate::store) fn row_expiring(expiry: &Bytes) -> Bytes {
    expiry.slice((EXPIRY.len() + size_of::<u64>()).min(expiry.len())..)
}

/// The time in an expiry row, in µs since 1970.
pub(in crate::store) fn time_of_expiry(expiry: &[u8]) -> Option<u64> {
    expiry.strip_prefix(EXPIRY)?.first_chunk().copied().map(u64::from_be_bytes)
}

/// The row that says that the object in `row` is dead.
pub(in crate::store) fn dead_row(row: &[u8]) -> Bytes {
    [DEAD, row].concat().into()
}

/// The row that says that the register in `row` has an intent.
pub(in crate::store) fn intent_row(row: &[u8]) -> Bytes {
    [INTENT, row].concat().into()
}

/// The row of the register that has an intent according to this row.
pub(in crate::store) fn row_of_intent(entry: &Bytes) -> Bytes {
    entry.slice(INTENT.len().min(entry.len())..)
}

/// The row of the object that this row calls dead.
pub(in crate::store) fn row_of_dead(dead: &Bytes) -> Bytes {
    dead.slice(DEAD.len().min(dead.len())..)
}

//! What the store keeps of an object beside its row: its name, for listings, the times at which its values expire, and
//! whether it is dead. All are written in the same batch as the row.

use bytes::Bytes;
use rondo_ring::Token;
use rondo_simulation::mutant;
use smallvec::SmallVec;

use crate::engine::{Batch, Keyspace, Write};
use crate::versions::{ActorId, Object};

/// The beginning of the rows in [`Keyspace::Meta`] that say when a value expires. The time in µs follows, then the row
/// of the object.
const EXPIRY: &[u8] = b"expiry/";

/// The beginning of the rows in [`Keyspace::Meta`] that name the objects without a value. The row of the object follows.
const DEAD: &[u8] = b"dead/";

/// The highest counter of each storage instance in an object's context.
pub(in crate::store) type Counters = SmallVec<[(ActorId, u64); 2]>;

/// The counters of an object that the owners are to agree on. That of a register counts only once it has no value: an agreement
/// on it can cost an election.
pub(in crate::store) fn counters_of(object: &Object) -> impl Iterator<Item = (ActorId, u64)> {
    object
        .context
        .actors()
        .filter(|(actor, _)| *actor != ActorId::REGISTER || !(object.has_value() || mutant("keeps deleted registers")))
}

/// What a row holds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum RowKind {
    /// There is no row.
    #[default]
    Absent,
    /// The key has a value. Only such keys have a name, so deleted ones cost a listing nothing.
    Valued,
    /// All versions are deleted or have dropped their expired values. Such rows are reaped later.
    Dead,
}

/// The entries of one object.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::store) struct IndexEntries {
    kind: RowKind,
    is_document: bool,
    /// The expiry times of the values, in µs since 1970.
    expiries_us: SmallVec<[u64; 1]>,
    pub(in crate::store) counters: Counters,
}

impl IndexEntries {
    pub(in crate::store) fn of(object: &Object) -> Self {
        Self {
            kind: match object.has_value() {
                true => RowKind::Valued,
                false if object.context.is_empty() => RowKind::Absent,
                false => RowKind::Dead,
            },
            is_document: object.is_document(),
            expiries_us: object.expiries_us().collect(),
            counters: counters_of(object).collect(),
        }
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

    /// Adds the changed entries of this row to the batch.
    pub(in crate::store) fn write(&self, row: &Bytes, batch: &mut Batch) {
        let (before, after) = (self.before.as_ref(), &self.after);
        let changes = |kind| before.is_none_or(|before| (before.kind == kind) != (after.kind == kind));
        let entry = |kind| (after.kind == kind).then(Bytes::new);
        // A document loses its name when it has expired, so another lifetime must bring it back.
        let may_lack_name = |it: &IndexEntries| it.is_document && !it.expiries_us.is_empty();
        if changes(RowKind::Valued) || before.is_some_and(|it| may_lack_name(it) && it.expiries_us != after.expiries_us)
        {
            batch.push(Write { keyspace: Keyspace::Names, key: name_row(row), value: entry(RowKind::Valued) });
        }
        if changes(RowKind::Dead) {
            batch.push(Write { keyspace: Keyspace::Meta, key: dead_row(row), value: entry(RowKind::Dead) });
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

/// The row of the object that this row calls dead.
pub(in crate::store) fn row_of_dead(dead: &Bytes) -> Bytes {
    dead.slice(DEAD.len().min(dead.len())..)
}

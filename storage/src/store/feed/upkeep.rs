//! Background work on kept changes: expiries get their entries, and entries that are replaced or too old go.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::entries::{self, BUCKETS, Entries, Kind};
use super::horizon_us;
use crate::Key;
use crate::engine::{Batch, Durability, Engine, Keyspace, Rows};
use crate::store::buckets::BucketState;
use crate::store::directory::disk_space::AllowedWrites;
use crate::store::rows::index::{expiry_row, row_expiring, time_of_expiry};
use crate::store::rows::pass::{Cursor, Job};
use crate::store::rows::prefetch::prefetch;
use crate::store::{RowPart, Store, StoreCore, StoreError};

/// Pause in seconds between two rounds through the buckets.
const PAUSE_SECONDS: u64 = 10;
/// An entry replaces earlier ones after this time, in µs. By then the entries before it are published.
pub(super) const SETTLED_US: u64 = 5_000_000;

/// Follows the index of expiry times. After a start it begins with the values that are not dropped yet, so their expiries
/// can get a second entry.
#[derive(Default)]
pub(in crate::store) struct NoteExpiries {
    next_pass: u64,
}

impl Job for NoteExpiries {
    /// Expiry times, in µs since 1970.
    type Subject = Range<u64>;

    fn take_due(&mut self, store: &StoreCore) -> Option<Range<u64>> {
        let second = Some(store.clock.seconds()).filter(|second| *second >= self.next_pass)?;
        self.next_pass = second + 1;
        let now_us = store.clock.now_us();
        // The clock may have been set back.
        store
            .buckets
            .keeps_any_changes()
            .then(|| store.buckets.ledger.noted_us.fetch_min(now_us, Ordering::SeqCst).min(now_us)..now_us)
    }

    fn page(&mut self, store: &Arc<StoreCore>, times: &Range<u64>, cursor: &mut Cursor) -> Result<(), StoreError> {
        store.check_space(AllowedWrites::Deletes)?;
        let [from, to] = [times.start, times.end].map(|time| expiry_row(time, &[]));
        let expiries = cursor.read(store, Keyspace::Meta, &from, Some(&to))?;
        if expiries.is_empty() {
            store.buckets.ledger.noted_us.store(times.end, Ordering::SeqCst);
        }
        // A document has its size here once it has lost its name, and that comes after its entry.
        let unnoted = expiries.iter().filter(|(_, size)| size.is_empty());
        let due = Vec::from_iter(unnoted.filter_map(|(expiry, _)| {
            let (key, at_us) = Key::from_row(row_expiring(expiry)).ok().zip(time_of_expiry(expiry))?;
            let rule = store.buckets.gate(key.bucket()).rule;
            rule.keep_changes.filter(|_| at_us > rule.feed_start.began_us)?;
            Some((key, at_us))
        }));

        prefetch(&*store.engine, due.iter().map(|(key, _)| key.row()), RowPart::Whole);
        let expired = Vec::from_iter(due.into_iter().filter_map(|(key, at_us)| {
            let object = Store::decode(&store.read_uncached(&key))?;
            Some((key, at_us, object))
        }));

        let _in_flight = store.writes.in_flight.enter(|| true);
        let batch = Batch::from_iter(expired.into_iter().map(|(key, at_us, object)| {
            let stamp = store.buckets.ledger.next_stamp(store.clock.now_us());
            Entries::of(key.bucket()).change(Kind::Expiry, stamp, key.key(), object, Some(at_us))
        }));
        if batch.is_empty() { Ok(()) } else { store.write_entries(batch, cursor.generation, Durability::Interval) }
    }

    fn postpone(&mut self, _: &StoreCore, _: Range<u64>, error: &StoreError) {
        tracing::debug!(%error, "expiries are noted later");
    }
}

/// Goes through the ranges of all buckets.
#[derive(Default)]
pub(in crate::store) struct Tidy {
    next_round: u64,
    /// What is left of the present round, the next one last.
    due: Vec<Chore>,
}

/// One pass over a range of a bucket.
pub(in crate::store) struct Chore {
    bucket: String,
    task: Task,
    range: [Bytes; 2],
}

#[derive(Clone, Copy)]
enum Task {
    /// New entries replace the earlier ones of their keys.
    Replace(Kind),
    /// Entries beyond the bucket's time go.
    Prune(Kind),
    /// The bucket keeps no changes any more.
    Clear,
}

impl Job for Tidy {
    type Subject = Chore;
    const PAGE_ROWS: usize = 1_024;

    fn take_due(&mut self, store: &StoreCore) -> Option<Chore> {
        let second = store.clock.seconds();
        if self.due.is_empty() && second >= self.next_round {
            (self.due, self.next_round) = (Self::chores(store), second + PAUSE_SECONDS);
        }
        self.due.pop()
    }

    fn page(&mut self, store: &Arc<StoreCore>, chore: &Chore, cursor: &mut Cursor) -> Result<(), StoreError> {
        store.check_space(AllowedWrites::Deletes)?;
        let (Chore { bucket, task, range: [from, to] }, entries) = (chore, Entries::of(&chore.bucket));
        let (rule, mut from) = (store.buckets.gate(bucket).rule, from.clone());
        let began_us = rule.keep_changes.map(|_| rule.feed_start.began_us);
        // Also on a disk that no node asks, the period must begin soon.
        let record =
            began_us.map(|began_us| store.buckets.ledger.state.lock().record(store, bucket, began_us)).transpose()?;
        if let (Task::Replace(kind), Some(record)) = (task, record) {
            from = entries.entry(*kind, record.tidied[usize::from(*kind == Kind::Expiry)] + 1, &[]).min(to.clone());
        }
        let rows = cursor.read(store, Keyspace::Names, &from, Some(to))?;
        let Some((last, _)) = rows.last() else { return Ok(()) };
        let last = entries.parts(last).map_or(0, |(stamp, _)| stamp);
        let mut batch = match task {
            Task::Replace(kind) => replacements(&*store.engine, &entries, *kind, &rows)?,
            Task::Prune(kind) => removals(&*store.engine, &entries, *kind, &rows)?,
            Task::Clear => rows.iter().map(|(row, _)| entries::write(row.clone(), None)).collect(),
        };
        let (mut state, rule) = (store.buckets.ledger.state.lock(), store.buckets.gate(bucket).rule);
        match (task, record.filter(|_| Some(rule.feed_start.began_us) == began_us)) {
            (Task::Clear, _) if rule.keep_changes.is_none() => state.forget(bucket),
            (Task::Replace(kind), Some(mut record)) => {
                record.tidied[usize::from(*kind == Kind::Expiry)] = last;
                batch.push(state.set_record(bucket, record));
            }
            (Task::Prune(_), Some(mut record)) => {
                record.since = record.since.max(last);
                batch.push(state.set_record(bucket, record));
            }
            // The rule has changed since the round began.
            _ => return Ok(()),
        }
        store.write_entries(batch, cursor.generation, Durability::Interval)
    }

    fn postpone(&mut self, store: &StoreCore, chore: Chore, error: &StoreError) {
        tracing::debug!(%error, bucket = chore.bucket, "kept changes are tidied later");
        store.buckets.ledger.state.lock().may_have_leftovers |= matches!(chore.task, Task::Clear);
    }
}

impl BucketState {
    /// The index of expiry times must keep its entries from this time on, in µs since 1970.
    pub(in crate::store) fn unnoted_expiries_us(&self) -> u64 {
        if self.keeps_any_changes() { self.ledger.noted_us.load(Ordering::SeqCst) } else { u64::MAX }
    }
}

impl Tidy {
    fn chores(store: &StoreCore) -> Vec<Chore> {
        let (rules, mut chores) = (store.buckets.rules(), Vec::new());
        for (bucket, keep) in rules.by_bucket.iter().filter_map(|(bucket, rule)| Some((bucket, rule.keep_changes?))) {
            let entries = Entries::of(bucket);
            let chore =
                |task, kind, upto| Chore { bucket: bucket.clone(), task, range: entries.between(kind, 0, upto) };
            let (old, settled) =
                (horizon_us(keep, store.dropped_until_us()), store.clock.now_us().saturating_sub(SETTLED_US));
            chores
                .extend([Kind::Mark, Kind::Copy, Kind::Expiry, Kind::Write].map(|it| chore(Task::Prune(it), it, old)));
            chores.extend([Kind::Expiry, Kind::Write].map(|it| chore(Task::Replace(it), it, settled)));
        }
        chores.sort_by(|one, other| one.bucket.cmp(&other.bucket));
        if rules.are_decided && std::mem::take(&mut store.buckets.ledger.state.lock().may_have_leftovers) {
            let leftovers = buckets_with_entries(&*store.engine)
                .filter(|bucket| store.buckets.gate(bucket).rule.keep_changes.is_none());
            chores.extend(leftovers.map(|bucket| Chore {
                range: Entries::of(&bucket).all(),
                bucket,
                task: Task::Clear,
            }));
        }
        chores
    }
}

/// After an error, the further buckets are left until the next start.
fn buckets_with_entries(engine: &dyn Engine) -> impl Iterator<Item = String> {
    let first_from = move |from: &[u8]| {
        let rows = engine.scan(Keyspace::Names, from, Some(BUCKETS[1]), 1).ok()?;
        Entries::bucket_of(&rows.first()?.0).map(str::to_owned)
    };
    std::iter::successors(first_from(BUCKETS[0]), move |bucket| first_from(&Entries::of(bucket).all()[1]))
}

pub(super) fn latest_stamp(engine: &dyn Engine, row: &[u8]) -> Result<Option<u64>, StoreError> {
    Ok(engine.get(Keyspace::Names, row)?.and_then(|value| entries::read_stamp(&value)))
}

fn replacements(engine: &dyn Engine, entries: &Entries, kind: Kind, rows: &Rows) -> Result<Batch, StoreError> {
    let (mut batch, mut met) = (Batch::new(), HashMap::new());
    for (stamp, name) in rows.iter().filter_map(|(entry, _)| entries.parts(entry)) {
        let latest = entries.latest(kind, name);
        let earlier = met.insert(name, stamp).map_or_else(|| latest_stamp(engine, &latest), |it| Ok(Some(it)))?;
        let replaced = earlier.filter(|earlier| *earlier < stamp);
        batch.extend(replaced.map(|earlier| entries::write(entries.entry(kind, earlier, name), None)));
        batch.push(entries::write(latest, Some(entries::stamp_value(stamp))));
    }
    Ok(batch)
}

fn removals(engine: &dyn Engine, entries: &Entries, kind: Kind, rows: &Rows) -> Result<Batch, StoreError> {
    let mut batch = Batch::new();
    for (entry, _) in rows {
        batch.push(entries::write(entry.clone(), None));
        if let (Kind::Write | Kind::Expiry, Some((stamp, name))) = (kind, entries.parts(entry)) {
            let latest = entries.latest(kind, name);
            batch.extend((latest_stamp(engine, &latest)? <= Some(stamp)).then(|| entries::write(latest, None)));
        }
    }
    Ok(batch)
}

//! The two background jobs of the change feed. `NoteExpiries` adds an entry when a value expires, since no write does
//! that. `Tidy` removes the entries that are no longer needed.
//!
//! The feed has an *entry* for each change, sorted by its *stamp*, the time at which this disk stored it. A write only
//! appends its entry, so that it need not read the disk. `Tidy` later removes the key's previous entry, which it finds
//! through the key's *latest row*:
//!
//! ```text
//!          entries            latest rows    tidied up to
//! before   10:a  20:b  30:a   a=10  b=20     20
//! after          20:b  30:a   a=30  b=20     30
//! ```
//!
//! It also removes the entries that are older than the bucket's `keep_changes`, and all rows of a feed that was turned
//! off.
//!
//! Each kind of entry has its own range of rows:
//!
//! | `EntryKind` | what it records | has latest rows |
//! |---|---|---|
//! | `Write` | A key was written. | yes |
//! | `Expiry` | A key's value has expired. | yes |
//! | `Copy` | A key was copied from another replica. | no |
//! | `Mark` | A partition has such copies. | no |
//!
//! Each bucket's feed has a `Record`, which says how far it is tidied, and after which stamp (`since`) its entries are
//! complete. The *ledger* holds these records and assigns the stamps. The feed's rows share `Keyspace::Names` with
//! those for listings.
//!
//! The store runs a `Job` in *passes*, each over one range of rows. `take_due` chooses the next range, if any. `page`
//! is then called until `cursor.read` returns no more rows, and `postpone` is called if a page fails. The cursor
//! remembers where a page has ended, so `cursor.read` uses its `from` only for the first page.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::entries::{self, BUCKETS_END, BUCKETS_START, BucketEntries, EntryKind};
use super::horizon_us;
use super::ledger::Record;
use crate::Key;
use crate::engine::{Batch, Durability, Engine, Keyspace, Rows};
use crate::store::buckets::BucketState;
use crate::store::directory::disk_space::AllowedWrites;
use crate::store::rows::index::{expiry_row, row_expiring, time_of_expiry};
use crate::store::rows::pass::{Cursor, Job};
use crate::store::rows::prefetch::prefetch;
use crate::store::{RowPart, Store, StoreCore, StoreError};

/// The time between two rounds of [`Tidy`] through the buckets.
const PAUSE_SECONDS: u64 = 10;
/// How old an entry must be, in µs, before `Tidy` removes the earlier entries of its key. By then all entries with
/// lower stamps have left the engine's write queue, so the pass cannot overlook one.
pub(super) const SETTLED_US: u64 = 5_000_000;

/// Follows the store's index of expiry times, once a second, and adds an entry for each value that has expired.
///
/// `ledger.expiries_noted_us` is the time up to which it has done so, and is only in memory. After a restart the job
/// begins with all expired values that are still stored, so their expiries can get a second entry.
#[derive(Default)]
pub(in crate::store) struct NoteExpiries {
    next_pass_second: u64,
}

impl Job for NoteExpiries {
    /// Expiry times, in µs since 1970.
    type Subject = Range<u64>;

    fn take_due(&mut self, store: &StoreCore) -> Option<Range<u64>> {
        let second = store.clock.seconds();
        if second < self.next_pass_second {
            return None;
        }
        self.next_pass_second = second + 1;

        let now_us = store.clock.now_us();
        if !store.buckets.keeps_any_changes() {
            return None;
        }

        // The pass covers the expiries from the end of the last pass until now. If the clock has been set back,
        // `fetch_min` moves that position back with it, so that the values that expire in the repeated time are not
        // skipped.
        let noted_us = store.buckets.ledger.expiries_noted_us.fetch_min(now_us, Ordering::SeqCst);
        Some(noted_us.min(now_us)..now_us)
    }

    fn page(&mut self, store: &Arc<StoreCore>, times: &Range<u64>, cursor: &mut Cursor) -> Result<(), StoreError> {
        // Fails only if the disk is too full even for deletes.
        store.check_space(AllowedWrites::Deletes)?;
        let ledger = &store.buckets.ledger;

        // A row key of the expiry index is a time followed by a key, so an empty key gives the first row of a time.
        let from = expiry_row(times.start, &[]);
        let to = expiry_row(times.end, &[]);
        let expiries = cursor.read(store, Keyspace::Meta, &from, Some(&to))?;
        if expiries.is_empty() {
            // An empty page ends the pass.
            ledger.expiries_noted_us.store(times.end, Ordering::SeqCst);
        }

        let due = Vec::from_iter(expiries.iter().filter_map(|(row, size)| expiry_to_note(store, row, size)));
        // Load the rows into the cache together, so that the reads below need not wait for the disk one by one.
        prefetch(&*store.engine, due.iter().map(|(key, _)| key.row()), RowPart::Whole);

        let mut expired = Vec::new();
        for (key, expired_us) in due {
            if let Some(object) = Store::decode(&store.read_uncached(&key)) {
                expired.push((key, expired_us, object));
            }
        }

        // No entry may appear behind a reader of the feed (S11):
        //
        // 1. This batch takes the stamp 30, and is not written yet.
        // 2. A reader is served up to the stamp 40, and would never come back for 30.
        //
        // To prevent that, a reader first waits for the writes in flight. So this batch counts as in flight before it
        // takes its stamps. The closure is a condition for entering, and this batch has none.
        let _in_flight = store.writes.in_flight.enter(|| true);
        let mut batch = Batch::new();
        for (key, expired_us, object) in expired {
            let stamp = ledger.next_stamp(store.clock.now_us());
            let entries = BucketEntries::of(key.bucket());
            batch.push(entries.put_change(EntryKind::Expiry, stamp, key.key(), object, Some(expired_us)));
        }

        if batch.is_empty() {
            return Ok(());
        }
        // `cursor.generation` makes the engine refuse the batch if any write has failed since the pass began, because
        // what the pass has read may then be lost.
        store.write_entries(batch, cursor.generation, Durability::Interval)
    }

    fn postpone(&mut self, _: &StoreCore, _: Range<u64>, error: &StoreError) {
        tracing::debug!(%error, "expiries are noted later");
    }
}

/// The key and the time in a row of the expiry index, if that expiry needs an entry in the feed.
fn expiry_to_note(store: &StoreCore, row: &Bytes, size: &[u8]) -> Option<(Key, u64)> {
    // `size` is the value of the index row, and is normally empty. Rarely, it marks an expired document that was
    // already removed from listings. That happens only after the expiry has got its entry, so nothing is left to do.
    if !size.is_empty() {
        return None;
    }

    let key = Key::from_row(row_expiring(row)).ok()?;
    let expired_us = time_of_expiry(row)?;

    // A bucket's *rule* is its present properties.
    let rule = store.buckets.gate(key.bucket()).rule;
    // The bucket has no feed, or the value expired before the feed was turned on.
    if rule.keep_changes.is_none() || expired_us <= rule.feed_start.began_us {
        return None;
    }
    Some((key, expired_us))
}

impl BucketState {
    /// The time from which expiries may still lack their entries, in µs since 1970. The expiry index must keep its rows
    /// from this time on.
    pub(in crate::store) fn unnoted_expiries_us(&self) -> u64 {
        if self.keeps_any_changes() { self.ledger.expiries_noted_us.load(Ordering::SeqCst) } else { u64::MAX }
    }
}

/// Removes the entries that are no longer needed. Every `PAUSE_SECONDS`, it plans a *round*: a list of chores for all
/// buckets. It then runs one pass for each chore.
#[derive(Default)]
pub(in crate::store) struct Tidy {
    next_round_second: u64,
    /// What is left of the current round. The next chore is the last element.
    due: Vec<Chore>,
}

/// One pass over a range of a bucket's entries.
pub(in crate::store) struct Chore {
    bucket: String,
    action: TidyAction,
    /// The start and the exclusive end of the rows.
    range: [Bytes; 2],
}

#[derive(Clone, Copy)]
enum TidyAction {
    /// For each new entry, remove the previous entry of its key.
    Replace(EntryKind),
    /// Remove the entries that are older than the bucket's `keep_changes`.
    Prune(EntryKind),
    /// Remove all rows, because the bucket's feed was turned off.
    Clear,
}

impl Job for Tidy {
    type Subject = Chore;
    const PAGE_ROWS: usize = 1_024;

    fn take_due(&mut self, store: &StoreCore) -> Option<Chore> {
        let second = store.clock.seconds();
        if self.due.is_empty() && second >= self.next_round_second {
            self.due = plan_round(store);
            self.next_round_second = second + PAUSE_SECONDS;
        }
        self.due.pop()
    }

    fn page(&mut self, store: &Arc<StoreCore>, chore: &Chore, cursor: &mut Cursor) -> Result<(), StoreError> {
        store.check_space(AllowedWrites::Deletes)?;
        let Chore { bucket, action, range: [from, to] } = chore;
        let entries = BucketEntries::of(bucket);
        let ledger = &store.buckets.ledger;

        // The bucket's *rule* is its present properties, and `began_us` is when its feed was last turned on.
        //
        // `record` stays `None` if the feed is off. The method of that name has a side effect: it creates the record of
        // a new feed, whose entries count as complete only from that moment. So this happens soon, even if no reader
        // asks this disk.
        let rule = store.buckets.gate(bucket).rule;
        let mut record: Option<Record> = None;
        if rule.keep_changes.is_some() {
            record = Some(ledger.state.lock().record(store, bucket, rule.feed_start.began_us)?);
        }

        // `Replace` is planned from stamp 0, but skips the entries that earlier rounds have tidied. `min` keeps the
        // start from passing the end of the range.
        let from = match (*action, record) {
            (TidyAction::Replace(kind), Some(record)) => {
                entries.entry_row(kind, record.tidied_upto(kind) + 1, &[]).min(to.clone())
            }
            _ => from.clone(),
        };
        let rows = cursor.read(store, Keyspace::Names, &from, Some(to))?;
        let Some((last_row, _)) = rows.last() else { return Ok(()) };
        let last_stamp = entries.stamp_and_name(last_row).map_or(0, |(stamp, _)| stamp);

        let mut batch = match *action {
            TidyAction::Replace(kind) => replace_earlier_entries(&*store.engine, &entries, kind, &rows)?,
            TidyAction::Prune(kind) => prune_entries(&*store.engine, &entries, kind, &rows)?,
            TidyAction::Clear => rows.iter().map(|(row, _)| entries::delete(row.clone())).collect(),
        };

        // The record changes in the same batch as the entries. The rule is read again under the lock, because the feed
        // may have been turned on or off while this page was read. Each time that it is turned on, it gets a new
        // `began_us` and needs a new record, which the old one must not overwrite.
        let mut state = ledger.state.lock();
        let current_rule = store.buckets.gate(bucket).rule;
        let is_same_period = current_rule.feed_start.began_us == rule.feed_start.began_us;
        match (*action, record) {
            (TidyAction::Clear, _) if current_rule.keep_changes.is_none() => state.forget_record(bucket),
            (TidyAction::Replace(kind), Some(mut record)) if is_same_period => {
                record.set_tidied_upto(kind, last_stamp);
                batch.push(state.set_record(bucket, record));
            }
            (TidyAction::Prune(_), Some(mut record)) if is_same_period => {
                // A reader that resumes before the removed entries must learn that they are gone.
                record.since = record.since.max(last_stamp);
                batch.push(state.set_record(bucket, record));
            }
            // The feed was turned on or off since the round began, so the batch is dropped.
            _ => return Ok(()),
        }
        store.write_entries(batch, cursor.generation, Durability::Interval)
    }

    fn postpone(&mut self, store: &StoreCore, chore: Chore, error: &StoreError) {
        tracing::debug!(%error, bucket = chore.bucket, "kept changes are tidied later");

        // Every round plans `Replace` and `Prune` again, but it plans `Clear` only while `may_have_leftovers` is set.
        store.buckets.ledger.state.lock().may_have_leftovers |= matches!(chore.action, TidyAction::Clear);
    }
}

/// The chores of one round of [`Tidy`], in the reverse order of their execution.
fn plan_round(store: &StoreCore) -> Vec<Chore> {
    let rules = store.buckets.rules();
    let mut chores = Vec::new();

    for (bucket, rule) in &rules.by_bucket {
        let Some(keep) = rule.keep_changes else { continue };
        let entries = BucketEntries::of(bucket);
        // `horizon_us` subtracts `keep` and a margin from a time. That time is not this node's clock, which could be
        // fast and would then remove entries early. It is `dropped_until_us`, a minute before the time that the members
        // agree on.
        let too_old_upto = horizon_us(keep, store.dropped_until_us());
        let settled_upto = store.clock.now_us().saturating_sub(SETTLED_US);

        for kind in [EntryKind::Mark, EntryKind::Copy, EntryKind::Expiry, EntryKind::Write] {
            let range = entries.between(kind, 0, too_old_upto);
            chores.push(Chore { bucket: bucket.clone(), action: TidyAction::Prune(kind), range });
        }
        for kind in [EntryKind::Expiry, EntryKind::Write] {
            let range = entries.between(kind, 0, settled_upto);
            chores.push(Chore { bucket: bucket.clone(), action: TidyAction::Replace(kind), range });
        }
    }
    chores.sort_by(|one, other| one.bucket.cmp(&other.bucket));

    // The rest plans `Clear`, which is rare. It must wait until this node has the bucket properties that the voters
    // have decided, because until then a bucket that seems to have no feed may still have one.
    if !rules.are_decided {
        return chores;
    }

    // The flag is set when the store opens, and whenever a feed is turned off.
    let may_have_leftovers = std::mem::take(&mut store.buckets.ledger.state.lock().may_have_leftovers);
    if may_have_leftovers {
        for bucket in buckets_with_entries(&*store.engine) {
            if store.buckets.gate(&bucket).rule.keep_changes.is_none() {
                let range = BucketEntries::of(&bucket).all();
                chores.push(Chore { bucket, action: TidyAction::Clear, range });
            }
        }
    }
    chores
}

/// The buckets that have any of the feed's rows on this disk. A read error ends the iteration, and the remaining
/// buckets are left until the next start.
fn buckets_with_entries(engine: &dyn Engine) -> impl Iterator<Item = String> {
    std::iter::successors(first_bucket_from(engine, BUCKETS_START), move |bucket| {
        let [_, end] = BucketEntries::of(bucket).all();
        first_bucket_from(engine, &end)
    })
}

fn first_bucket_from(engine: &dyn Engine, from: &[u8]) -> Option<String> {
    let rows = engine.scan(Keyspace::Names, from, Some(BUCKETS_END), 1).ok()?;
    let (row, _) = rows.first()?;
    BucketEntries::bucket_of(row).map(str::to_owned)
}

/// Reads a row whose value is a stamp.
pub(super) fn stored_stamp(engine: &dyn Engine, row: &[u8]) -> Result<Option<u64>, StoreError> {
    Ok(engine.get(Keyspace::Names, row)?.and_then(|value| entries::read_stamp(&value)))
}

/// The writes that record each of these entries as the latest of its key, and remove the key's previous entry.
fn replace_earlier_entries(
    engine: &dyn Engine,
    entries: &BucketEntries,
    kind: EntryKind,
    rows: &Rows,
) -> Result<Batch, StoreError> {
    let mut batch = Batch::new();
    // The engine does not have this batch yet, so it cannot tell of a previous entry in the same page.
    let mut latest_in_page = HashMap::new();

    // `name` is the key, without its bucket.
    for (stamp, name) in rows.iter().filter_map(|(entry, _)| entries.stamp_and_name(entry)) {
        let latest_row = entries.latest_row(kind, name);
        let previous = match latest_in_page.insert(name, stamp) {
            Some(previous) => Some(previous),
            None => stored_stamp(engine, &latest_row)?,
        };

        if let Some(previous) = previous
            && previous < stamp
        {
            batch.push(entries::delete(entries.entry_row(kind, previous, name)));
        }
        batch.push(entries::put_stamp(latest_row, stamp));
    }
    Ok(batch)
}

/// The writes that remove these entries. The row with a key's latest stamp goes too, unless it names a later entry.
fn prune_entries(
    engine: &dyn Engine,
    entries: &BucketEntries,
    kind: EntryKind,
    rows: &Rows,
) -> Result<Batch, StoreError> {
    let has_latest_rows = matches!(kind, EntryKind::Write | EntryKind::Expiry);
    let mut batch = Batch::new();

    for (entry, _) in rows {
        batch.push(entries::delete(entry.clone()));

        if has_latest_rows && let Some((stamp, name)) = entries.stamp_and_name(entry) {
            let latest_row = entries.latest_row(kind, name);
            if stored_stamp(engine, &latest_row)?.is_none_or(|latest| latest <= stamp) {
                batch.push(entries::delete(latest_row));
            }
        }
    }
    Ok(batch)
}

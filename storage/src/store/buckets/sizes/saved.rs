//! Saves the sizes in [`Keyspace::Meta`], so that a quota holds from the start of a node on. The count of a large disk takes hours.

use std::collections::BTreeMap;
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use rondo_ring::PartitionId;

use super::{Footprint, SizeTable, Sizes, Tallies, Tally};
use crate::engine::{Batch, Durability, Engine, Keyspace, Write};

/// The beginning of the rows. The name of the bucket follows. The value is a [`Saved`] (postcard).
const PREFIX: &str = "size/";
/// The first row after those.
const END: &[u8] = b"size0";
/// A change is saved after this time.
const SAVE_AFTER_SECONDS: u64 = 5;
/// The number of buckets that are saved in a second, and read at once.
const BUCKETS_MAX: usize = 1_024;

/// The bytes by partition.
type Saved = (Footprint, Vec<(u16, u64)>);

impl SizeTable {
    /// Begins with the saved sizes. Those that cannot be read are left to the count.
    pub(in crate::store) fn load(engine: &dyn Engine, now_us: u64) -> Self {
        let (mut tallies, mut from) = (Tallies::new(), PREFIX.as_bytes().to_vec());
        while let Ok(rows) = engine.scan(Keyspace::Meta, &from, Some(END), BUCKETS_MAX) {
            let Some((last, _)) = rows.last() else { break };
            from = [last, &[0][..]].concat();
            tallies.extend(rows.iter().filter_map(|(row, value)| {
                let name = str::from_utf8(row).ok()?.strip_prefix(PREFIX)?;
                let (footprint, bytes): Saved = postcard::from_bytes(value).ok()?;
                let bytes = BTreeMap::from_iter(bytes.into_iter().map(|(at, bytes)| (PartitionId(at), bytes)));
                Some((name.to_owned(), (footprint, Arc::new(Mutex::new(Tally { bytes, ..Tally::default() })))))
            }));
        }
        Self {
            has_tallies: (!tallies.is_empty()).into(),
            tallies: ArcSwap::from_pointee(tallies),
            stamp: now_us.into(),
            followed: now_us.into(),
            dropped: Mutex::default(),
            counter: Default::default(),
        }
    }
}

fn row(bucket: &str, saved: Option<&Saved>) -> Write {
    let encode = |saved| postcard::to_vec(saved).expect("invariant: writing to a vector cannot fail").into();
    Write { keyspace: Keyspace::Meta, key: format!("{PREFIX}{bucket}").into(), value: saved.map(encode) }
}

impl Sizes<'_> {
    /// Saves the sizes that have waited longest. Runs once a second.
    pub(in crate::store) fn save_due(&self) {
        if let Some(until) = self.core.clock.seconds().checked_sub(SAVE_AFTER_SECONDS) {
            self.save(until, BUCKETS_MAX);
        }
    }

    pub(in crate::store) fn save_all(&self) {
        self.save(u64::MAX, usize::MAX);
    }

    /// Saves up to `count_max` buckets that had changed by the second `until`.
    fn save(&self, until: u64, count_max: usize) {
        let (tallies, dropped) = (self.table.tallies.load(), std::mem::take(&mut *self.table.dropped.lock()));
        let unsaved = tallies.iter().filter_map(|(name, entry)| Some((entry.1.lock().unsaved_since?, name, entry)));
        let mut due = Vec::from_iter(unsaved.filter(|(since, ..)| *since <= until));
        due.sort_by_key(|(since, ..)| *since);
        due.truncate(count_max);
        let mut batch = Batch::from_iter(dropped.iter().map(|name| row(name, None)));
        for (_, name, (footprint, tally)) in &due {
            let mut tally = tally.lock();
            tally.unsaved_since = None;
            let saved: Saved = (*footprint, tally.bytes.iter().map(|(at, bytes)| (at.0, *bytes)).collect());
            batch.push(row(name, Some(&saved)));
        }
        if !batch.is_empty()
            && self.core.write_entries(batch, self.core.engine.generation(), Durability::Interval).is_err()
        {
            due.iter().for_each(|(since, _, (_, tally))| tally.lock().unsaved_since = Some(*since));
        }
    }
}

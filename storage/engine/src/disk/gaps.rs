//! Lets scans jump over *gaps*: ranges of [`Keyspace::Names`](crate::Keyspace::Names) in which every row is removed.
//!
//! `Names` is the engine's map of key names and index entries, which listings scan. A removed row stays in its table
//! until a merge drops it. If a bucket is used as a queue, each listing would therefore step over all finished jobs.
//! So a scan reports the long runs of removed rows that it has met ([`GapFinder`]), and later scans jump over them.
//! When a key within a gap is set, the engine's writer thread splits the gap. Gaps are kept only in memory.
//!
//! A scan reads from a snapshot, so its runs may be out of date when it reports them:
//!
//! 1. A scan takes its snapshot, in which the keys `a` to `z` are removed.
//! 2. A client sets `m`. There is no gap yet that the writer could split.
//! 3. The scan reports the gap from `a` to `z`, and later scans would miss `m`.
//!
//! The writer therefore remembers the keys that are set while scans run, and each scan splits its new gaps at them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use super::row::key_after;

/// The maximum number of gaps. Beyond it, the gap that has been unused for longest is forgotten.
const GAPS_MAX: usize = 1_024;
/// A run of fewer removed rows is not worth a jump.
const RUN_ROWS_MIN: usize = 64;
/// The number of recently set keys that are remembered. If more are set during a scan, its runs are not used.
const RECENT_MAX: usize = 16 << 10;

/// A gap: no key with `from <= key < to` has a value.
pub(super) struct EmptyRange {
    pub(super) from: Vec<u8>,
    pub(super) to: Vec<u8>,
    /// The number of the last scan that has used the gap.
    last_used: AtomicU64,
}

/// All known gaps. The writer holds the lock on this from before it inserts a batch until readers can see the batch.
#[derive(Default)]
pub(super) struct EmptyRanges {
    /// In key order, and without overlaps. A scan keeps the list with which it began, so a change may copy the list.
    known: Arc<Vec<Arc<EmptyRange>>>,
    /// The last keys that were set while scans ran, newest first.
    recent: VecDeque<Bytes>,
    /// The number of keys that were ever added to `recent`.
    recent_total: u64,
    scans_running: usize,
    scans_total: u64,
}

impl EmptyRanges {
    /// Notes that a key is set.
    pub(super) fn fill(&mut self, key: &Bytes) {
        self.split(key);

        if self.scans_running > 0 {
            self.recent.truncate(RECENT_MAX - 1);
            self.recent.push_front(key.clone());
            self.recent_total += 1;
        }
    }

    /// If the key is in a gap, replaces the gap by its parts before and after the key.
    fn split(&mut self, key: &[u8]) {
        let Some(index) = position(&self.known, key) else { return };
        let gap = Arc::make_mut(&mut self.known).remove(index);

        self.add(&gap.from, key, gap.last_used.load(Ordering::Relaxed));
        self.add(&key_after(key), &gap.to, gap.last_used.load(Ordering::Relaxed));
    }

    /// Adds a gap, joined with the gaps that it overlaps or touches.
    fn add(&mut self, from: &[u8], to: &[u8], last_used: u64) {
        if from >= to {
            return;
        }

        let known = Arc::make_mut(&mut self.known);
        let touched_start = known.partition_point(|gap| *gap.to < *from);
        let touched_end = known.partition_point(|gap| *gap.from <= *to);

        let mut joined_from = from;
        let mut joined_to = to;
        for gap in &known[touched_start..touched_end] {
            joined_from = joined_from.min(&gap.from[..]);
            joined_to = joined_to.max(&gap.to[..]);
        }

        let joined = EmptyRange { from: joined_from.into(), to: joined_to.into(), last_used: last_used.into() };
        known.splice(touched_start..touched_end, [Arc::new(joined)]);

        if known.len() > GAPS_MAX {
            forget_least_recently_used(known);
        }
    }
}

fn forget_least_recently_used(gaps: &mut Vec<Arc<EmptyRange>>) {
    let oldest = (0..gaps.len()).min_by_key(|&index| gaps[index].last_used.load(Ordering::Relaxed));
    if let Some(index) = oldest {
        gaps.remove(index);
    }
}

/// Removed rows that follow each other, from the lowest key to the highest.
struct RemovedRun {
    first: Bytes,
    last: Bytes,
    rows: usize,
}

/// Accompanies one scan. It tells the scan which gaps it can jump over, and collects the runs of removed rows that the
/// scan meets. These become gaps when the finder is dropped.
pub(super) struct GapFinder<'a> {
    gaps: &'a Mutex<EmptyRanges>,
    /// The gaps at the time of the scan's snapshot.
    known: Arc<Vec<Arc<EmptyRange>>>,
    scan_number: u64,
    /// [`EmptyRanges::recent_total`] at the time of the snapshot.
    recent_total_at_start: u64,
    current_run: Option<RemovedRun>,
    long_runs: Vec<RemovedRun>,
}

impl<'a> GapFinder<'a> {
    /// Begins a scan. `take_snapshot` is called under the lock, so no batch is published between the snapshot and the
    /// copy of the gaps.
    pub(super) fn begin<S>(gaps: &'a Mutex<EmptyRanges>, take_snapshot: impl FnOnce() -> S) -> (Self, S) {
        let mut locked = gaps.lock();
        locked.scans_running += 1;
        locked.scans_total += 1;

        let finder = Self {
            gaps,
            known: Arc::clone(&locked.known),
            scan_number: locked.scans_total,
            recent_total_at_start: locked.recent_total,
            current_run: None,
            long_runs: Vec::new(),
        };
        let snapshot = take_snapshot();

        drop(locked);
        (finder, snapshot)
    }

    /// Notes the next row of the scan. If the row is in a known gap, returns the gap, so that the scan can jump over
    /// it.
    pub(super) fn meet(&mut self, key: &Bytes, is_removed: bool) -> Option<Arc<EmptyRange>> {
        if !is_removed {
            self.end_run();
            return None;
        }

        // A scan may go in either direction, so the run can grow at either end.
        let run = self.current_run.get_or_insert_with(|| RemovedRun { first: key.clone(), last: key.clone(), rows: 0 });
        if *key < run.first {
            run.first.clone_from(key);
        } else {
            run.last.clone_from(key);
        }
        run.rows += 1;

        let index = position(&self.known, key)?;
        let gap = &self.known[index];
        gap.last_used.store(self.scan_number, Ordering::Relaxed);

        // The scan does not meet the rows that it jumps over, but a run that includes a gap counts as long.
        run.rows += RUN_ROWS_MIN;
        Some(Arc::clone(gap))
    }

    /// Ends the current run, and keeps it if it is worth a gap.
    fn end_run(&mut self) {
        let Some(run) = self.current_run.take() else { return };

        let is_long = run.rows >= RUN_ROWS_MIN && run.first != run.last;
        if is_long && self.long_runs.len() < GAPS_MAX {
            self.long_runs.push(run);
        }
    }
}

impl Drop for GapFinder<'_> {
    fn drop(&mut self) {
        self.end_run();

        let mut gaps = self.gaps.lock();
        // The keys are taken out so that they can be read while `gaps` is changed.
        let recent = std::mem::take(&mut gaps.recent);
        let set_during_scan = (gaps.recent_total - self.recent_total_at_start) as usize;

        // If `recent` has overflowed, a key that it has dropped could lie in any of the runs, so none is safe to use.
        let are_all_remembered = set_during_scan <= recent.len();
        if !self.long_runs.is_empty() && are_all_remembered {
            for run in &self.long_runs {
                gaps.add(&run.first, &key_after(&run.last), self.scan_number);
            }
            for key in recent.iter().take(set_during_scan) {
                gaps.split(key);
            }
        }

        // The recent keys are needed only while other scans run.
        gaps.scans_running -= 1;
        if gaps.scans_running > 0 {
            gaps.recent = recent;
        }
    }
}

/// Returns the index of the gap that contains the key.
fn position(gaps: &[Arc<EmptyRange>], key: &[u8]) -> Option<usize> {
    let index = gaps.partition_point(|gap| *gap.to <= *key);
    let gap = gaps.get(index)?;
    if *gap.from <= *key { Some(index) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_that_is_set_during_a_scan_is_in_no_gap() {
        for (further_rows, in_gaps) in [(0, [true, false, true]), (RECENT_MAX, [false; 3])] {
            let gaps = Mutex::default();
            let (mut finder, ()) = GapFinder::begin(&gaps, || ());
            gaps.lock().fill(&vec![50].into());
            (0..further_rows).for_each(|_| gaps.lock().fill(&vec![200].into()));
            assert!((0..100).all(|key| finder.meet(&vec![key].into(), true).is_none()));
            drop(finder);
            assert_eq!([49, 50, 51].map(|key| position(&gaps.lock().known, &[key]).is_some()), in_gaps);
        }
    }
}

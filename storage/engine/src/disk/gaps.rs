//! Ranges of [`Keyspace::Names`](crate::Keyspace::Names) in which every row is removed.
//!
//! Removed rows stay until their tables are merged, and each listing of a queue would step over all finished jobs. So a scan
//! reports the long runs that it has met, and later scans jump over them. A new row splits its gap. Gaps are only in memory.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

/// The number of gaps. Beyond it, the one that has been unused for longest is forgotten.
const GAPS_MAX: usize = 1_024;
/// A shorter run is not worth a jump.
const ROWS_MIN: usize = 64;
/// If more rows are set during a scan, its runs are not used.
const RECENT_MAX: usize = 16 << 10;

/// No row has a key with `from <= key < to`.
pub(super) struct Gap {
    pub(super) from: Vec<u8>,
    pub(super) to: Vec<u8>,
    /// The number of the last scan that has used it.
    used: AtomicU64,
}

/// The writer holds the lock on this from before it inserts a batch until it has published it.
#[derive(Default)]
pub(super) struct Gaps {
    /// In order, and without overlaps.
    known: Arc<Vec<Arc<Gap>>>,
    /// The last keys that were set while scans ran, and the number of all such keys.
    recent: VecDeque<Bytes>,
    recent_total: u64,
    scans_running: usize,
    scans_total: u64,
}

impl Gaps {
    /// Notes that a row is set.
    pub(super) fn fill(&mut self, key: &Bytes) {
        self.split(key);
        if self.scans_running > 0 {
            self.recent.truncate(RECENT_MAX - 1);
            self.recent.push_front(key.clone());
            self.recent_total += 1;
        }
    }

    fn split(&mut self, key: &[u8]) {
        let Some(at) = position(&self.known, key) else { return };
        let Gap { from, to, used } = &*Arc::make_mut(&mut self.known).remove(at);
        self.add(from, key, used.load(Ordering::Relaxed));
        self.add(&after(key), to, used.load(Ordering::Relaxed));
    }

    /// Adds a gap, joined with those that it overlaps.
    fn add(&mut self, from: &[u8], to: &[u8], used: u64) {
        if from >= to {
            return;
        }
        let known = Arc::make_mut(&mut self.known);
        let met = known.partition_point(|gap| *gap.to < *from)..known.partition_point(|gap| *gap.from <= *to);
        let (from, to) = known[met.clone()]
            .iter()
            .fold((from, to), |(from, to), gap| (from.min(&gap.from[..]), to.max(&gap.to[..])));
        let gap = Gap { from: from.into(), to: to.into(), used: used.into() };
        known.splice(met, [Arc::new(gap)]);
        if known.len() > GAPS_MAX
            && let Some(oldest) = (0..known.len()).min_by_key(|&at| known[at].used.load(Ordering::Relaxed))
        {
            known.remove(oldest);
        }
    }
}

/// Removed rows that follow each other, from the lowest key to the highest.
struct Run {
    first: Bytes,
    last: Bytes,
    rows: usize,
}

/// The gaps at the snapshot of one scan, and the runs that it meets. They become gaps when this is dropped.
pub(super) struct GapFinder<'a> {
    gaps: &'a Mutex<Gaps>,
    known: Arc<Vec<Arc<Gap>>>,
    number: u64,
    recent_before: u64,
    run: Option<Run>,
    found: Vec<Run>,
}

impl<'a> GapFinder<'a> {
    /// Begins a scan. No batch is published between this and its `snapshot`.
    pub(super) fn begin<S>(gaps: &'a Mutex<Gaps>, snapshot: impl FnOnce() -> S) -> (Self, S) {
        let mut now = gaps.lock();
        now.scans_running += 1;
        now.scans_total += 1;
        let (known, number, recent_before) = (now.known.clone(), now.scans_total, now.recent_total);
        (Self { gaps, known, number, recent_before, run: None, found: Vec::new() }, snapshot())
    }

    /// Takes the next row of the scan. Returns the gap that it is in.
    pub(super) fn meet(&mut self, key: &Bytes, is_removed: bool) -> Option<Arc<Gap>> {
        if !is_removed {
            self.end_run();
            return None;
        }
        let run = self.run.get_or_insert_with(|| Run { first: key.clone(), last: key.clone(), rows: 0 });
        let end = if *key < run.first { &mut run.first } else { &mut run.last };
        end.clone_from(key);
        run.rows += 1;
        let gap = &self.known[position(&self.known, key)?];
        gap.used.store(self.number, Ordering::Relaxed);
        run.rows += ROWS_MIN;
        Some(gap.clone())
    }

    fn end_run(&mut self) {
        let is_useful = |run: &Run| run.rows >= ROWS_MIN && run.first != run.last && self.found.len() < GAPS_MAX;
        let run = self.run.take().filter(is_useful);
        self.found.extend(run);
    }
}

impl Drop for GapFinder<'_> {
    fn drop(&mut self) {
        self.end_run();
        let mut gaps = self.gaps.lock();
        let (recent, set) = (std::mem::take(&mut gaps.recent), (gaps.recent_total - self.recent_before) as usize);
        if !self.found.is_empty() && set <= recent.len() {
            self.found.iter().for_each(|run| gaps.add(&run.first, &after(&run.last), self.number));
            recent.iter().take(set).for_each(|key| gaps.split(key));
        }
        gaps.scans_running -= 1;
        if gaps.scans_running > 0 {
            gaps.recent = recent;
        }
    }
}

fn position(gaps: &[Arc<Gap>], key: &[u8]) -> Option<usize> {
    let at = gaps.partition_point(|gap| *gap.to <= *key);
    gaps.get(at).is_some_and(|gap| *gap.from <= *key).then_some(at)
}

fn after(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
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

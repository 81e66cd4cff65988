//! Counts the acknowledged records of a load, and shows its progress.

use parking_lot::Mutex;

use super::lines::Totals;
use crate::terminal::progress;

/// The progress of one load, which its workers share.
pub(super) struct Progress(Mutex<SoFar>);

struct SoFar {
    totals: Totals,
    shown: progress::Progress,
}

impl Progress {
    /// `expected` is `None` for a load from stdin, whose end is unknown.
    pub(super) fn new(expected: Option<Totals>) -> Self {
        let shown = progress::Progress::new(expected.map(|all| all.records), "records");
        Self(Mutex::new(SoFar { totals: Totals::default(), shown }))
    }

    /// Counts one more acknowledged record.
    pub(super) fn add(&self, value_bytes: u64) {
        let SoFar { totals, shown } = &mut *self.0.lock();
        totals.records += 1;
        totals.bytes += value_bytes;
        shown.set(totals.records, Some(totals.bytes));
    }

    /// Returns the number and size of the records acknowledged so far.
    pub(super) fn totals(&self) -> Totals {
        self.0.lock().totals
    }

    /// Removes the bar.
    pub(super) fn finish(&self) {
        self.0.lock().shown.finish();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_add_up() {
        let all = Totals { records: 2, bytes: 9 };
        for expected in [Some(all), None] {
            let progress = Progress::new(expected);
            progress.add(4);
            progress.add(5);
            assert_eq!(progress.totals(), all);
            progress.finish();
        }
    }
}

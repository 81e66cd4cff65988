//! Keeps concurrent rounds from sending the same rows over a slow link (A11).
//!
//! 1. C has missed many writes, and returns behind a slow link.
//! 2. A and B each list what C lacks. They find the same rows, and send them in the same order.
//! 3. Every row crosses the link twice, or more often if other rounds run as well.
//!
//! Of two copies of a page, the second changes nothing on the receiver. The round that moved the second copy therefore
//! *yields*: it waits, lists its rows again, and leaves out those that have arrived meanwhile. It keeps yielding for as
//! long as rows keep arriving. The other round notices nothing. So no lock is needed, and if the other round fails, the
//! yielding round takes over after one pause.
//!
//! Each round reports its pages to a [`ConcurrentTransfers`], and checks [`ConcurrentTransfers::pause`] before it moves
//! the next one. A *round* is one comparison and repair between two nodes, and a *page* is the rows in one of its
//! messages.

use std::time::Duration;

use bytes::Bytes;
use rondo_simulation::{mutant, reached};

/// A round does not yield after a page below this size. Sending it twice costs little, and its rows may merely have
/// been writes in flight.
const PAGE_BYTES_MIN: usize = 64 << 10;
/// A round does not yield after a page that took less time than this, because the link is fast enough to carry it
/// twice.
const PAGE_TIME_MIN: Duration = Duration::from_millis(250);
/// Limits the measured time of a page, because it comes from the wall clock, which can jump.
const PAGE_TIME_MAX: Duration = Duration::from_secs(300);
/// Each listing reads the rows again, so the pause doubles after every listing until it reaches this length.
const LONG_PAUSE: Duration = Duration::from_secs(8);

/// What a round knows of other transfers of its rows.
#[derive(Debug, Default)]
pub(super) struct ConcurrentTransfers {
    /// When the round last began to fetch or send a page.
    page_began_us: u64,
    page_rows: usize,
    page_bytes: usize,
    pause: Option<Duration>,
}

impl ConcurrentTransfers {
    /// How long the round has to wait before it lists its rows again. `None` if it may move the next page.
    pub(super) fn pause(&self) -> Option<Duration> {
        self.pause
    }

    pub(super) fn on_page_begun(&mut self, now_us: u64) {
        self.page_began_us = now_us;
    }

    /// Notes the rows of the page, once they are known.
    pub(super) fn on_page_rows(&mut self, rows: &[(Bytes, Bytes)]) {
        // This only counts the rows for the simulator.
        for _ in rows {
            reached("rows moved by exchanges");
        }

        self.page_rows = rows.len();
        self.page_bytes = rows.iter().map(|(_, envelope)| envelope.len()).sum();
    }

    /// Notes that the page is merged, and how many of its rows were new to the receiver.
    pub(super) fn on_page_merged(&mut self, changed: u64, now_us: u64) {
        if mutant("never yields to another round") {
            return;
        }

        let took = Duration::from_micros(now_us.saturating_sub(self.page_began_us));
        let was_costly = self.page_bytes >= PAGE_BYTES_MIN && took >= PAGE_TIME_MIN;

        // The page is a duplicate if at most half of its rows were new. The pages of two rounds need not begin at the
        // same row, so they may overlap only in part.
        let was_duplicate = 2 * changed <= self.page_rows as u64;

        // Pause for twice as long as this page took, which is ample for the other round to move its next page.
        if was_costly && was_duplicate {
            self.pause = Some(2 * took.min(PAGE_TIME_MAX));
        }
    }

    /// Notes how many rows have arrived in another way during the pause, and how many are left.
    pub(super) fn on_listed_again(&mut self, arrived: usize, left: usize) {
        // Clients overwrite a few of the rows too, which must not hold up the repair of the others. So it takes at
        // least half a page to show that another round is still running.
        let is_other_round_active = left == 0 || 2 * arrived >= self.page_rows;
        if !is_other_round_active {
            self.pause = None;
            return;
        }

        if let Some(pause) = self.pause
            && pause < LONG_PAUSE
        {
            self.pause = Some(2 * pause);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// After a page of ten rows.
    fn after_page(row_bytes: usize, took: Duration, changed: u64) -> ConcurrentTransfers {
        let mut overlap = ConcurrentTransfers::default();
        overlap.on_page_begun(1);
        overlap.on_page_rows(&vec![(Bytes::new(), Bytes::from(vec![0; row_bytes])); 10]);
        overlap.on_page_merged(changed, 1 + took.as_micros() as u64);
        overlap
    }

    #[test]
    fn a11_only_a_costly_duplicate_makes_a_round_yield() {
        assert_eq!(after_page(10_000, SECOND, 5).pause(), Some(2 * SECOND));

        assert_eq!(after_page(10_000, SECOND, 6).pause(), None);
        assert_eq!(after_page(10_000, SECOND / 10, 0).pause(), None);
        assert_eq!(after_page(100, SECOND, 0).pause(), None);
    }

    #[test]
    fn a11_a_round_yields_only_while_rows_arrive() {
        let mut overlap = after_page(10_000, SECOND, 0);

        for (arrived, left, seconds) in [(5, 100, 4), (1, 0, 8), (50, 100, 8)] {
            overlap.on_listed_again(arrived, left);
            assert_eq!(overlap.pause(), Some(seconds * SECOND));
        }

        overlap.on_listed_again(4, 100);
        assert_eq!(overlap.pause(), None);
    }
}

//! Counts the *overdue* rows of a round: the repaired rows that are too old to be writes in flight.
//!
//! A node that lacks such rows is behind, which the cluster status reports (`backlog.rs`). The round shows each page
//! that it fetches or sends to [`OverdueRows`], and uses the counts to estimate how many keys each of the two nodes still
//! lacks. A round is one comparison and repair between two nodes, and a page is the rows in one of its messages.

use std::time::Duration;

use bytes::Bytes;
use rondo_storage::versions::Object;

use crate::backlog::{BEHIND_AFTER, Unrepaired};

/// The number of rows that are decoded to estimate the age of a page.
const SAMPLE_ROWS: usize = 4;

/// The overdue rows that a round has found so far.
#[derive(Debug, Default)]
pub(super) struct OverdueRows {
    /// The number of rows that this node lacked.
    here: u64,
    /// The number of rows that the other node lacked.
    there: u64,
    /// The greatest age among the sampled rows.
    oldest: Duration,
}

impl OverdueRows {
    pub(super) fn note_fetched(&mut self, rows: &[(Bytes, Bytes)], now_us: u64) {
        self.here += self.count(rows, now_us);
    }

    pub(super) fn note_sent(&mut self, rows: &[(Bytes, Bytes)], now_us: u64) {
        self.there += self.count(rows, now_us);
    }

    /// The number of overdue rows in a page. All of its rows count if any sampled row is overdue. Each row is a key and
    /// an envelope. This also updates `oldest`.
    fn count(&mut self, rows: &[(Bytes, Bytes)], now_us: u64) -> u64 {
        let ages = rows.iter().take(SAMPLE_ROWS).filter_map(|(_, envelope)| age_of(envelope, now_us));
        let oldest = ages.max().unwrap_or_default();
        if oldest < BEHIND_AFTER {
            return 0;
        }

        self.oldest = self.oldest.max(oldest);
        rows.len() as u64
    }

    /// Divides the remaining keys between the two nodes, in the same proportion as the overdue rows found so far.
    /// Returns `None` if no row was overdue.
    pub(super) fn divide(&self, keys_left: u64) -> Option<Unrepaired> {
        let found = self.here + self.there;
        if found == 0 {
            return None;
        }

        // Count at least one key. Even with none left in the queues, the last page is still on its way.
        let share = |part: u64| (keys_left.max(1) * part).div_ceil(found);
        Some(Unrepaired { here: share(self.here), there: share(self.there), age: self.oldest })
    }
}

/// The age of the latest write of an object.
fn age_of(envelope: &Bytes, now_us: u64) -> Option<Duration> {
    let object = Object::decode(envelope).ok()?;
    let written_us = object.siblings.iter().map(|version| version.metadata.modified_us).max()?;

    Some(Duration::from_micros(now_us.saturating_sub(written_us)))
}

//! Requests that a client sends one after the other (Ongaro, "Consensus: bridging theory and practice", 2014, section 6.3).
//!
//! - **V13** A later request of a series shows that the client has the responses to the earlier ones. Their receipts can go
//!   without shortening the row's memory of any other request, and a late attempt of them is refused.

use std::num::NonZeroU32;

use smallvec::SmallVec;

use super::{Receipt, Receipts};

/// The series of a request, and its number there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Series {
    /// A hash of the name that the client has chosen.
    pub name: u32,
    /// It is higher for each request.
    pub number: NonZeroU32,
}

impl Series {
    /// The form that is stored and travels: the number stands above the name.
    pub fn to_bits(self) -> u64 {
        u64::from(self.number.get()) << 32 | u64::from(self.name)
    }

    /// Reads that form. `None` if the number is 0.
    pub fn from_bits(bits: u64) -> Option<Self> {
        Some(Self { name: bits as u32, number: NonZeroU32::new((bits >> 32) as u32)? })
    }

    /// Whether this is a later request of the same series.
    fn follows(self, other: Self) -> bool {
        self.name == other.name && self.number > other.number
    }
}

/// The requests of a row that a later one of their series follows, so that their clients have the responses. Sorted.
pub(super) struct Answered(SmallVec<Series, 8>);

impl Answered {
    /// Whether the client has the response to this request, and no other attempt is known.
    pub(super) fn contains(&self, receipt: &Receipt) -> bool {
        !receipt.is_retried && receipt.series.is_some_and(|series| self.0.binary_search(&series).is_ok())
    }
}

impl Receipts {
    /// How many receipts of answered requests stay. A proxy may have retried one without its client's knowledge.
    pub const ANSWERED_KEPT: usize = 4;

    /// Whether the client has gone on to a later request.
    pub(crate) fn has_passed(&self, series: Series) -> bool {
        self.iter().filter_map(|receipt| receipt.series).any(|it| it.follows(series))
    }

    /// Drops the receipts that this request shows to be answered, if the row has forgotten the answered ones of their time.
    ///
    /// The other replicas drop them when they merge the row. If the coordinator kept them, its digest would differ from theirs.
    pub(super) fn drop_passed(&mut self, series: Series) {
        let is_passed = |receipt: &Receipt| !receipt.is_retried && receipt.series.is_some_and(|it| series.follows(it));
        self.kept.retain(|receipt| receipt.at_us > self.answered_us || !is_passed(receipt));
    }

    /// Forgets the receipts of answered requests, except the latest. `count_to_keep` returns their number, and is called only
    /// if there are any. Returns whether the time has risen up to which they are forgotten.
    pub(crate) fn forget_answered(&mut self, count_to_keep: impl FnOnce() -> usize) -> bool {
        let answered = self.answered();
        if answered.0.is_empty() {
            return false;
        }

        let latest_to_go = self.iter().filter(|receipt| answered.contains(receipt)).nth_back(count_to_keep());
        let until_us = latest_to_go.map_or(0, |receipt| receipt.at_us);
        let has_risen = until_us > self.answered_us;

        self.answered_us = self.answered_us.max(until_us);
        self.drop_forgotten(&answered);
        has_risen
    }

    /// The answered requests among the present receipts.
    pub(super) fn answered(&self) -> Answered {
        let mut all = Vec::with_capacity(self.kept.len());
        all.extend(self.iter().filter_map(|receipt| receipt.series));
        all.sort_unstable();

        let followed = all.windows(2).filter(|pair| pair[1].follows(pair[0]));
        Answered(followed.map(|pair| pair[0]).collect())
    }
}

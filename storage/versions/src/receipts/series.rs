//! Lets a row drop receipts early if their client numbers its requests in a *series*.
//!
//! A *receipt* is a row's record of a request that it has applied, by which it recognises a retry.
//!
//! The client sends each request of a series only once it has the response to the one before (Ongaro, "Consensus:
//! bridging theory and practice", 2014, section 6.3).
//!
//! A row keeps a limited number of receipts, so one busy client could take the room of the others:
//!
//! 1. Ann's write waits for a node that does not respond.
//! 2. Meanwhile Bob's program makes thousands of writes to the key, one after the other.
//! 3. His receipts would push out Ann's, although he has all his responses and will not retry.
//!
//! So Bob numbers his requests. A request counts as *answered* once the row has a later one of the same series, and its
//! receipt can then be dropped. That opens a second race:
//!
//! 1. Bob's request 7 waits in a frozen node, and his retry succeeds elsewhere.
//! 2. Bob goes on to request 20, and the receipt of request 7 is dropped.
//! 3. The frozen node wakes, and request 7 would undo the later ones.
//!
//! So a request without a receipt is refused if its series has moved on.
//!
//! - **V13** A later request of a series shows that the client has the responses to the earlier ones. Their receipts can go
//!   without shortening the row's memory of any other request, and a late attempt of them is refused.
//!
//! A dropped receipt must not come back in a merge with a replica that still has it. So the row stores a time,
//! `answered_us`, and every replica applies the same *drop rule*. A receipt goes if all of these hold:
//!
//! - Its request is answered.
//! - Its time (`at_us`) is no later than `answered_us`.
//! - The request was never retried. Otherwise an absent replica may hold another attempt, and only the receipt lets a
//!   merge tell that the two are one request.
//!
//! Say the row has Bob's requests 1 to 7, so 1 to 6 are answered. To keep the last four of those, `forget_answered`
//! raises `answered_us` to the time of request 2. The receipts of 1 and 2 go.
//!
//! The methods here extend `Receipts`, whose list `kept` has a row's receipts, the oldest first. `iter` goes over it.

use std::num::NonZeroU32;

use smallvec::SmallVec;

use super::{Receipt, Receipts};

/// The series of a request, and its number there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Series {
    /// A hash of the name that the client has chosen.
    pub name: u32,
    /// The number of the request. Each request of a series has a higher one than the request before.
    pub number: NonZeroU32,
}

impl Series {
    /// Packs the series for storage and messages: the number in the high 32 bits, and the name in the low ones.
    pub fn to_bits(self) -> u64 {
        u64::from(self.number.get()) << 32 | u64::from(self.name)
    }

    /// Reverses [`to_bits`](Self::to_bits). `None` if the number is 0.
    pub fn from_bits(bits: u64) -> Option<Self> {
        let number = NonZeroU32::new((bits >> 32) as u32)?;
        Some(Self { name: bits as u32, number })
    }

    /// Whether this is a later request of the same series.
    fn follows(self, other: Self) -> bool {
        self.name == other.name && self.number > other.number
    }
}

/// The requests that are followed by a later one of the same series, so that their clients have the responses. Sorted.
pub(super) struct AnsweredRequests(SmallVec<Series, 8>);

impl AnsweredRequests {
    /// Whether the receipt's request is answered and was never retried: the drop rule without its time limit.
    pub(super) fn contains(&self, receipt: &Receipt) -> bool {
        !receipt.is_retried && receipt.series.is_some_and(|series| self.0.binary_search(&series).is_ok())
    }
}

impl Receipts {
    /// How many receipts of answered requests stay. A proxy may retry such a request without its client's knowledge,
    /// and the receipt lets the row recognise it.
    pub const ANSWERED_KEPT: usize = 4;

    /// Whether the row has a receipt of a later request of this series.
    pub(crate) fn has_later_in_series(&self, series: Series) -> bool {
        self.iter().filter_map(|receipt| receipt.series).any(|stored| stored.follows(series))
    }

    /// Applies the drop rule to one series, after the receipt of the request `series` was added. Unlike
    /// `forget_answered`, it leaves `answered_us` as it is.
    ///
    /// Say Bob pauses after request 7, and other clients' series raise `answered_us` beyond it. Its receipt stays,
    /// because it is not answered. His request 8 changes that, so the other replicas drop the receipt when they merge
    /// the row. If the coordinator kept it, its digest would differ from theirs.
    pub(super) fn drop_earlier_in_series(&mut self, series: Series) {
        self.kept.retain(|receipt| {
            if receipt.at_us > self.answered_us || receipt.is_retried {
                return true;
            }

            // The receipt meets the other two conditions, so it goes if the new request makes it answered.
            let is_passed = receipt.series.is_some_and(|earlier| series.follows(earlier));
            !is_passed
        });
    }

    /// Forgets the receipts of answered requests, except the last `count_to_keep()`. That function is called only if
    /// the row has answered requests. Returns whether `answered_us` has risen.
    pub(crate) fn forget_answered(&mut self, count_to_keep: impl FnOnce() -> usize) -> bool {
        let answered = self.answered();
        if answered.0.is_empty() {
            return false;
        }

        // The newest answered receipt after skipping those to keep: that of request 2 in the example at the top.
        let latest_to_go = self.iter().filter(|receipt| answered.contains(receipt)).nth_back(count_to_keep());
        let until_us = latest_to_go.map_or(0, |receipt| receipt.at_us);
        let has_risen = until_us > self.answered_us;

        self.answered_us = self.answered_us.max(until_us);
        // This applies the drop rule to all receipts, with the new `answered_us`.
        self.drop_forgotten(&answered);
        has_risen
    }

    /// The answered requests among the present receipts.
    pub(super) fn answered(&self) -> AnsweredRequests {
        let mut all = Vec::with_capacity(self.kept.len());
        all.extend(self.iter().filter_map(|receipt| receipt.series));
        all.sort_unstable();

        // Sorting has put the requests of each series next to each other, in the order of their numbers.
        let followed = all.windows(2).filter(|pair| pair[1].follows(pair[0]));
        AnsweredRequests(followed.map(|pair| pair[0]).collect())
    }
}

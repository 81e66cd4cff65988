//! Requests that a client sends one after the other (Ongaro, "Consensus: bridging theory and practice", 2014, section 6.3).
//!
//! - **V13** A later request of a series shows that the client has the answers to the earlier ones. Their receipts can go
//!   without shortening the row's memory of any other request, and a late attempt of them is refused.

use std::num::NonZeroU32;

use super::{Receipt, Receipts};

/// The place of a request in its series.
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

impl Receipts {
    /// How many receipts of answered requests stay. A proxy may have repeated one without its client's knowledge.
    pub const ANSWERED_KEPT: usize = 4;

    /// Whether the client has gone on to a later request.
    pub(crate) fn has_passed(&self, series: Series) -> bool {
        self.iter().filter_map(|receipt| receipt.series).any(|it| it.follows(series))
    }

    /// Drops the receipts that this request shows to be answered, if the row has forgotten the answered ones of their time.
    ///
    /// The other owners drop them when they merge the row. If the coordinator kept them, its digest would differ from theirs.
    pub(super) fn drop_passed(&mut self, series: Series) {
        let is_passed = |receipt: &Receipt| !receipt.is_repeated && receipt.series.is_some_and(|it| series.follows(it));
        self.kept.retain(|receipt| receipt.at_us > self.answered_us || !is_passed(receipt));
    }

    /// Forgets the receipts of answered requests, except the latest. `kept` returns their number. Returns whether the time
    /// has risen up to which they are forgotten.
    pub(crate) fn forget_answered(&mut self, kept: impl FnOnce() -> usize) -> bool {
        let is_answered = self.answered();
        let mut answered = self.iter().rev().filter(|receipt| is_answered(receipt)).peekable();
        let last_us = answered.peek().is_some().then(|| answered.nth(kept())).flatten().map(|last| last.at_us);
        drop(answered);
        let before_us = self.answered_us;
        self.answered_us = before_us.max(last_us.unwrap_or(0));
        self.drop_forgotten(is_answered);
        self.answered_us > before_us
    }

    /// Tells for each of the present receipts whether its client has the answer, and no other attempt is known.
    pub(super) fn answered(&self) -> impl Fn(&Receipt) -> bool + use<> {
        let mut all = Vec::with_capacity(self.kept.len());
        all.extend(self.iter().filter_map(|receipt| receipt.series));
        all.sort_unstable();
        // Most rows have only one request of each series, and then no receipt needs a search.
        let has_later = all.windows(2).any(|pair| pair[1].follows(pair[0]));
        let is_passed = move |series: Series| {
            let next = all.partition_point(|it| *it <= series);
            all.get(next).is_some_and(|next| next.follows(series))
        };
        move |receipt| has_later && !receipt.is_repeated && receipt.series.is_some_and(&is_passed)
    }
}

//! Defines *receipts*, by which a row remembers the requests that wrote it and recognises their retries. Without them:
//!
//! 1. Ann PUTs `a`. It is stored, but her response is lost.
//! 2. Bob reads `a`, and replaces it with `b`.
//! 3. Ann retries, and `a` would be back.
//!
//! Clients and forwarding nodes both retry, so one *request* can have several *attempts*, which share its id. Each
//! attempt that is applied gets its own dot, and leaves a [`Receipt`] with the id, the dot and the time. Receipts are
//! part of the row, so hints, repair and partition moves carry them. Plain values, documents and registers all use
//! them.
//!
//! - **V10** A replica that has the receipt of a request does not apply it again.
//! - **V11** If a request was applied twice, whatever replaces one attempt replaces the other too.
//! - **V12** A row keeps a limited number of receipts, and knows up to which time it has forgotten some. The receipts
//!   of a retried request stay until every replica has seen them, because an absent replica may hold another attempt.
//! - **V15** A retry says how long ago its first attempt began. That age includes the time that it may have spent in
//!   transit (`gossip/src/health/pauses.rs`).
//!
//! A request usually has one receipt. When a row meets a second one with the same id, there are two cases:
//!
//! | the attempts | example | the row keeps |
//! |---|---|---|
//! | did not know of each other | Ann's retry reached n2 before her attempt at n1 did | both receipts |
//! | did: the later `stands_for` the earlier | n1 wrote the same PUT again on purpose | the later receipt |
//!
//! In the first case the attempts are *duplicates*. If a merge finds that the version of one is gone, it concludes that
//! a client has replaced it, and removes the version of the other (V11).
//!
//! A row forgets its oldest receipts first. It records up to which time it has done so, its *horizon*, so that a merge
//! with another replica does not bring them back.
//!
//! This file adds and merges receipts, and `row/retry.rs` consults them before a write. `docs/internals/retries.md` has
//! all the races in one place.

mod batches;
mod citations;
mod encoding;
mod forgetting;
mod inherited;
mod series;

use std::cmp::Reverse;
use std::num::NonZeroU64;

use rondo_simulation::mutant;
use smallvec::SmallVec;

pub use batches::{BatchProgress, LinePosition};
pub use citations::Citations;
use forgetting::Horizons;
pub use series::Series;

use super::{ActorId, Dot, Metadata, PastWrite, Sibling};

/// One attempt of a request that was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Receipt {
    /// When the request was last attempted, in µs since 1970. A new receipt is later than all others of its row.
    pub at_us: u64,
    /// The [id](Metadata::write_id) of the request.
    pub id: u64,
    /// The dot of this attempt, which the response reports to the client.
    pub dot: Dot,
    /// The dot counter up to which the writer (`dot.actor`) may have forgotten its own earlier writes when it made this
    /// attempt.
    ///
    /// It is 0 at a replica, which keeps all that it writes, and before cluster version 11. It can be higher at a
    /// fallback, which removes its writes once it has delivered them. `stands_for` shows why that matters.
    pub knows_after: u64,
    /// For an increment: the total that the response reports.
    pub sum: Option<i64>,
    /// For an increment of a document: the amount that it has added.
    pub amount: Option<i64>,
    /// For an edit of a document: how many values the attempt has written, or for an increment, which tally it went
    /// into. Only `document/duplicates.rs` packs and unpacks it. 0 for other writes.
    pub trace: u64,
    /// Whether the request is known to have had several attempts, by its client or by a forwarding node. An absent
    /// replica may then hold a duplicate, so the receipt stays until every replica has seen it (V12).
    pub is_retried: bool,
    /// Whether the client itself had marked an applied attempt as a retry. A retry by a forwarding node sets only
    /// `is_retried`. This flag lets the row recognise a delayed first attempt of a renewal, which must not undo a later
    /// TTL.
    pub is_resent: bool,
    /// Whether this attempt's version was dropped in favour of another attempt of the same request. A merge must then
    /// not conclude from the missing version that a client has replaced it.
    pub is_superseded: bool,
    /// The request's place in a *series*, if its client sends numbered requests one at a time. Request 8 shows that the
    /// client has the response to request 7 and will not retry it, so that receipt can go early.
    pub series: Option<Series>,
    /// A hash of the `Idempotency-Key` and the content, from cluster version 9 on. The `id` has only 47 bits for the
    /// `Idempotency-Key` and 16 for the content, which is too few to be sure that a write is a retry and can be
    /// skipped. Two requests with the same id but different fingerprints are different requests.
    pub fingerprint: Option<NonZeroU64>,
    /// The position of the request, if it is a line of a batch. From cluster version 9 on.
    pub position: Option<LinePosition>,
}

impl Receipt {
    /// The receipt of a first attempt.
    pub fn new(id: u64, dot: Dot, at_us: u64) -> Self {
        Self {
            at_us,
            id,
            dot,
            knows_after: 0,
            sum: None,
            amount: None,
            trace: 0,
            is_retried: false,
            is_resent: false,
            is_superseded: false,
            series: None,
            fingerprint: None,
            position: None,
        }
    }

    /// Whether the version was written no later than this attempt. A retried renewal uses this to tell the version that
    /// it has renewed from a newer one.
    ///
    /// `name()` is the dot under which the version was first written. A register's new leader may write it again under
    /// another dot, which does not make it a newer value.
    pub fn is_not_before(&self, version: &Sibling) -> bool {
        version.name().counter <= self.dot.counter
    }

    /// Whether the request has an `Idempotency-Key`. Otherwise a forwarding node has chosen its id.
    fn has_idempotency_key(&self) -> bool {
        Metadata::is_chosen_by_client(self.id)
    }

    /// Whether this attempt has knowingly replaced an earlier attempt of the same request, so that the earlier receipt
    /// can go.
    ///
    /// For example, n1 stores a PUT as n1:7, and then learns of a version on another replica that the PUT should have
    /// replaced. It writes the PUT again as n1:8. That is still one write, and needs only the receipt of n1:8. Attempts
    /// at n1 and n2 are duplicates instead, and both receipts stay (V11).
    fn stands_for(&self, earlier: &Self) -> bool {
        // These are two copies of one receipt.
        if self.dot == earlier.dot {
            return true;
        }
        if self.dot.actor != earlier.dot.actor {
            return false;
        }

        // An increment (a receipt with an `amount`) is never written again on purpose, so two attempts are duplicates.
        // The test of `knows_after` below would miss that for receipts from before cluster version 11, where it is 0.
        if self.amount.is_some() && earlier.amount.is_some() {
            return false;
        }

        if mutant("trusts the memory of a fallback") {
            return true;
        }

        // Both attempts are from one storage instance. The later stands for the earlier only if the instance still knew
        // of it, which a replica always does (`knows_after` is 0). A fallback may have forgotten it:
        //
        // 1. The replicas are down, so a fallback takes Ann's PUT of `a`. Her response is lost.
        // 2. The replicas return. The fallback hands the write over, and forgets it.
        // 3. Bob replaces `a` with `b`.
        // 4. The replicas are down again. Ann retries at the same fallback, which applies the request again.
        // 5. The replicas get the second attempt. If they dropped the first receipt for it, nothing would show that Bob
        //    has replaced this request, and `a` would be back.
        earlier.dot.counter > self.knows_after
    }
}

/// The receipts of one row.
///
/// The last three fields record which receipts the row has dropped, so that a merge does not bring them back. A receipt
/// goes for one of two reasons:
///
/// - It is old: `forgotten` has passed its time, and for a retried request `settled_us` has too.
/// - Its client will not retry, because it has sent a later request of the same series (`answered_us`).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Receipts {
    /// Sorted by time. A request has one receipt for each attempt that no other attempt
    /// [stands for](Receipt::stands_for). These all have the same time, so they are adjacent.
    kept: Vec<Receipt>,
    /// The latest time and the highest counter among the forgotten receipts. Requests with an `Idempotency-Key` have
    /// one such horizon, and those whose id a forwarding node has chosen have another.
    forgotten: Horizons,
    /// The time up to which every replica has seen the row's receipts. The receipt of a retried request is dropped only
    /// once this has passed it too, and not by the horizon alone (V12).
    settled_us: u64,
    /// Up to this time, the row has dropped the receipts of *answered* requests: those whose client has gone on to a
    /// later request of the same series, and so must have the response (V13).
    answered_us: u64,
}

impl Receipts {
    /// Converts the list of past writes, which a register had instead of receipts before cluster version 8. The list
    /// has the oldest write first.
    pub(crate) fn of_past_writes(past_writes: &[PastWrite]) -> Self {
        let mut receipts = Self::default();
        // `may_be_forgotten` is true if the list is full. It may then have dropped earlier writes, so the horizons are
        // set to its first write.
        if let Some(first) = past_writes.first()
            && PastWrite::may_be_forgotten(past_writes, 0)
        {
            receipts.forgotten = Horizons::both(first.at_ms.saturating_mul(1_000), first.counter);
        }

        for past in past_writes {
            let dot = Dot { actor: ActorId::REGISTER, counter: past.counter };
            let at_us = past.at_ms.saturating_mul(1_000);
            receipts.add(Receipt { sum: past.sum, ..Receipt::new(past.id, dot, at_us) });
        }
        receipts
    }

    /// All receipts, the oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Receipt> {
        self.kept.iter()
    }

    /// The receipts of each request that was applied more than once.
    pub(crate) fn duplicates(&self) -> impl Iterator<Item = &[Receipt]> {
        self.kept.chunk_by(|one, other| one.id == other.id).filter(|attempts| attempts.len() > 1)
    }

    /// The receipt of a request's latest attempt.
    pub fn of(&self, id: u64) -> Option<Receipt> {
        let attempts = self.iter().filter(|receipt| receipt.id == id);
        attempts.max_by_key(|attempt| (attempt.dot.counter, attempt.dot.actor)).copied()
    }

    /// Whether a client has used the `Idempotency-Key` of this request for a request with other content.
    ///
    /// An id is a hash of the `Idempotency-Key` followed by a hash of the content. `is_same_request` compares only the
    /// first part.
    pub(crate) fn has_other_content(&self, id: u64) -> bool {
        self.iter().any(|receipt| receipt.id != id && Metadata::is_same_request(receipt.id, id))
    }

    /// Records an attempt that was applied. Its `at_us` is raised, if necessary, above every time in the row.
    pub fn add(&mut self, mut receipt: Receipt) {
        // It becomes the latest receipt even if this node's clock is behind. Otherwise its time could be below another
        // replica's horizon, the next merge would drop it, and a retry would be applied again.
        let last_kept_us = self.kept.last().map_or(0, |last| last.at_us);
        let latest_us = last_kept_us.max(self.forgotten.latest_us()).max(self.settled_us);
        receipt.at_us = receipt.at_us.max(latest_us.saturating_add(1));

        self.insert(receipt);
        if let Some(series) = receipt.series {
            // Request 8 of a series shows that request 7 is answered. This drops the receipts of such earlier requests
            // if they are no later than `answered_us`, as a merge with another replica would.
            self.drop_earlier_in_series(series);
        }
    }

    /// Sets `is_superseded` on all attempts of a request except the one with the dot `by`, whose version stays in their
    /// place.
    pub(crate) fn supersede(&mut self, id: u64, by: Dot) {
        for receipt in &mut self.kept {
            if receipt.id == id && receipt.dot != by {
                receipt.is_superseded = true;
            }
        }
    }

    /// Adds what another replica remembers, and forgets what it has forgotten.
    pub(crate) fn join(&mut self, other: &Self) {
        self.insert_all(&self.receipts_only_in(other));

        self.forgotten.join(other.forgotten);
        self.settled_us = self.settled_us.max(other.settled_us);
        self.answered_us = self.answered_us.max(other.answered_us);
        // Drop what the three merged times now cover, so that receipts which either replica has forgotten do not come
        // back. `answered()` finds the requests whose series has a later one in this row.
        self.drop_forgotten(&self.answered());
    }

    /// Whether a [join](Self::join) with `other` would change nothing.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        let mut joined = self.clone();
        joined.join(other);
        joined == *self
    }

    /// The receipts that only the other replica has. Both lists are sorted, so one pass finds them.
    fn receipts_only_in(&self, other: &Self) -> SmallVec<Receipt, 2> {
        let mut own = self.kept.iter().peekable();
        let mut missing = SmallVec::new();
        for receipt in &other.kept {
            // Skip the local receipts that sort before this one.
            while own.next_if(|own| *own < receipt).is_some() {}

            if own.next_if_eq(&receipt).is_none() {
                missing.push(*receipt);
            }
        }
        missing
    }

    /// Inserts the receipts of another replica. After a long absence there can be thousands, so the receipts of unknown
    /// requests are appended and sorted once. Only the others are inserted one by one.
    fn insert_all(&mut self, receipts: &[Receipt]) {
        if receipts.is_empty() {
            return;
        }

        let mut ids: SmallVec<u64, 2> = receipts.iter().map(|receipt| receipt.id).collect();
        ids.sort_unstable();

        // `known_ids` are the requests that have a receipt both here and among the new ones.
        let own_ids = self.iter().map(|own| own.id);
        let mut known_ids: Vec<u64> = own_ids.filter(|id| ids.binary_search(id).is_ok()).collect();
        known_ids.sort_unstable();
        let is_known = |receipt: &&Receipt| known_ids.binary_search(&receipt.id).is_ok();

        self.kept.extend(receipts.iter().filter(|receipt| !is_known(receipt)));
        self.kept.sort();

        for receipt in receipts.iter().filter(is_known) {
            self.insert(*receipt);
        }
    }

    /// Inserts one receipt in its sorted position, and combines it with any other receipts of its request.
    fn insert(&mut self, receipt: Receipt) {
        let is_new_request = self.iter().all(|kept| kept.id != receipt.id);
        if is_new_request {
            self.kept.insert(self.index_for(&receipt), receipt);
            return;
        }

        let mut attempts = Vec::from_iter(self.kept.extract_if(.., |kept| kept.id == receipt.id));
        attempts.push(receipt);
        combine_attempts(&mut attempts);

        let index = self.index_for(&attempts[0]);
        self.kept.splice(index..index, attempts);
    }

    /// Where the receipts of a request belong, if the row has none of them.
    fn index_for(&self, receipt: &Receipt) -> usize {
        self.kept.partition_point(|kept| (kept.at_us, kept.id) < (receipt.at_us, receipt.id))
    }
}

/// Reduces the receipts of one request to those that the row needs, and sorts them.
fn combine_attempts(attempts: &mut Vec<Receipt>) {
    let at_us = attempts.iter().map(|attempt| attempt.at_us).max().unwrap_or(0);
    let was_retried = attempts.iter().any(|attempt| attempt.is_retried);
    let is_resent = attempts.iter().any(|attempt| attempt.is_resent);

    // Sort the latest attempt first, so that `dedup_by` keeps it and drops the earlier ones that it stands for. If n1:8
    // stands for n1:7, then [n2:9, n1:8, n1:7] becomes [n2:9, n1:8].
    //
    // The fields after `dot` only choose between two receipts of the same attempt. The one with more details wins,
    // because a receipt that has travelled in a client's context has only its id and its dot.
    attempts.sort_unstable_by_key(|attempt| {
        let Receipt { dot, is_superseded, sum, series, fingerprint, position, knows_after, .. } = *attempt;
        Reverse((dot, is_superseded, sum, series, fingerprint, position, Reverse(knows_after)))
    });
    attempts.dedup_by(|earlier, later| later.stands_for(earlier));
    attempts.reverse();

    // The receipts of a request get the same time and flags, so that they are forgotten together.
    let is_retried = was_retried || attempts.len() > 1;
    for attempt in attempts {
        *attempt = Receipt { at_us, is_retried, is_resent, ..*attempt };
    }
}

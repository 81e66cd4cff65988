//! Receipts: what a row remembers of the requests that wrote it. `docs/internals/retries.md` tells the race behind each rule.
//!
//! A client or a forwarding node may send one request to several replicas. Each attempt that is applied leaves a receipt,
//! which travels with the row. Plain values, documents and registers all use them.
//!
//! - **V10** A replica that has the receipt of a request does not apply it again.
//! - **V11** If a request was applied twice, whatever replaces one attempt replaces the other too.
//! - **V12** A row keeps a limited number of receipts, and knows up to which time it has forgotten some. The receipts of a retried
//!   request stay until every replica has seen them, because an absent replica may hold another attempt.
//! - **V15** The age of a retry includes the time that it may have spent in transit (`gossip/src/health/pauses.rs`).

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
    /// The dot that its client is told.
    pub dot: Dot,
    /// Of the request's earlier attempts at the same storage instance, this one is known to replace only those with a higher
    /// counter. 0 for an attempt at a replica, which keeps all that it writes, and before cluster version 11.
    pub knows_after: u64,
    /// For an increment: the total that its client is told.
    pub sum: Option<i64>,
    /// For an increment of a document: what it has added.
    pub amount: Option<i64>,
    /// For an edit of a document: what the attempt has written (`document/duplicates.rs`). Otherwise 0.
    pub trace: u64,
    /// Whether the request is known to have had several attempts.
    pub is_retried: bool,
    /// Whether an attempt was applied that the client itself had marked as a retry.
    pub is_resent: bool,
    /// Whether another attempt has taken the place of this one. Its version is then gone, although no client has replaced it.
    pub is_superseded: bool,
    /// The series of the request, if its client has named one.
    pub series: Option<Series>,
    /// A hash of the `Idempotency-Key` and the content, from cluster version 9 on. The id has only 47 bits of the one and 16 of the
    /// other, which is too little to skip a write.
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

    /// Whether the version was written no later than this attempt.
    pub fn follows(&self, version: &Sibling) -> bool {
        version.name().counter <= self.dot.counter
    }

    /// Whether the request has an `Idempotency-Key`. Otherwise a forwarding node has chosen its id.
    fn has_idempotency_key(&self) -> bool {
        Metadata::is_chosen_by_client(self.id)
    }

    /// Whether this receipt makes the receipt of an earlier attempt of the same request unnecessary.
    ///
    /// A storage instance may apply a request again on purpose, as in the second round of an overwrite. That is still one write.
    /// Any other two attempts are duplicates, and a merge needs both receipts to see that (V11).
    fn stands_for(&self, earlier: &Self) -> bool {
        if self.dot == earlier.dot {
            return true;
        }
        if self.dot.actor != earlier.dot.actor {
            return false;
        }

        // No increment is applied again on purpose. This also covers the receipts from before cluster version 11.
        if self.amount.is_some() && earlier.amount.is_some() {
            return false;
        }

        // A fallback forgets a write once it has handed it over, and then takes the retry for a new request.
        earlier.dot.counter > self.knows_after || mutant("trusts the memory of a fallback")
    }
}

/// The receipts of one row.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Receipts {
    /// Sorted. A request has one for each attempt that no other [stands for](Receipt::stands_for), and all of them have the same time.
    kept: Vec<Receipt>,
    /// How far the row has forgotten receipts.
    forgotten: Horizons,
    /// Every replica has seen the retried requests up to this time.
    settled_us: u64,
    /// Up to this time, the receipts of answered requests are forgotten (V13).
    answered_us: u64,
}

impl Receipts {
    /// The receipts for the past writes of a register from before cluster version 8.
    pub(crate) fn of_past_writes(past_writes: &[PastWrite]) -> Self {
        let mut receipts = Self::default();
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
        self.iter().filter(|receipt| receipt.id == id).max_by_key(|it| (it.dot.counter, it.dot.actor)).copied()
    }

    /// Whether a client has used the `Idempotency-Key` of this request for another one.
    pub(crate) fn has_other_content(&self, id: u64) -> bool {
        self.iter().any(|receipt| receipt.id != id && Metadata::is_same_request(receipt.id, id))
    }

    /// Notes an attempt.
    pub fn add(&mut self, mut receipt: Receipt) {
        // It becomes the latest receipt even if this node's clock is behind. Otherwise it could fall below what another replica
        // has forgotten, the next merge would drop it, and a retry would be applied again.
        let last_kept_us = self.kept.last().map_or(0, |last| last.at_us);
        let latest_us = last_kept_us.max(self.forgotten.latest_us()).max(self.settled_us);
        receipt.at_us = receipt.at_us.max(latest_us.saturating_add(1));

        self.insert(receipt);
        if let Some(series) = receipt.series {
            self.drop_passed(series);
        }
    }

    /// Notes that the attempt with this dot has taken the place of the request's other attempts. Otherwise a merge would assume
    /// that a client has replaced their versions, and would remove this one too (V11).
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
        self.drop_forgotten(&self.answered());
    }

    /// Whether a [join](Self::join) would change nothing.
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
            while own.next_if(|own| *own < receipt).is_some() {}
            if own.next_if_eq(&receipt).is_none() {
                missing.push(*receipt);
            }
        }
        missing
    }

    /// Inserts receipts of another replica. One that was away can differ in thousands, so new requests are added in one step.
    fn insert_all(&mut self, receipts: &[Receipt]) {
        if receipts.is_empty() {
            return;
        }

        let mut ids: SmallVec<u64, 2> = receipts.iter().map(|receipt| receipt.id).collect();
        ids.sort_unstable();
        let mut known_ids = Vec::from_iter(self.iter().map(|own| own.id).filter(|id| ids.binary_search(id).is_ok()));
        known_ids.sort_unstable();
        let is_known = |receipt: &&Receipt| known_ids.binary_search(&receipt.id).is_ok();

        self.kept.extend(receipts.iter().filter(|receipt| !is_known(receipt)));
        self.kept.sort();

        for receipt in receipts.iter().filter(is_known) {
            self.insert(*receipt);
        }
    }

    fn insert(&mut self, receipt: Receipt) {
        if self.iter().all(|kept| kept.id != receipt.id) {
            self.kept.insert(self.index_for(&receipt), receipt);
            return;
        }

        let mut attempts = Vec::from_iter(self.kept.extract_if(.., |kept| kept.id == receipt.id));
        attempts.push(receipt);
        combine(&mut attempts);
        let index = self.index_for(&attempts[0]);
        self.kept.splice(index..index, attempts);
    }

    /// Where the receipts of a request belong, if the row has none of them.
    fn index_for(&self, receipt: &Receipt) -> usize {
        self.kept.partition_point(|kept| (kept.at_us, kept.id) < (receipt.at_us, receipt.id))
    }
}

/// Reduces the receipts of one request to those that the row needs, and sorts them.
fn combine(attempts: &mut Vec<Receipt>) {
    let at_us = attempts.iter().map(|attempt| attempt.at_us).max().unwrap_or(0);
    let was_retried = attempts.iter().any(|attempt| attempt.is_retried);
    let is_resent = attempts.iter().any(|attempt| attempt.is_resent);

    // The latest attempt comes first. Of two receipts for one attempt the fuller one stays, since a cited receipt has only its dot.
    attempts.sort_unstable_by_key(|it| {
        Reverse((it.dot, it.is_superseded, it.sum, it.series, it.fingerprint, it.position, Reverse(it.knows_after)))
    });
    attempts.dedup_by(|earlier, later| later.stands_for(earlier));
    attempts.reverse();

    // The receipts of a request are forgotten together. One that stayed alone could be taken for a replaced attempt.
    let is_retried = was_retried || attempts.len() > 1;
    for attempt in attempts {
        *attempt = Receipt { at_us, is_retried, is_resent, ..*attempt };
    }
}

//! Chooses and encodes *citations*: receipts that travel in a client's context token, from a read to the next write.
//!
//! A *receipt* is a row's record that it has applied a request: the request's id and the dot that it got. It lets a
//! replica recognise a retry. But a client can read and replace a write whose receipt most replicas lack:
//!
//! 1. Ann PUTs `a`. Only n1 stores it, with its receipt, and her response is lost.
//! 2. Bob reads `a` at n1, and PUTs `b` with that context. n2 and n3 store `b`.
//! 3. Ann retries at n2. Bob's context has named the dot of `a`, but not the request. So n2 would apply her PUT as a
//!    new one, and `a` would be back.
//!
//! Bob's context therefore *cites* the receipt of Ann's request. His write stores that receipt at n2 and n3, and n2
//! recognises the retry.
//!
//! A second case arises if Ann has retried before Bob reads. Each replica that has applied her request has made an
//! *attempt* with a dot of its own, and Bob may see only one of them. A merge needs the receipts of both attempts to
//! tell that his write replaces the other one too. So the receipt of a *retried* request is cited until every replica
//! has seen it.
//!
//! Citations make the token longer, so a response has only those that may be needed:
//!
//! | the versions in the response | method | cites |
//! |---|---|---|
//! | are on a majority | `citations` | up to 8 retried requests |
//! | may not be, as in step 2 | `weak_citations` | those, and up to 8 requests of the last minute |
//!
//! In the invariant, a *refusal* is a response such as a 412:
//!
//! - **V14** Every response cites the receipts of retried requests. If a read or a refusal reports versions that a
//!   majority may lack, it also cites the row's latest receipts. A write with that context stores the cited receipts of
//!   the attempts that it replaces, if those attempts have not reached its replica.

use rondo_simulation::mutant;

use super::{Receipt, Receipts};
use crate::wire::{Reader, Sink};
use crate::{ActorId, Dot, Object};

/// How many retried requests a response cites at most, and how many recent ones.
const CITED_MAX: usize = 8;
/// How many receipts a token cites at most: the retried requests and the recent ones together.
const CITED_TOTAL_MAX: usize = 2 * CITED_MAX;

/// Encoded citations. Each has only a request id and a dot; `docs/internals/formats.md` describes the bytes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Citations(pub Box<[u8]>);

impl Citations {
    /// Adds the citations in `other` that are missing here, as far as there is room.
    #[must_use]
    pub fn with(&self, other: &[u8]) -> Self {
        // A citation has no time, so the decoded receipts all get the time 0.
        let own = || Receipt::cited(&self.0, 0);
        let missing = Receipt::cited(other, 0).filter(|receipt| own().all(|cited| cited != *receipt));
        Self::of(own().chain(missing))
    }

    fn of(receipts: impl Iterator<Item = Receipt>) -> Self {
        let mut bytes = Vec::new();
        for Receipt { id, dot, .. } in receipts.take(CITED_TOTAL_MAX) {
            bytes.put_u64(id);
            bytes.put_u64(dot.actor.0);
            bytes.put_u64(dot.counter);
        }
        Self(bytes.into())
    }
}

impl Object {
    /// Cites the latest requests that are known to have had several attempts, and whose receipts some replica may not
    /// have seen. That replica may have applied the same request under another dot.
    pub fn citations(&self) -> Citations {
        self.citable().citations()
    }

    /// The citations for a response with versions that a majority of the replicas may lack. A retry might not find
    /// their receipts at a quorum, so this also cites the latest requests that may still be retried.
    pub fn weak_citations(&self, now_us: u64) -> Citations {
        let receipts = self.citable();
        let retried = receipts.citations();

        let is_recent = |at_us: u64| at_us.saturating_add(Receipt::CLIENT_WINDOW_US) >= now_us;
        // A retry is recognised for `CLIENT_WINDOW_US`, a minute. If all versions are older, only the retried requests
        // are cited.
        if !self.siblings.iter().any(|version| is_recent(version.metadata.modified_us)) {
            return retried;
        }

        let recent = receipts.cite_latest(|receipt| is_recent(receipt.at_us));
        retried.with(&recent.0)
    }

    /// The receipts from which citations are chosen.
    fn citable(&self) -> Receipts {
        // Documents and registers (linearizable keys) need no citations. A write to them first fetches the versions
        // that its context names, and gets their receipts with them.
        if self.is_document() || self.register().is_some() {
            return Receipts::default();
        }
        self.receipts()
    }
}

impl Receipts {
    /// The [citations](Object::citations) of a row with these receipts. `awaits_replica` holds for a receipt that is
    /// marked as retried and is later than `settled_us`, the time up to which every replica has seen the receipts.
    pub(crate) fn citations(&self) -> Citations {
        if mutant("cites no retries") {
            return Citations::default();
        }
        self.cite_latest(|receipt| receipt.awaits_replica(self.settled_us))
    }

    /// Cites the latest receipts for which `is_needed` holds.
    ///
    /// It skips a *superseded* receipt, whose version was dropped in favour of another attempt of the same request. A
    /// citation cannot carry that flag. Without it, a merge would conclude from the missing version that a client has
    /// replaced the request, and would remove the other attempt too.
    fn cite_latest(&self, is_needed: impl Fn(&Receipt) -> bool) -> Citations {
        let needed = self.iter().rev().filter(|receipt| is_needed(receipt) && !receipt.is_superseded);
        Citations::of(needed.take(CITED_MAX).copied())
    }
}

impl Receipt {
    /// Decodes [citations](Citations) into receipts. A citation has no time, so each receipt gets `at_us`.
    pub(crate) fn cited(citations: &[u8], at_us: u64) -> impl Iterator<Item = Self> {
        let mut reader = Reader::new(citations);
        std::iter::from_fn(move || Self::read_cited(&mut reader, at_us)).take(CITED_TOTAL_MAX)
    }

    fn read_cited(reader: &mut Reader<'_>, at_us: u64) -> Option<Self> {
        let id = reader.u64().ok()?;
        let actor = ActorId(reader.u64().ok()?);
        let counter = reader.u64().ok()?;
        Some(Self::new(id, Dot { actor, counter }, at_us))
    }
}

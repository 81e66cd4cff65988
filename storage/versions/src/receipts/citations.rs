//! Receipts that travel in a client's context token. Bytes: `docs/internals/formats.md`.
//!
//! A context names the attempts that its client has seen by their dots, which do not tell their requests. That is not enough
//! for an owner that lacks such an attempt. It would carry out a repetition on top of the write that has replaced it. Or it
//! holds another attempt of the same request, and would keep that beside this write.
//!
//! - **V14** Every answer cites the receipts of repeated requests. A read or a refusal with versions that a majority may lack
//!   also cites the row's latest receipts. A write with that context stores those of the attempts that it replaces
//!   without having them.

use rondo_simulation::mutant;

use super::{Receipt, Receipts};
use crate::wire::{Reader, Sink};
use crate::{ActorId, Dot, Object};

/// How many receipts of each of the two kinds an answer cites at most.
const CITED_MAX: usize = 8;

/// Cited receipts, encoded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Citations(pub Box<[u8]>);

impl Citations {
    /// Adds those of `other` that are missing, as far as there is room.
    #[must_use]
    pub fn with(&self, other: &[u8]) -> Self {
        let own = || Receipt::cited(&self.0, 0);
        Self::of(own().chain(Receipt::cited(other, 0).filter(|it| !own().any(|cited| cited == *it))))
    }

    fn of(receipts: impl Iterator<Item = Receipt>) -> Self {
        let mut cited = Vec::new();
        let numbers = receipts.take(2 * CITED_MAX).flat_map(|it| [it.id, it.dot.actor.0, it.dot.counter]);
        numbers.for_each(|number| cited.put_u64(number));
        Self(cited.into())
    }
}

impl Object {
    /// Cites the latest repeated requests of which an absent owner may hold another attempt.
    pub fn citations(&self) -> Citations {
        self.citable().citations()
    }

    /// For an answer that a majority may lack: also cites the latest attempts whose requests may still be repeated.
    pub fn weak_citations(&self, now_us: u64) -> Citations {
        let is_recent = |at_us: u64| at_us.saturating_add(Receipt::CLIENT_WINDOW_US) >= now_us;
        if !self.siblings.iter().any(|it| is_recent(it.metadata.modified_us)) {
            return self.citations();
        }
        self.citations().with(&self.citable().cite_latest(|it| is_recent(it.at_us)).0)
    }

    /// Documents and registers cite nothing, because their writes fetch what their context names.
    fn citable(&self) -> Receipts {
        if self.is_document() || self.register().is_some() { Receipts::default() } else { self.receipts() }
    }
}

impl Receipts {
    /// The [citations](Object::citations) of a plain value with these receipts.
    pub(crate) fn citations(&self) -> Citations {
        let is_open = |it: &Receipt| it.is_repeated && it.at_us > self.settled_us;
        self.cite_latest(|it| is_open(it) && !mutant("cites no repetitions"))
    }

    fn cite_latest(&self, is_needed: impl Fn(&Receipt) -> bool) -> Citations {
        Citations::of(self.iter().rev().filter(|it| is_needed(it) && !it.is_superseded).take(CITED_MAX).copied())
    }
}

impl Receipt {
    /// Reads [citations](Citations), as receipts of this time.
    pub(crate) fn cited(citations: &[u8], at_us: u64) -> impl Iterator<Item = Self> {
        let mut reader = Reader::new(citations);
        let mut number = move || reader.u64().ok();
        let next = move || Some(Self::new(number()?, Dot { actor: ActorId(number()?), counter: number()? }, at_us));
        std::iter::from_fn(next).take(2 * CITED_MAX)
    }
}

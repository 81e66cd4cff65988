//! Receipts that travel in a client's context token. Bytes: `docs/internals/formats.md`.
//!
//! A client can read an attempt that only one owner has, and replace it through the others. They then know its dot from the
//! context, but not its request. They would carry out a repetition of that request on top of the write that has replaced it.
//!
//! - **V14** An answer with versions that a majority may lack cites the row's latest receipts. A write with that context stores
//!   those of the attempts that it replaces without having them.

use super::Receipt;
use crate::versions::wire::{Reader, Sink};
use crate::versions::{ActorId, Dot, Object};

/// How many receipts a token cites at most.
const CITED_MAX: usize = 8;

impl Object {
    /// Cites the latest attempts whose requests may still be repeated. It is empty for documents and registers, whose writes
    /// fetch what their context names.
    pub fn citations(&self, now_us: u64) -> Vec<u8> {
        let mut cited = Vec::new();
        let is_recent = |at_us: u64| at_us.saturating_add(Receipt::CLIENT_WINDOW_US) >= now_us;
        let is_plain = !self.is_document() && self.register().is_none();
        if is_plain && self.has_receipts() && self.siblings.iter().any(|it| is_recent(it.metadata.modified_us)) {
            let receipts = self.receipts();
            let latest = receipts.iter().rev().filter(|it| is_recent(it.at_us) && !it.is_superseded).take(CITED_MAX);
            latest.flat_map(|it| [it.id, it.dot.actor.0, it.dot.counter]).for_each(|number| cited.put_u64(number));
        }
        cited
    }
}

impl Receipt {
    /// Reads [citations](Object::citations), as receipts of this time.
    pub(crate) fn cited(citations: &[u8], at_us: u64) -> impl Iterator<Item = Self> {
        let mut reader = Reader::new(citations);
        let mut number = move || reader.u64().ok();
        let next = move || Some(Self::new(number()?, Dot { actor: ActorId(number()?), counter: number()? }, at_us));
        std::iter::from_fn(next).take(CITED_MAX)
    }
}

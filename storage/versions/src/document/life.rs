//! The lives of a key (D4). They follow from the [heads](super::head) alone.
//!
//! A write after the expiry begins a new life, and readers get only the last one. The entries of earlier lives stay until the
//! replicas agree that these have ended. If a renewal turns up before, two lives overlap, and so they become one.

use std::cmp::Reverse;

use super::entries::{Entry, Kind};
use super::head::{Head, Span};
use crate::{CausalContext, Dot};

/// The last life of a key.
#[derive(Debug, Default)]
pub(super) struct Life {
    pub(super) span: Span,
    /// The writes of this life that heads with a lineage name.
    pub(super) writes: CausalContext,
    /// A head without a lineage claims all writes from this counter on.
    pub(super) since: Option<u64>,
    /// All heads but those of earlier lives.
    pub(super) heads: Vec<Head>,
    /// The earlier lives, the oldest first.
    pub(super) ended: Vec<Ended>,
}

#[derive(Debug)]
pub(super) struct Ended {
    pub(super) expired_us: u64,
    pub(super) heads: Vec<Head>,
}

impl Life {
    pub(super) fn of<'a>(entries: impl Iterator<Item = Entry<'a>> + Clone) -> Self {
        let mut open = heads(entries);
        let has_no_lineage = open.iter().all(|head| head.lineage.is_none());
        let mut life = Self { heads: open.extract_if(.., |head| head.is_deletion).collect(), ..Self::default() };
        let deleted_us = life.heads.iter().map(|deletion| deletion.span.born_us).max().unwrap_or(0);
        if has_no_lineage {
            // No head has a lineage, so nodes of release 0.2 may hold the document too. They must show the same fields.
            let last_us = open.iter().map(|head| head.modified_us).max().unwrap_or(0);
            life.heads.extend(open.extract_if(.., |head| head.span.has_ended(last_us)));
            life.since = open.is_empty().then_some(0);
        }
        open.sort_by_key(|head| (head.span.born_us, Reverse(head.precedence())));
        while let Some((span, deciding)) = deciding_head(&open).map(|head| (head.span, head.dot)) {
            let is_later = |head: &Head| head.dot != deciding && span.has_ended(head.written_us());
            // Any write after the expiry shows that the life has ended: one that has begun the next life, or a delete.
            let is_last_life = !open.iter().any(is_later) && !span.has_ended(deleted_us);
            if is_last_life {
                let since = open.iter().fold(span.since, |since, head| since.min(head.span.since));
                life.span = Span { born_us: open[0].span.born_us.max(life.earliest_us()), since, ..span };
                break;
            }
            let heads: Vec<_> = open.extract_if(.., |head| !is_later(head)).collect();
            assert!(!heads.is_empty(), "the deciding head belongs to its own life, so the loop ends");
            life.ended.push(Ended { expired_us: span.expires_us, heads });
        }
        open.iter().for_each(|head| life.take_writes_of(head));
        life.heads.append(&mut open);
        life
    }

    fn take_writes_of(&mut self, head: &Head) {
        let Some(lineage) = &head.lineage else {
            self.since = Some(self.since.map_or(head.span.since, |since| since.min(head.span.since)));
            return;
        };
        let mut writes = lineage.writes.clone();
        if head.is_orphan {
            // Ann has shortened the TTL, and the document has expired. Bob's replica has missed that, so his patch names the old
            // writes as its own life. Readers would get the expired fields back (D4).
            let ended = self.ended.iter().flat_map(|ended| &ended.heads).filter_map(|head| head.lineage.as_ref());
            ended.for_each(|ended| writes.subtract(&ended.writes));
        }
        self.writes.join(&writes);
    }

    /// The life that a write at this time finds.
    pub(super) fn at(mut self, now_us: u64) -> Self {
        if !self.span.has_ended(now_us) {
            return self;
        }
        let heads = self.heads.extract_if(.., |head| !head.is_deletion).collect();
        self.ended.push(Ended { expired_us: self.span.expires_us, heads });
        Self { heads: self.heads, ended: self.ended, ..Self::default() }
    }

    /// When the earlier lives had ended, in µs since 1970.
    pub(super) fn earliest_us(&self) -> u64 {
        self.ended.iter().map(|ended| ended.expired_us).max().unwrap_or(0)
    }

    /// The heads of all lives.
    pub(super) fn all_heads(&self) -> impl Iterator<Item = &Head> {
        self.heads.iter().chain(self.ended.iter().flat_map(|ended| &ended.heads))
    }

    /// Whether the entry was written in this life.
    pub(super) fn has(&self, entry: &Entry<'_>) -> bool {
        self.since.is_some_and(|since| entry.dot.counter >= since) || self.writes.contains(entry.dot)
    }

    /// Whether the write with this dot belongs to an earlier life. A head without a lineage cannot tell, because it claims all
    /// later writes too.
    pub(super) fn has_outlived(&self, dot: Dot) -> bool {
        let mut heads = self.ended.iter().flat_map(|ended| &ended.heads);
        !self.writes.contains(dot) && heads.any(|head| head.lineage.is_some() && head.claims(dot))
    }

    /// Whether the entry is a field of this life.
    pub(super) fn shows(&self, entry: &Entry<'_>) -> bool {
        entry.kind.is_field() && self.has(entry)
    }

    /// The part of an object's context that was written in this life.
    pub(super) fn writes_in(&self, context: &CausalContext) -> CausalContext {
        let mut writes = context.shared_with(&self.writes);
        if let Some(since) = self.since {
            writes.join(&context.above(since.saturating_sub(1)));
        }
        writes
    }
}

/// Reads the heads, and finds the orphans among them.
fn heads<'a>(entries: impl Iterator<Item = Entry<'a>> + Clone) -> Vec<Head> {
    let entries = entries.take_while(|entry| entry.kind.is_summarized());
    let mut heads: Vec<_> = entries.clone().filter(|entry| entry.kind.is_head()).flat_map(Head::read).collect();
    let agreed_us = heads.iter().filter_map(|head| Some(head.lineage.as_ref()?.agreed_us)).max().unwrap_or(0);
    // After an agreed expiry, a TTL mark may be missing only because another replica has reaped it.
    for head in heads.iter_mut().filter(|head| head.span.ttl_mark != 0 && !head.span.has_ended(agreed_us)) {
        if !entries.clone().any(|entry| entry.kind == Kind::TtlMark && entry.dot.counter == head.span.ttl_mark) {
            head.orphan();
        }
    }
    heads
}

/// The head that decides when the first life ends. The heads are sorted by birth.
fn deciding_head(heads: &[Head]) -> Option<&Head> {
    let last_set = heads.iter().reduce(|deciding, next| {
        let takes_over = !deciding.span.has_ended(next.span.born_us) && next.precedence() > deciding.precedence();
        if takes_over { next } else { deciding }
    });
    std::iter::successors(last_set, |deciding| outlasting_head(heads, deciding.span)).last()
}

/// A write after the end of this span that has continued its document.
///
/// Ann sets a TTL of a minute. Bob sets one of an hour at a replica that is cut off, and patches the document two minutes later.
/// If his patch began another life, that would have the old fields except for those that Ann's side has replaced (D5).
fn outlasting_head(heads: &[Head], span: Span) -> Option<&Head> {
    let is_later = |head: &&Head| span.has_ended(head.written_us());
    let continues = |later: &&Head| {
        let creates_document = later.is_orphan || span.has_ended(later.span.born_us);
        let lasts_longer = !later.span.has_ended(span.expires_us);
        let builds_on_this_life = || heads.iter().any(|head| !is_later(&head) && head.shares_writes_with(later));
        !creates_document && lasts_longer && builds_on_this_life()
    };
    heads.iter().filter(is_later).filter(continues).max_by_key(|head| head.precedence())
}

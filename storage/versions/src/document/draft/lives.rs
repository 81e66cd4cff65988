//! What a write does to the [lives](crate::document::life) of its key.

use rondo_simulation::mutant;

use super::Draft;
use crate::document::entries::{self, Entry, Kind};
use crate::document::head::{Head, Lineage, Span};
use crate::document::life::Ended;
use crate::document::{Action, merge, path};
use crate::{CausalContext, Dot};

/// How many ended lives a node keeps that cannot read a quorum. They are the oldest: only those can be known elsewhere.
const ENDED_APART_MAX: usize = 16;
/// How many it keeps otherwise, in case that an absent owner has renewed them. They are the latest.
const ENDED_MAX: usize = 2;

impl<'a> Draft<'a> {
    /// Removes the heads that the write replaces, and the lives whose end is certain.
    pub(super) fn clear_past(&mut self) {
        let (life, uncertain) = (self.life, self.uncertain_lives());
        let heads = || uncertain.iter().flat_map(|ended| &ended.heads);
        for (place, entry) in self.held.iter().enumerate() {
            let stays = match entry.kind {
                Kind::Head | Kind::Deletion => heads().any(|head| head.dot == entry.dot),
                Kind::Term => {
                    heads().map(|head| head.span.term).chain([life.span.term]).any(|it| it == entry.dot.counter)
                }
                Kind::Meta | Kind::Pruned if life.has(entry) => self.is_alive,
                _ if life.has(entry) || !entry.is_replaceable() && entry.kind != Kind::Pruned => true,
                _ if life.all_heads().any(|head| head.claims(entry.dot)) => heads().any(|head| head.claims(entry.dot)),
                // Its head may be on its way.
                _ => self.footing.is_exact && life.since.is_none() && !self.author.is_stable(entry),
            };
            if !stays {
                self.remove(place);
            }
        }
    }

    /// The ended lives that another owner may have renewed.
    fn uncertain_lives(&self) -> Vec<&'a Ended> {
        let may_keep = self.footing.is_exact && !mutant("trusts its own expiry");
        let lives = self.life.ended.iter().filter(|ended| may_keep && ended.expired_us > self.footing.agreed_us);
        if self.footing.has_quorum {
            lives.rev().take(ENDED_MAX).collect()
        } else {
            lives.take(ENDED_APART_MAX).collect()
        }
    }

    /// Whether an expired value stays although the write gives its field another one. An absent owner may have renewed its
    /// life, and that would lack the field once a client deletes the new life (D5).
    pub(super) fn leaves_to_its_life(&self, entry: &Entry<'_>) -> bool {
        let fields = match &self.edit.action {
            Action::Patch(fields) => fields,
            Action::Replace(fields) if self.author.seen.is_some() => fields,
            _ => return false,
        };
        let is_uncertain = self.footing.is_exact && !self.footing.has_quorum && !self.life.has(entry);
        is_uncertain && entry.kind.is_value() && fields.0.kind_at(entry.path).is_some_and(Kind::is_value)
    }

    /// The expired objects of which the write would leave only what an unseen PUT has changed. An absent owner may have renewed
    /// them, so they must stay whole like any other (D5).
    pub(super) fn torn_in_expired_lives(&self) -> Vec<&'a [u8]> {
        let is_expired = |entry: &Entry<'_>| !self.life.has(entry) && self.keeps(entry);
        let saved = merge::saved_entries(self.held, |mark| !self.life.has(mark) && !self.has_seen(mark));
        let mut objects = path::enclosing(saved.into_iter().filter(is_expired).map(|entry| entry.path));
        let is_lost = |entry: &Entry<'_>| is_expired(entry) && self.has_seen(entry);
        objects.retain(|path| self.edit.action.removes_object(path) && entries::has_field(self.held, path, is_lost));
        objects
    }

    /// Adds the head of the write. `context` is that of the object before it.
    pub(super) fn add_head(&mut self, context: &CausalContext) {
        let (author, is_exact) = (self.author, self.footing.is_exact);
        let is_deletion =
            !self.staying().any(|it| self.life.shows(&it)) && !self.added.iter().any(|it| it.kind.is_field());
        let mut span = if is_deletion { self.span_of_deletion() } else { self.span() };
        let is_shortened = span.expires_us != 0 && !self.life.span.has_ended(span.expires_us);
        self.update_endings(is_exact && is_shortened);
        if span.term == 0 && is_exact {
            let is_replaced = |it: &&Entry<'_>| it.kind == Kind::Term && it.dot.counter == self.life.span.term;
            self.held.iter().find(is_replaced).into_iter().for_each(|term| self.discard(term));
            if !is_deletion {
                self.add(&[], Kind::Term, &[]);
                (span.term, self.trace.has_term) = (author.dot.counter, true);
            }
        }
        let lineage = is_exact.then(|| {
            let mut writes =
                if self.is_alive && !is_deletion { self.life.writes_in(context) } else { CausalContext::default() };
            let previous = writes.highest(author.dot.actor);
            let after = if previous == 0 { author.dot.counter - 1 } else { previous.max(author.knows_after) };
            writes.insert_range(after, author.head);
            let twin = self
                .life
                .heads
                .iter()
                .find(|head| head.dot == Dot { counter: previous, ..author.dot } && head.has_twin(&self.receipts));
            let previous = twin.and_then(|head| head.lineage.as_ref()).map_or(previous, |lineage| lineage.previous);
            Lineage { writes, previous, own_expires_us: author.expires_us, agreed_us: self.footing.agreed_us }
        });
        let (dot, modified_us, write_id) = (author.head, author.now_us, author.metadata.write_id);
        let data = Head { dot, is_deletion, modified_us, write_id, span, is_orphan: false, lineage }.data();
        self.added.push(Entry {
            path: &[],
            kind: if is_deletion { Kind::Deletion } else { Kind::Head },
            dot,
            data: &data,
        });
    }

    fn span(&self) -> Span {
        let (author, mut span) = (self.author, self.life.span);
        if !self.is_alive {
            let (born_us, set_at) = (author.now_us.max(self.life.earliest_us()), self.last_set_at());
            span = Span { born_us, since: u64::MAX, set_at, expires_us: author.expires_us, term: 0 };
        }
        // The clock of the creator may have been far ahead.
        span.since = span.since.min(author.dot.counter);
        if self.edit.keeps_lifetime {
            return span;
        }
        let set_at = author.now_us.max(span.set_at.max(self.last_set_at()).saturating_add(1));
        Span { set_at, expires_us: author.expires_us, term: 0, ..span }
    }

    /// A delete passes its time on to the next life, so that no lifetime from before it counts there.
    fn span_of_deletion(&self) -> Span {
        let last = self.last_set_at();
        let set_at = if self.is_alive { self.author.now_us.max(last.saturating_add(1)) } else { last };
        Span { born_us: self.life.earliest_us(), set_at, ..Span::default() }
    }

    fn last_set_at(&self) -> u64 {
        self.life.all_heads().map(|head| head.span.set_at).max().unwrap_or(0)
    }
}

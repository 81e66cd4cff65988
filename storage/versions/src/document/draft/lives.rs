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
/// How many it keeps otherwise, in case that an absent replica has renewed them. They are the latest.
const ENDED_MAX: usize = 2;

impl<'a> Draft<'a> {
    /// Removes the heads that the write replaces, and the lives whose end is certain.
    pub(super) fn clear_past(&mut self) {
        let uncertain = self.uncertain_lives();
        for (place, entry) in self.held.iter().enumerate() {
            if !self.is_still_needed(entry, &uncertain) {
                self.remove(place);
            }
        }
    }

    /// Whether an entry outlasts the clearing of the past. `uncertain`: the ended lives that stay.
    fn is_still_needed(&self, entry: &Entry<'_>, uncertain: &[&Ended]) -> bool {
        let (life, kept_heads) = (self.life, || uncertain.iter().flat_map(|ended| &ended.heads));
        match entry.kind {
            // The new head stands for those of the present life. Only its own heads say which writes an ended life has.
            Kind::Head | Kind::Deletion => kept_heads().any(|head| head.dot == entry.dot),
            // A head without its mark is an orphan, and loses its TTL.
            Kind::TtlMark => kept_heads()
                .map(|head| head.span.ttl_mark)
                .chain([life.span.ttl_mark])
                .any(|it| it == entry.dot.counter),
            // Ann's delete has left the metadata of a concurrent write, but no field. The next document must not show it (D4).
            Kind::Meta | Kind::FieldRemoved if life.has(entry) => self.is_alive,
            _ if life.has(entry) => true,
            // The other marks, and the notes of counters, go by rules of their own.
            kind if !entry.is_replaceable() && kind != Kind::FieldRemoved => true,
            // It belongs to an ended life. If an absent replica has renewed that, readers must get the field back (D4).
            _ if life.all_heads().any(|head| head.claims(entry.dot)) => kept_heads().any(|head| head.claims(entry.dot)),
            _ => self.may_get_a_head(entry),
        }
    }

    /// Whether the head of an entry that no head here claims may still arrive. If the entry went now, its removal would spread, and
    /// the life of that head would lack a field that no client has removed.
    fn may_get_a_head(&self, entry: &Entry<'_>) -> bool {
        let all_heads_name_their_writes = self.footing.is_exact && self.life.since.is_none();
        all_heads_name_their_writes && !self.author.is_stable(entry)
    }

    /// The ended lives that another replica may have renewed.
    fn uncertain_lives(&self) -> Vec<&'a Ended> {
        let may_keep = self.footing.is_exact && !mutant("trusts its own expiry");
        let lives = self.life.ended.iter().filter(|ended| may_keep && ended.expired_us > self.footing.agreed_us);
        if self.footing.has_quorum {
            lives.rev().take(ENDED_MAX).collect()
        } else {
            lives.take(ENDED_APART_MAX).collect()
        }
    }

    /// Whether an expired value stays although the write gives its field another one.
    ///
    /// An absent replica has renewed `{"count":1,"price":3}`. Here it has expired, and Ann patches `price` and then deletes her new
    /// document. If her patch had removed the old `price`, readers would get `{"count":1}` once the renewal arrives (D5).
    pub(super) fn leaves_to_its_life(&self, entry: &Entry<'_>) -> bool {
        let fields = match &self.edit.action {
            Action::Patch(fields) => fields,
            Action::Replace(fields) if self.author.seen.is_some() => fields,
            _ => return false,
        };
        let may_miss_renewal = self.footing.is_exact && !self.footing.has_quorum;
        if !may_miss_renewal || self.life.has(entry) {
            return false;
        }
        entry.kind.is_value() && fields.0.kind_at(entry.path).is_some_and(Kind::is_value)
    }

    /// The expired objects of which the write would leave only what an unseen PUT has changed. An absent replica may have renewed
    /// them, so they must stay whole like any other (D5).
    pub(super) fn torn_in_expired_lives(&self) -> Vec<&'a [u8]> {
        let is_expired = |entry: &Entry<'_>| !self.life.has(entry) && self.keeps(entry);
        let partial = merge::entries_of_partial_puts(self.held, |mark| !self.life.has(mark) && !self.has_seen(mark));
        let mut objects = path::enclosing(partial.into_iter().filter(is_expired).map(|entry| entry.path));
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
        let sets_ttl = span.ttl_mark == 0;
        if sets_ttl && is_exact {
            self.discard_ttl_mark();
            if !is_deletion {
                self.add(&[], Kind::TtlMark, &[]);
                (span.ttl_mark, self.trace.has_ttl_mark) = (author.dot.counter, true);
            }
        }
        let lineage = is_exact.then(|| {
            let continues_life = self.is_alive && !is_deletion;
            self.lineage_after(if continues_life { self.life.writes_in(context) } else { CausalContext::default() })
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

    /// Ends the present TTL. A concurrent patch repeats it in its head, and would otherwise keep it in force: a key that Ann has
    /// deleted and Bob's patch has made anew would expire with the old document (D4).
    fn discard_ttl_mark(&mut self) {
        let is_present = |it: &&Entry<'_>| it.kind == Kind::TtlMark && it.dot.counter == self.life.span.ttl_mark;
        self.held.iter().find(is_present).into_iter().for_each(|mark| self.discard(mark));
    }

    /// The lineage of the write, if its life has had these writes before.
    fn lineage_after(&self, mut writes: CausalContext) -> Lineage {
        let author = self.author;
        let previous = writes.highest(author.dot.actor);
        let after = if previous == 0 { author.dot.counter - 1 } else { previous.max(author.knows_after) };
        writes.insert_range(after, author.head);
        // A client may know the previous write only by its duplicate. So the lineage names the last one without a duplicate.
        let is_previous = |head: &&Head| head.dot == Dot { counter: previous, ..author.dot };
        let with_duplicate =
            self.life.heads.iter().find(|head| is_previous(head) && head.has_duplicate(&self.receipts));
        let previous =
            with_duplicate.and_then(|head| head.lineage.as_ref()).map_or(previous, |lineage| lineage.previous);
        Lineage { writes, previous, own_expires_us: author.expires_us, agreed_us: self.footing.agreed_us }
    }

    /// The span for the head of a write that leaves a field.
    fn span(&self) -> Span {
        let (author, mut span) = (self.author, self.life.span);
        if !self.is_alive {
            let (born_us, set_at) = (author.now_us.max(self.life.earliest_us()), self.last_set_at());
            span = Span { born_us, since: u64::MAX, set_at, expires_us: author.expires_us, ttl_mark: 0 };
        }
        // The clock of the creator may have been far ahead.
        span.since = span.since.min(author.dot.counter);
        if self.edit.keeps_ttl {
            return span;
        }
        let set_at = author.now_us.max(span.set_at.max(self.last_set_at()).saturating_add(1));
        Span { set_at, expires_us: author.expires_us, ttl_mark: 0, ..span }
    }

    /// A delete passes its time on to the next life, so that no TTL from before it counts there.
    fn span_of_deletion(&self) -> Span {
        let last = self.last_set_at();
        let set_at = if self.is_alive { self.author.now_us.max(last.saturating_add(1)) } else { last };
        Span { born_us: self.life.earliest_us(), set_at, ..Span::default() }
    }

    fn last_set_at(&self) -> u64 {
        self.life.all_heads().map(|head| head.span.set_at).max().unwrap_or(0)
    }
}

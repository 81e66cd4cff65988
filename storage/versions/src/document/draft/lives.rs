//! The part of a document's write that deals with the TTL: it drops expired entries, and adds the write's head.
//!
//! A document is stored as *entries*, each a small part of one write, such as the value of one field. A key can expire
//! and be written again, and the writes from one creation to the next expiry are a [life](crate::document::life). A
//! node cannot always be sure that a life has ended:
//!
//! 1. A document is to expire at 10:00. At 9:59 Ann renews it on replica A, which is cut off.
//! 2. At 10:01 Bob writes the key on B. B takes it for expired, so his write begins a new life.
//! 3. A returns. The document has never expired, so readers must get its old fields again.
//!
//! B therefore keeps the entries of such an *uncertain* life, hidden from readers.
//!
//! To tell the lives apart, every write adds a [head](crate::document::head), an entry with two parts:
//!
//! - Its *span* says when the life began and when it expires.
//! - Its *lineage* has the dots of all writes of the life. The head *claims* those writes.
//!
//! In the example, Bob's head begins at 10:01 and claims only his write. The old head, which expires at 10:00, claims
//! the old fields. As long as B keeps both, it can show either life.
//!
//! A write that leaves the TTL alone, such as a patch, repeats the TTL in its head. But a concurrent write may have
//! renewed or deleted the document, and the repeated TTL must then not count. So a write that sets a TTL also adds a
//! small entry, the *TTL mark*, which the next such write or a delete removes. A repeated TTL counts only while its
//! mark exists.
//!
//! These are methods of `Draft`, a document while a write changes it. Every write calls `remove_obsolete_entries` and
//! `add_head`. If the key has never expired, the first only removes the old heads, and the second adds the new one.
//! Everything about ended or uncertain lives is for the rare key that is written again after its expiry.
//!
//! The methods use these fields:
//!
//! | field | meaning |
//! |---|---|
//! | `held` | The entries from before the write. |
//! | `author` | The storage instance that writes, with the write's time, TTL and two dots (`dot`, then `head`). |
//! | `life` | The present life. `life.has` is true for its entries. `life.ended` has the earlier lives, oldest first. |
//! | `is_alive` | Whether the present life has a field. If not, this write creates the document. |
//! | `footing.is_exact` | True from cluster version 8 on, which introduces lineages and TTL marks. |
//! | `footing.has_quorum` | Whether this replica has all that a quorum held, and so any acknowledged renewal. |

use rondo_simulation::mutant;

use super::Draft;
use crate::document::entries::{self, Entry, Kind};
use crate::document::head::{Head, LifeSpan, Lineage};
use crate::document::life::EndedLife;
use crate::document::{Action, merge, path};
use crate::{CausalContext, Dot};

/// How many ended lives a node keeps if it cannot read a quorum (see `uncertain_lives`).
const ENDED_WITHOUT_QUORUM_MAX: usize = 16;
/// How many ended lives a node keeps if it has read a quorum.
const ENDED_MAX: usize = 2;

impl<'a> Draft<'a> {
    /// Removes the heads that the write replaces, and the entries of the lives that have certainly ended.
    pub(super) fn remove_obsolete_entries(&mut self) {
        let uncertain = self.uncertain_lives();
        for (index, entry) in self.held.iter().enumerate() {
            if !self.is_still_needed(entry, &uncertain) {
                self.remove(index);
            }
        }
    }

    /// Whether a stored entry must stay, given that the `uncertain` lives stay.
    fn is_still_needed(&self, entry: &Entry<'_>, uncertain: &[&EndedLife]) -> bool {
        let life = self.life;
        let kept_heads = || uncertain.iter().flat_map(|ended| &ended.heads);

        // The new head replaces the heads of the present life. An ended life keeps its heads, because only they say
        // which writes belong to it.
        if entry.kind.is_head() {
            return kept_heads().any(|head| head.dot == entry.dot);
        }

        // A TTL mark stays while the present life or a kept head refers to it, by the counter of its dot. Without the
        // mark, they would lose their TTL.
        if entry.kind == Kind::TtlMark {
            let counter = entry.dot.counter;
            return counter == life.span.ttl_mark || kept_heads().any(|head| head.span.ttl_mark == counter);
        }

        if life.has(entry) {
            // An entry of the present life stays, with one exception. A delete can leave a concurrent write's user
            // metadata, or its note of a removed field, behind without any field. The document that this write creates
            // must not inherit those (D4).
            let describes_document = matches!(entry.kind, Kind::Meta | Kind::FieldRemoved);
            return self.is_alive || !describes_document;
        }

        // The rest is for the rare entries outside the present life. Only fields, metadata (both `is_replaceable`) and
        // the notes of removed fields expire with their life. All other bookkeeping is removed by rules of its own.
        if !entry.is_replaceable() && entry.kind != Kind::FieldRemoved {
            return true;
        }

        // The entry is not of the present life, so a head that claims it is of an ended one. The entry stays if that
        // life is uncertain: readers must get it back if an absent replica has renewed the TTL (D4).
        if life.all_heads().any(|head| head.claims(entry.dot)) {
            return kept_heads().any(|head| head.claims(entry.dot));
        }

        self.may_get_a_head(entry)
    }

    /// For an entry that no head here claims, whether such a head may still arrive.
    ///
    /// If the entry went now, its removal would spread to the other replicas. Should one of them have a head that
    /// claims it, that life would lack a field that no client has removed.
    fn may_get_a_head(&self, entry: &Entry<'_>) -> bool {
        // If every head lists its writes, the head that lists this one may still be on its way. That is ruled out once
        // every replica has seen the write (`is_stable`).
        //
        // Compatibility: a head from before cluster version 8 has no such list, and sets `life.since`. It claims all
        // writes from that counter on. An unclaimed entry is then simply older than the document, and can go.
        let all_heads_name_their_writes = self.footing.is_exact && self.life.since.is_none();
        all_heads_name_their_writes && !self.author.is_stable(entry)
    }

    /// The ended lives that stay, because another replica may have renewed them.
    fn uncertain_lives(&self) -> Vec<&'a EndedLife> {
        if !self.footing.is_exact {
            return Vec::new();
        }
        if mutant("trusts its own expiry") {
            return Vec::new();
        }

        // All replicas have seen every TTL that was set before `agreed_us`, say 11:00. A life that expired at 10:00
        // could only have been renewed before 10:00, so this replica would know of that. Such a life has certainly
        // ended.
        let uncertain = self.life.ended.iter().filter(|ended| ended.expired_us > self.footing.agreed_us);
        // A key with a short TTL can have many uncertain lives, so their number is limited:
        //
        // - A node that has read a quorum knows every acknowledged renewal. It keeps only the latest few lives, in case
        //   an absent replica has renewed them.
        // - A node without a quorum may be cut off, and keeps more. It keeps the oldest ones, because the other
        //   replicas can have renewed only a life that began before it was cut off.
        if self.footing.has_quorum {
            uncertain.rev().take(ENDED_MAX).collect()
        } else {
            uncertain.take(ENDED_WITHOUT_QUORUM_MAX).collect()
        }
    }

    /// Rare: whether the entry is an expired value that stays, although the write gives its field a new value. That
    /// happens only on a node that could not read a quorum, and so may have missed a renewal:
    ///
    /// 1. An absent replica renews `{"count":1,"price":3}`. Here the document expires.
    /// 2. Ann patches `price`, which creates a new document, and then deletes that document.
    /// 3. If her patch had removed the old `price`, readers would get `{"count":1}` once the renewal arrives (D5).
    pub(super) fn keeps_expired_value(&self, entry: &Entry<'_>) -> bool {
        // Only a patch, or a PUT with a context, writes single fields.
        let fields = match &self.edit.action {
            Action::Patch(fields) => fields,
            Action::Replace(fields) if self.author.seen.is_some() => fields,
            _ => return false,
        };

        let may_miss_renewal = self.footing.is_exact && !self.footing.has_quorum;
        if !may_miss_renewal || self.life.has(entry) {
            return false;
        }

        // Both the entry and the write have a plain value at this path, rather than an object.
        entry.kind.is_value() && fields.0.kind_at(entry.path).is_some_and(Kind::is_value)
    }

    /// Rare: the paths of the expired JSON objects that the write must not remove, because it would *tear* them, that
    /// is, leave only a part of them (D5).
    ///
    /// 1. Ann PUTs `{"count":2,"price":3}`. She has changed only `count`, so her write stores only that member.
    /// 2. The document expires here, but an absent replica has renewed it.
    /// 3. Bob removes the object without having seen Ann's PUT. He removes only what he has seen, which is `price`.
    /// 4. Once the renewal arrives, readers would get `{"count":2}`, which no client has written.
    pub(super) fn torn_in_expired_lives(&self) -> Vec<&'a [u8]> {
        let is_kept_expired = |entry: &Entry<'_>| !self.life.has(entry) && self.keeps(entry);
        let would_be_removed = |entry: &Entry<'_>| is_kept_expired(entry) && self.has_seen(entry);

        // `unseen` has the entries of the expired PUTs that this write's client has not seen, such as Ann's `count`.
        // Find the objects around them.
        let unseen = merge::entries_of_partial_puts(self.held, |mark| !self.life.has(mark) && !self.has_seen(mark));
        let mut objects = path::enclosing(unseen.into_iter().filter(is_kept_expired).map(|entry| entry.path));

        // Keep those that the edit removes as a whole, and from which it would really take a field, such as `price`.
        objects.retain(|object| {
            self.edit.action.removes_object(object) && entries::has_field(self.held, object, would_be_removed)
        });
        objects
    }

    /// Adds the head of the write. `context` is the object's context before the write.
    pub(super) fn add_head(&mut self, context: &CausalContext) {
        let author = self.author;
        let is_exact = self.footing.is_exact;

        // A write that leaves no field counts as a deletion, whatever the client has sent.
        let keeps_field = self.staying().any(|entry| self.life.shows(&entry));
        let is_deletion = !keeps_field && !self.added.iter().any(|entry| entry.kind.is_field());
        let mut span = if is_deletion { self.span_of_deletion() } else { self.span() };

        // The write shortens the TTL if the old one would still run at the new expiry time. That is a risk for
        // counters:
        //
        // 1. A counter is at 10, and this write moves its expiry from 11:00 to 10:00.
        // 2. At 10:30, a replica that has missed the write adds 1, and stores the total 11.
        // 3. That increment belongs to a new life, which must show 1.
        //
        // So `update_endings` then adds entries that note the present totals, to be subtracted after the expiry.
        let shortens_ttl = span.expires_us != 0 && !self.life.span.has_ended(span.expires_us);
        self.update_endings(is_exact && shortens_ttl);

        // `ttl_mark` is the dot counter of the TTL mark. A write that only repeats the present TTL has inherited it.
        // Otherwise it is 0, and the write replaces the mark with its own.
        let sets_ttl = span.ttl_mark == 0;
        if sets_ttl && is_exact {
            self.discard_ttl_mark();
            if !is_deletion {
                self.add(&[], Kind::TtlMark, &[]);
                span.ttl_mark = author.dot.counter;
                self.trace.has_ttl_mark = true;
            }
        }

        let mut lineage = None;
        if is_exact {
            let continues_life = self.is_alive && !is_deletion;
            let earlier_writes = if continues_life { self.life.writes_in(context) } else { CausalContext::default() };
            lineage = Some(self.lineage_after(earlier_writes));
        }

        let head = Head {
            dot: author.head,
            is_deletion,
            modified_us: author.now_us,
            write_id: author.metadata.write_id,
            span,
            is_orphan: false,
            lineage,
        };
        let kind = if is_deletion { Kind::Deletion } else { Kind::Head };
        self.added.push(Entry { path: &[], kind, dot: head.dot, data: &head.data() });
    }

    /// Ends the present TTL, which the head of a concurrent patch would otherwise keep in force.
    ///
    /// 1. Ann deletes a document that has a TTL.
    /// 2. Bob's concurrent patch creates the key again, and its head repeats the old TTL.
    /// 3. If the mark were still there, Bob's document would expire at the time of the old one (D4).
    fn discard_ttl_mark(&mut self) {
        let counter = self.life.span.ttl_mark;
        let mark = self.held.iter().find(|entry| entry.kind == Kind::TtlMark && entry.dot.counter == counter);
        if let Some(mark) = mark {
            self.discard(mark);
        }
    }

    /// The lineage of this write, given the earlier `writes` of its life.
    ///
    /// Besides the writes, it has `previous`: the counter of the head that this instance wrote before in this life, or
    /// 0. From that, a later write can tell whether a client has seen all that the instance did before.
    fn lineage_after(&self, mut writes: CausalContext) -> Lineage {
        let author = self.author;
        let mut previous = writes.highest(author.dot.actor);

        // Add this write to `writes`, as the range of counters above `after` and up to that of the head. Say the write
        // has the counters 9 and 10:
        //
        // - The instance's first write in this life adds just 9 and 10.
        // - If the instance last wrote with 5, this adds 6 to 10, so that all its counters form one range.
        // - But a fallback may have delivered and forgotten its writes up to `knows_after`, say 7. The range must not
        //   claim writes that it does not know, so this adds 8 to 10.
        let after = if previous == 0 { author.dot.counter - 1 } else { previous.max(author.knows_after) };
        writes.insert_range(after, author.head);

        // Rare: the previous request was retried, and another replica has carried it out too. A client may have seen
        // only that duplicate, so the counter here would not tell whether it knows the request. `previous` then goes
        // one write further back.
        let previous_dot = Dot { counter: previous, ..author.dot };
        let duplicated =
            self.life.heads.iter().find(|head| head.dot == previous_dot && head.has_duplicate(&self.receipts));
        if let Some(head) = duplicated
            && let Some(lineage) = &head.lineage
        {
            previous = lineage.previous;
        }

        // `own_expires_us` is the expiry that this write would set if it created the document. It applies if a
        // concurrent write turns out to have ended the TTL that this head repeats. `agreed_us` is the time before which
        // all replicas have seen every TTL.
        Lineage { writes, previous, own_expires_us: author.expires_us, agreed_us: self.footing.agreed_us }
    }

    /// The span for the head of a write that leaves a field. A span has:
    ///
    /// - `born_us` and `since`: the time and the dot counter of the document's creation.
    /// - `expires_us`: when it expires, or 0 for never.
    /// - `set_at`: when that TTL was set. Of concurrent heads, the one with the latest `set_at` decides the expiry.
    /// - `ttl_mark`: the dot counter of the TTL mark. It is 0 for a new TTL, until `add_head` adds a mark.
    fn span(&self) -> LifeSpan {
        let author = self.author;
        // A write to an existing document starts from its span. Any other write begins a new life, no earlier than the
        // last expiry (`earliest_us`).
        //
        // The new life starts with the old `set_at`, not with the present time. Say a patch seems to create the
        // document only because this replica has missed it. With the present time, its TTL would win against the real
        // document's.
        let mut span = if self.is_alive {
            self.life.span
        } else {
            LifeSpan {
                born_us: author.now_us.max(self.life.earliest_us()),
                since: author.dot.counter,
                set_at: self.last_set_at(),
                expires_us: author.expires_us,
                ttl_mark: 0,
            }
        };

        // The life must not begin after this write, even if the clock of the node that created the document was far
        // ahead.
        span.since = span.since.min(author.dot.counter);
        // A patch or an increment without a TTL of its own.
        if self.edit.keeps_ttl {
            return span;
        }

        // The new TTL must count as later than every TTL that this node knows, whatever the clocks say.
        let last_set_at = span.set_at.max(self.last_set_at());
        let set_at = author.now_us.max(last_set_at.saturating_add(1));
        LifeSpan { set_at, expires_us: author.expires_us, ttl_mark: 0, ..span }
    }

    /// The span for the head of a write that leaves no field, such as a delete.
    ///
    /// It has no expiry, and only passes two times on to the next life:
    ///
    /// - `set_at` becomes the time of the delete, so that no TTL from before the delete counts in the next life. If
    ///   there was no document to delete, `set_at` is not changed.
    /// - `born_us` is, despite its name, the last expiry before the delete. The next life begins no earlier.
    fn span_of_deletion(&self) -> LifeSpan {
        let last_set_at = self.last_set_at();
        let set_at = if self.is_alive { self.author.now_us.max(last_set_at.saturating_add(1)) } else { last_set_at };
        LifeSpan { born_us: self.life.earliest_us(), set_at, ..LifeSpan::default() }
    }

    /// When a TTL was last set in any life of the key, in µs since 1970.
    fn last_set_at(&self) -> u64 {
        self.life.all_heads().map(|head| head.span.set_at).max().unwrap_or(0)
    }
}

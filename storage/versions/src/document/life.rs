//! Works out which parts of a stored document are current, and which have expired.
//!
//! A key can expire and be written again, and the new document must inherit nothing from the old one (D4). But the old
//! parts cannot simply be dropped, because another replica may have renewed the TTL in time. So they stay until the
//! replicas agree on the expiry, and readers get only the last *life*: the writes from one creation to the next expiry.
//!
//! A document is stored as *entries*, each with the dot of its write. Those that make up the JSON are its *fields*.
//! Every write also leaves an entry about itself, a [head](super::head). A new head replaces those of the same life
//! that its replica has. So most documents have one head and one life. Several heads arise only from concurrent writes,
//! or from a write after an expiry, and most of this file is for those cases.
//!
//! A head has a *span*: when its life began (`born_us`) and when it expires (`expires_us`). From cluster version 8 on,
//! it also has a *lineage*: the dots of the writes of that life, as far as its replica knew them. Lives are not stored.
//! Every read, write and merge derives them from the heads:
//!
//! 1. At 10:00, Ann creates `{"a":1}` with a TTL of a minute. Her head spans 10:00 to 10:01.
//! 2. At 10:05, Bob patches in `{"b":2}`. His head was written after her span, so there are two lives. Readers get only
//!    the fields in his lineage: `{"b":2}`.
//! 3. A renewal arrives from a replica that was cut off. It was made before 10:01, and its head spans 10:00 to 11:00.
//!    That overlaps Bob's span, so there is one life after all, and readers get `{"a":1,"b":2}`.
//!
//! `Life::of` does this in three steps:
//!
//! 1. `read_heads` decodes the heads, and discards any TTL that a concurrent write has made void.
//! 2. `split_off_ended_lives` finds the expiry of the oldest life (`deciding_head`). If anything was written after
//!    that, the life has ended, and the step is repeated with the later heads.
//! 3. The remaining heads are the last life, and their lineages say which writes belong to it (`add_writes_of`).
//!
//! Throughout, `span.has_ended(t)` means that the span has an expiry, and that it is at or before the time `t`.

use std::cmp::Reverse;

use super::entries::{Entry, Kind};
use super::head::{Head, LifeSpan};
use crate::{CausalContext, Dot};

/// The last life of a key, and the heads of the lives before it.
#[derive(Debug, Default)]
pub(super) struct Life {
    /// When the life began (`born_us`), and when it expires (`expires_us`, 0 for never). `span.since` is its beginning
    /// as a dot counter. Unlike the field `since` below, it is always set.
    pub(super) span: LifeSpan,
    /// The writes of this life, as far as the lineages of its heads list them.
    pub(super) writes: CausalContext,
    /// Only for heads from before cluster version 8, which have no lineage. All writes from this dot counter on then
    /// belong to the life, in addition to `writes`. A dot counter is close to the time of its write in µs.
    pub(super) since: Option<u64>,
    /// The heads of the last life, and all heads of deletes.
    pub(super) heads: Vec<Head>,
    /// The earlier lives, the oldest first.
    pub(super) ended: Vec<EndedLife>,
}

/// An expired predecessor of the document.
#[derive(Debug)]
pub(super) struct EndedLife {
    pub(super) expired_us: u64,
    pub(super) heads: Vec<Head>,
}

impl Life {
    /// Divides the heads among these sorted entries into lives.
    pub(super) fn of<'a>(entries: impl Iterator<Item = Entry<'a>> + Clone) -> Self {
        let mut unassigned = read_heads(entries);
        let has_no_lineage = unassigned.iter().all(|head| head.lineage.is_none());

        // The head of a write that has left no field is a *deletion*. It has no lifetime of its own, so it takes no
        // part in the division, and is kept with the last life.
        let deletions = unassigned.extract_if(.., |head| head.is_deletion).collect();
        let mut life = Self { heads: deletions, ..Self::default() };
        // Despite its name, `deleted_us` is an expiry time: the latest one that a delete has followed, or 0. A deletion
        // keeps that in its `born_us`. If a document expires at 10:01 and is deleted at 10:05, `deleted_us` is 10:01.
        // It shows that the life which expires at 10:01 has ended, although no new one follows.
        let deleted_us = life.heads.iter().map(|deletion| deletion.span.born_us).max().unwrap_or(0);

        // Compatibility: if no head has a lineage, nodes of release 0.2 may hold the document too. This branch follows
        // their rule, so that all nodes show the same fields.
        if has_no_lineage {
            // Their rule has no ended lives. It ignores the heads that had expired by the last write, so these go
            // straight to `life.heads`, without adding their writes to the life. If that leaves no head, all writes
            // count (`since` = 0).
            let last_write_us = unassigned.iter().map(|head| head.modified_us).max().unwrap_or(0);
            life.heads.extend(unassigned.extract_if(.., |head| head.span.has_ended(last_write_us)));
            if unassigned.is_empty() {
                life.since = Some(0);
            }
        }

        life.split_off_ended_lives(&mut unassigned, deleted_us);

        // The remaining heads make up the last life.
        for head in &unassigned {
            life.add_writes_of(head);
        }
        life.heads.append(&mut unassigned);
        life
    }

    /// Moves the heads of ended lives from `heads` to `self.ended`, oldest first. Then sets the span of the last life,
    /// if any heads are left. `deleted_us` is the latest expiry that a delete is known to have followed, or 0.
    ///
    /// This does not look at the clock: a life has ended only if a write has followed its expiry. So the last life may
    /// have expired too, which `at` deals with. In step 2 of the example at the top, the first pass moves Ann's head,
    /// and the second finds that Bob's is the last life.
    fn split_off_ended_lives(&mut self, heads: &mut Vec<Head>, deleted_us: u64) {
        // The oldest life comes first. Among heads with the same beginning, the one whose TTL was set last comes first.
        heads.sort_by_key(|head| (head.span.born_us, Reverse(head.precedence())));

        // Each pass looks at the oldest life that is left in `heads`. Its *deciding* head is the one whose expiry
        // counts.
        while let Some(deciding) = deciding_head(heads) {
            let span = deciding.span;
            let deciding_dot = deciding.dot;
            // `written_us` is the time of the head's write. The deciding head always belongs to its own life, even if
            // its expiry had already passed when it was written.
            let is_after_expiry = |head: &Head| head.dot != deciding_dot && span.has_ended(head.written_us());

            // Any write after the expiry shows that the life has ended: one that has begun the next life, or a delete.
            let has_ended = heads.iter().any(is_after_expiry) || span.has_ended(deleted_us);
            if !has_ended {
                // This is the last life. It has the expiry of the deciding head and the earliest beginning of any head,
                // but it cannot begin before the previous life has expired.
                let born_us = heads[0].span.born_us.max(self.earliest_us());
                let since = heads.iter().fold(span.since, |since, head| since.min(head.span.since));
                self.span = LifeSpan { born_us, since, ..span };
                return;
            }

            // The heads written before the expiry make up the ended life. The loop goes on with the later heads.
            let ended: Vec<_> = heads.extract_if(.., |head| !is_after_expiry(head)).collect();
            assert!(!ended.is_empty(), "the deciding head belongs to its own life, so the loop ends");
            self.ended.push(EndedLife { expired_us: span.expires_us, heads: ended });
        }
    }

    /// Adds the writes of a head's lineage to this life. For a head without a lineage, it adds all writes from the dot
    /// counter `span.since` on.
    fn add_writes_of(&mut self, head: &Head) {
        let Some(lineage) = &head.lineage else {
            let since = self.since.unwrap_or(u64::MAX);
            self.since = Some(since.min(head.span.since));
            return;
        };

        // Rare: an *orphan* is a head whose TTL a concurrent write has replaced (see `read_heads`). It counts as a new
        // document, so its lineage must not bring the writes of ended lives into this one (D4):
        // 1. Ann shortens the TTL, and the document expires.
        // 2. Bob patches the document at a replica that has missed that, so his lineage lists the old writes.
        // 3. If those counted as part of his life, readers would get the expired fields back.
        let mut writes = lineage.writes.clone();
        if head.is_orphan {
            let ended_heads = self.ended.iter().flat_map(|ended| &ended.heads);
            for ended in ended_heads.filter_map(|head| head.lineage.as_ref()) {
                writes.subtract(&ended.writes);
            }
        }
        self.writes.join(&writes);
    }

    /// The life that a write at this time finds. If the last life has expired by then, it is moved to `ended`, and the
    /// result has no writes.
    pub(super) fn at(mut self, now_us: u64) -> Self {
        if !self.span.has_ended(now_us) {
            return self;
        }

        let heads = self.heads.extract_if(.., |head| !head.is_deletion).collect();
        self.ended.push(EndedLife { expired_us: self.span.expires_us, heads });
        Self { heads: self.heads, ended: self.ended, ..Self::default() }
    }

    /// The earliest time at which this life can have begun: the last expiry before it, in µs since 1970.
    pub(super) fn earliest_us(&self) -> u64 {
        self.ended.iter().map(|ended| ended.expired_us).max().unwrap_or(0)
    }

    /// The heads of all lives.
    pub(super) fn all_heads(&self) -> impl Iterator<Item = &Head> {
        self.heads.iter().chain(self.ended.iter().flat_map(|ended| &ended.heads))
    }

    /// Whether the entry, of any kind, was written in this life.
    pub(super) fn has(&self, entry: &Entry<'_>) -> bool {
        self.since.is_some_and(|since| entry.dot.counter >= since) || self.writes.contains(entry.dot)
    }

    /// Whether the write with this dot is in the lineage of an earlier life, and not in this life. Heads without a
    /// lineage are ignored. They only say where their writes begin, so they would match the writes of later lives too.
    pub(super) fn is_from_ended_life(&self, dot: Dot) -> bool {
        if self.writes.contains(dot) {
            return false;
        }
        let mut ended_heads = self.ended.iter().flat_map(|ended| &ended.heads);
        ended_heads.any(|head| head.lineage.is_some() && head.claims(dot))
    }

    /// Whether readers get the entry: it is part of the JSON, and was written in this life.
    pub(super) fn shows(&self, entry: &Entry<'_>) -> bool {
        entry.kind.is_field() && self.has(entry)
    }

    /// The dots in `context`, the causal context of the key's row, that were written in this life.
    pub(super) fn writes_in(&self, context: &CausalContext) -> CausalContext {
        let mut writes = context.shared_with(&self.writes);
        if let Some(since) = self.since {
            writes.join(&context.above(since.saturating_sub(1)));
        }
        writes
    }
}

/// Decodes the heads, and finds the *orphans* among them: those that repeat a TTL which is no longer in force.
///
/// 1. Ann creates a document that expires at 10:00. A write that sets a TTL also leaves an entry called a *TTL mark*.
/// 2. Bob patches it. A patch leaves the TTL alone, so his head repeats "expires at 10:00", and names Ann's mark.
/// 3. Concurrently, Eve deletes the document or sets another TTL. Either removes the mark.
/// 4. After the merge, Bob's head names a mark that is missing. His field must not expire with Ann's TTL, so his head
///    becomes an orphan, and counts as if his write had created the document.
fn read_heads<'a>(entries: impl Iterator<Item = Entry<'a>> + Clone) -> Vec<Head> {
    // `is_summarized` is true for heads and TTL marks. They sort before all other entries.
    let heads_and_marks = entries.take_while(|entry| entry.kind.is_summarized());
    let mut heads: Vec<_> = heads_and_marks.clone().filter(|entry| entry.kind.is_head()).flat_map(Head::read).collect();

    // `agreed_us` is a time before which all replicas are known to have seen every TTL that was set. A document that
    // had expired by then cannot have been renewed in time elsewhere, so replicas may have reaped it.
    let lineages = heads.iter().filter_map(|head| head.lineage.as_ref());
    let agreed_us = lineages.map(|lineage| lineage.agreed_us).max().unwrap_or(0);

    for head in &mut heads {
        // Two kinds of head cannot become orphans:
        //
        // - One that names no mark. `ttl_mark` is the mark's dot counter, or 0.
        // - One that had expired by `agreed_us`. Its mark may have been reaped, so a missing mark does not show a
        //   concurrent write.
        if head.span.ttl_mark == 0 || head.span.has_ended(agreed_us) {
            continue;
        }

        let is_its_mark = |entry: Entry<'_>| entry.kind == Kind::TtlMark && entry.dot.counter == head.span.ttl_mark;
        if !heads_and_marks.clone().any(is_its_mark) {
            // This also replaces the head's span. The new one begins at the head's own write, and has the TTL that the
            // write would have given a new document.
            head.make_orphan();
        }
    }
    heads
}

/// The head that decides when the oldest life among these heads ends. The heads are sorted by the start of their span.
///
/// Take the spans 10:00 to 10:01 (Ann's) and 10:05 to 10:06 (Bob's). They do not overlap, so Ann's head decides. If
/// there is also a renewal with 10:00 to 11:00, that decides instead of hers. It overlaps Bob's span, so the two then
/// compete, and the TTL that was set last wins.
fn deciding_head(heads: &[Head]) -> Option<&Head> {
    let (mut deciding, later_heads) = heads.split_first()?;

    // A head that began before the current choice expires is of the same life. Of the two, the one whose TTL was set
    // last has the higher `precedence`, and wins. A renewal can thus extend the life to overlap further heads.
    for next in later_heads {
        let overlaps = !deciding.span.has_ended(next.span.born_us);
        if overlaps && next.precedence() > deciding.precedence() {
            deciding = next;
        }
    }

    // Rare: the document was still being written after that expiry, on a replica that knew a longer TTL. Each pass
    // chooses a later expiry, so the loop ends.
    while let Some(outlasting) = outlasting_head(heads, deciding.span) {
        deciding = outlasting;
    }
    Some(deciding)
}

/// Finds a head that was written after the end of this span, but continues the same document under a longer TTL. That
/// TTL then counts, even if the shorter one was set later:
///
/// 1. At 10:00, Bob sets a TTL of an hour, at a replica that is cut off.
/// 2. At 10:01, Ann sets a TTL of a minute at another replica, and replaces the field `a`. Her TTL is the later one, so
///    the document would expire at 10:02.
/// 3. At 10:05, Bob patches the document at his replica, where it is still alive.
/// 4. If Ann's TTL counted, his patch would begin another life. That life would have all old fields, which his lineage
///    lists, except `a`: the old `a` is replaced, and Ann's new one has expired. Readers would get only a part of an
///    object (D5).
fn outlasting_head(heads: &[Head], span: LifeSpan) -> Option<&Head> {
    let is_after_expiry = |head: &Head| span.has_ended(head.written_us());

    let continues_life = |later: &&Head| {
        // A head whose own span begins after the expiry has created a new document, and an orphan counts as that too.
        let creates_document = later.is_orphan || span.has_ended(later.span.born_us);
        // True if `later` expires after `span` does, or never.
        let lasts_longer = !later.span.has_ended(span.expires_us);
        if creates_document || !lasts_longer {
            return false;
        }
        // It is the same document if its lineage shares a write with that of a head from before the expiry.
        heads.iter().any(|head| !is_after_expiry(head) && head.shares_writes_with(later))
    };

    heads.iter().filter(|head| is_after_expiry(head)).filter(continues_life).max_by_key(|head| head.precedence())
}

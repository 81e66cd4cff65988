//! Makes the duplicate attempts of one request count as one write to a document (V11, `docs/internals/retries.md`).
//!
//! A document is stored as *entries*, such as the value of one field, each with a path and a dot. If a client retries
//! at another replica, both replicas can carry out the request. These two *attempts* are *duplicates* of each other:
//! each writes its own entries under its own dots, and leaves a [receipt](crate::receipts) with the request's id. That
//! is harmless until a client replaces the entries of only one attempt:
//!
//! 1. Both n1 and n2 carry out Ann's PUT of `{"price":3}`.
//! 2. Bob reads it at n1, and sets `price` to 4 there. That removes the entry of n1's attempt.
//! 3. The copies merge. n1 has never seen the entry of n2's attempt, so 3 would come back as a conflict beside 4.
//!
//! The two entries for `price` are *counterparts*: attempts of one request have written them at the same path. The rule
//! is that an entry goes if its counterpart was replaced. The file has three independent parts:
//!
//! - [`drop_replaced`] applies the rule in a merge. It takes most of the file.
//! - [`dots_of_seen_requests`] lets a write apply the rule.
//! - [`Object::redundant_heads`] keeps a duplicate from changing the ETag.
//!
//! A merge applies the rule in both directions. For the one that matters in step 3, the names in the code are:
//!
//! ```text
//! `side`        n2's copy, from which entries may have to go
//! `attempt`     n2's attempt, whose 3 is still in `side`
//! `other`       n1's copy, which has not seen `attempt`
//! `duplicate`   n1's attempt, whose 3 is missing from `other`
//! ```
//!
//! Each attempt takes two consecutive dots, say n1:7 and n1:8. Its *head*, the one entry that stands for the whole
//! write, has n1:8, and so has its receipt. All its other entries have n1:7, which `fields_dot` computes from n1:8.
//!
//! `receipts.duplicates()` yields one slice of receipts for each request that has several attempts. Usually there is no
//! such request, and nothing in this file has any effect.

use rondo_simulation::{mutant, reached};

use super::Document;
use super::counter::{self, Counter};
use super::entries::{self, Entry, Kind};
use super::head::{Head, fields_dot};
use super::life::Life;
use super::merge::MergeSide;
use crate::{CausalContext, Dot, Object, Receipt, Receipts};

/// How much an attempt has written. It is stored in the attempt's receipt.
///
/// Attempts can write different entries, depending on what their coordinators held. An entry that an attempt never
/// wrote must not be mistaken for one that was replaced.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct AttemptExtent {
    /// The number of values written. In the receipt of an increment, the field has another use, which this file
    /// ignores.
    pub(super) extent: u64,
    /// Whether the attempt has set a TTL, and so has written the entry that keeps it in force (`Kind::TtlMark`).
    pub(super) has_ttl_mark: bool,
}

impl AttemptExtent {
    /// Reads the extent that `encode` has packed into the `trace` field of a receipt.
    pub(super) fn of(receipt: &Receipt) -> Self {
        Self { extent: receipt.trace >> 1, has_ttl_mark: receipt.trace & 1 == 1 }
    }

    pub(super) fn encode(self) -> u64 {
        self.extent << 1 | u64::from(self.has_ttl_mark)
    }
}

/// An attempt that only one side of a merge has seen, while the other side has seen a duplicate of it. In the example
/// above, it is the attempt at n2, and `replaced` has its entry for `price`.
struct UnseenAttempt<'a> {
    receipt: Receipt,
    /// The attempts of the same request that the other side has seen.
    duplicates: Vec<Receipt>,
    /// Those of its values, metadata and TTL mark whose counterparts the other side has replaced. Sorted.
    replaced: Vec<Entry<'a>>,
}

/// Removes from `merged` the entries whose counterparts either side has replaced. In the rare race that `outlasts`
/// describes, it also changes `receipts`.
///
/// `own` and `theirs` are the entries and contexts of the two copies. `merged` is the result of their ordinary merge,
/// and `receipts` has the receipts of both.
pub(super) fn drop_replaced(
    merged: &mut Vec<Entry<'_>>,
    own: MergeSide<'_>,
    theirs: MergeSide<'_>,
    receipts: &mut Receipts,
) {
    // If one copy has seen all writes of the other, it has seen both attempts, and has applied the rule already.
    if own.context.covers(theirs.context) || theirs.context.covers(own.context) {
        return;
    }
    if mutant("keeps replaced duplicates") {
        return;
    }

    let own_attempts = unseen_attempts(own, theirs, receipts);
    let their_attempts = unseen_attempts(theirs, own, receipts);
    drop_attempts(merged, &own_attempts, &their_attempts, theirs, receipts);
    drop_attempts(merged, &their_attempts, &own_attempts, own, receipts);
}

/// Drops the entries of one side's `attempts` whose counterparts `other` has replaced. `other_attempts` are the
/// attempts that only `other` has seen.
fn drop_attempts(
    merged: &mut Vec<Entry<'_>>,
    attempts: &[UnseenAttempt<'_>],
    other_attempts: &[UnseenAttempt<'_>],
    other: MergeSide<'_>,
    receipts: &mut Receipts,
) {
    // The latest attempt goes first. A JSON object is dropped only once it has no members, and its last member may come
    // from a later attempt than the object itself.
    for attempt in attempts.iter().rev() {
        if other_attempts.iter().any(|concurrent| attempt.outlasts(concurrent)) {
            // Rare: the attempt must stay, or no value would be left. The receipts of the request's other attempts are
            // marked as *superseded*. Later merges then ignore that their entries are missing, and keep this attempt
            // too.
            receipts.supersede(attempt.receipt.id, attempt.receipt.dot);
        } else {
            attempt.drop_from(merged, other, receipts);
        }
    }
}

/// The attempts that `other` has not seen, although it has seen another attempt of the same request. Their entries are
/// taken from `side`.
fn unseen_attempts<'a>(side: MergeSide<'a>, other: MergeSide<'_>, receipts: &Receipts) -> Vec<UnseenAttempt<'a>> {
    let mut unseen = Vec::new();
    for attempts in receipts.duplicates() {
        // The duplicates are the attempts that `other` has seen. One that an earlier merge has marked as superseded is
        // left out: that merge has decided to keep another attempt in its place (see `drop_attempts`).
        let counts_there = |attempt: &Receipt| other.context.contains(attempt.dot) && !attempt.is_superseded;
        let duplicates: Vec<_> = attempts.iter().copied().filter(counts_there).collect();
        if duplicates.is_empty() {
            continue;
        }

        for &receipt in attempts.iter().filter(|attempt| !other.context.contains(attempt.dot)) {
            // The attempt's entries have the dot just before that of its receipt (`fields_dot`).
            let written = side.entries.iter().copied().filter(|entry| entry.dot == fields_dot(receipt.dot));
            let is_replaced = |entry: &Entry<'_>| {
                duplicates.iter().any(|duplicate| has_lost_counterpart(other, duplicate, entry, &receipt))
            };
            let replaced = written.filter(is_replaced).collect();
            unseen.push(UnseenAttempt { receipt, duplicates: duplicates.clone(), replaced });
        }
    }
    unseen
}

/// Whether `duplicate` has written the counterpart of `entry`, and that counterpart has been replaced since. `entry` is
/// from `attempt`.
///
/// Unlike elsewhere in this file, `side` is the copy that has seen `duplicate`: n1's in the example at the top.
fn has_lost_counterpart(side: MergeSide<'_>, duplicate: &Receipt, entry: &Entry<'_>, attempt: &Receipt) -> bool {
    // A missing counterpart was either replaced or never written, because a PUT writes only the values that its
    // coordinator finds changed. A receipt has only the number of those values (`extent`), and not their paths. So this
    // is a guess, for an `attempt` that wrote 3 values:
    //
    // - `duplicate` wrote 3 or more: it is taken to have written this value too.
    // - It wrote fewer: it may have left this one out, so the value stays.
    //
    // Kinds other than values, metadata and the TTL mark give false. `drop_from` deals with objects and increments.
    let was_written = match entry.kind {
        Kind::TtlMark => AttemptExtent::of(duplicate).has_ttl_mark,
        Kind::Meta => true,
        kind => kind.is_value() && AttemptExtent::of(duplicate).extent >= AttemptExtent::of(attempt).extent,
    };
    if !was_written {
        return false;
    }

    let is_counterpart = |other: &Entry<'_>| {
        let is_alike = other.kind == entry.kind || (other.kind.is_value() && entry.kind.is_value());
        other.dot == fields_dot(duplicate.dot) && is_alike
    };
    !entries::at(side.entries, entry.path).iter().any(is_counterpart)
}

impl UnseenAttempt<'_> {
    /// Whether this attempt stays although the other side has replaced its duplicate. `concurrent` is an attempt that
    /// only the other side has seen.
    ///
    /// 1. n1 carries out Ann's PUT of `price`, and then Bob's, which replaces it.
    /// 2. n2 carries out other attempts of the same two requests in the opposite order.
    /// 3. In the merge, both remaining values have a replaced counterpart. Readers would get no `price` at all.
    ///
    /// So if the replaced entries of two requests overlap, the attempt with the later dot stays.
    fn outlasts(&self, concurrent: &Self) -> bool {
        if self.receipt.id == concurrent.receipt.id {
            return false;
        }

        let rank = |attempt: &Self| (attempt.receipt.dot.counter, attempt.receipt.dot.actor);
        if rank(self) <= rank(concurrent) {
            return false;
        }

        // Two paths overlap if they are equal, or if one is inside the other.
        let overlap = |one: &[u8], other: &[u8]| one.starts_with(other) || other.starts_with(one);
        self.replaced.iter().any(|own| concurrent.replaced.iter().any(|theirs| overlap(own.path, theirs.path)))
    }

    /// Removes the attempt's replaced entries from `merged`. Also removes its JSON objects and its *tallies*, the
    /// entries that sum one storage instance's increments of a counter, if nothing is left in them.
    fn drop_from(&self, merged: &mut Vec<Entry<'_>>, other: MergeSide<'_>, receipts: &Receipts) {
        if !self.replaced.is_empty() {
            reached("replaced duplicates of documents");
        }
        merged.retain(|entry| self.replaced.binary_search(entry).is_err());

        // Look at the attempt's remaining entries. Members sort after their object, so going backwards decides on them
        // first.
        for index in (0..merged.len()).rev() {
            let entry = merged[index];
            if entry.dot != fields_dot(self.receipt.dot) {
                continue;
            }

            let is_empty = match entry.kind {
                Kind::Object => self.is_emptied(entry, merged, other),
                Kind::Tally => self.is_emptied_tally(entry, entries::at(merged, entry.path), receipts),
                _ => false,
            };
            if is_empty {
                merged.remove(index);
            }
        }
    }

    /// Whether an object of this attempt would only come back empty.
    ///
    /// 1. Two replicas carry out Ann's PUT, and Bob deletes the document at one of them.
    /// 2. In the merge, the values of the other attempt go with their duplicates.
    /// 3. If that attempt's object stayed, readers would get `{}` instead of a 404.
    fn is_emptied(&self, object: Entry<'_>, merged: &[Entry<'_>], other: MergeSide<'_>) -> bool {
        // The entries are sorted by path, so `members` is the range of those below the object, after the ones at its
        // own path. The object stays if it has a member that `other` has not seen, and so cannot have removed.
        let members = entries::range_at(merged, object.path).end..entries::range_within(merged, object.path).end;
        let has_new_member =
            merged[members].iter().any(|entry| entry.kind.is_field() && !other.context.contains(entry.dot));
        if has_new_member {
            return false;
        }

        // It also stays if `other` still has its counterpart.
        let is_duplicate =
            |entry: &Entry<'_>| self.duplicates.iter().any(|duplicate| fields_dot(duplicate.dot) == entry.dot);
        let there = entries::at(other.entries, object.path);
        let other_still_has_object = there.iter().any(|entry| entry.kind == Kind::Object && is_duplicate(entry));
        !other_still_has_object
    }

    /// Whether this attempt is an increment whose tally would only bring a removed counter back as 0.
    ///
    /// 1. Both n1 and n2 carry out Ann's increment by 1. Each adds it to its own tally.
    /// 2. Bob removes the counter at n1.
    /// 3. The increment in n2's tally must not count any more. If the tally stayed, readers would get a counter of 0.
    ///
    /// So it holds if a write has removed a duplicate of the increment, and the counter has the same sum with and
    /// without the tally. The sums differ if the tally includes other increments that still count.
    fn is_emptied_tally(&self, tally: Entry<'_>, at_path: &[Entry<'_>], receipts: &Receipts) -> bool {
        let counter = Counter::of(at_path);
        if !self.duplicates.iter().any(|duplicate| counter.has_removed(duplicate)) {
            return false;
        }

        let without_tally = Vec::from_iter(at_path.iter().copied().filter(|entry| *entry != tally));
        sum_without_duplicates(at_path, receipts, tally.dot)
            == sum_without_duplicates(&without_tally, receipts, tally.dot)
    }
}

/// The sum of the tallies at one path, with each request counted once.
///
/// For each increment that is in two tallies, `voids` makes a temporary entry that subtracts it once. These entries get
/// `dot` only because every entry needs one. The closure of `sum` selects all tallies.
fn sum_without_duplicates(at_path: &[Entry<'_>], receipts: &Receipts, dot: Dot) -> i128 {
    let voids = counter::voids(at_path, receipts, dot);
    let with_voids = Vec::from_iter(at_path.iter().copied().chain(voids.iter()));
    Counter::of(&with_voids).sum(|_| true)
}

/// For each request with duplicates of which a client has seen one attempt, the dots of the entries of all its
/// attempts. The client's write treats these as seen too, and so replaces the counterparts of what it has read.
pub(super) fn dots_of_seen_requests(seen: &CausalContext, receipts: &Receipts) -> CausalContext {
    let is_seen = |attempt: &Receipt| seen.contains(fields_dot(attempt.dot));
    let seen_requests = receipts.duplicates().filter(|attempts| attempts.iter().any(is_seen));
    seen_requests.flatten().map(|attempt| fields_dot(attempt.dot)).collect()
}

impl Object {
    /// The dots of the heads that add nothing to the other heads but a further attempt of a request.
    ///
    /// A *head* is the entry that stands for a whole write. A document has one for each concurrent write, and its ETag
    /// is made from their dots. `life.heads` are those of the document that readers get, as opposed to an expired
    /// predecessor. The ETag leaves out the redundant ones:
    ///
    /// 1. Ann's PUT is carried out at n1, and her retry at n2. She gets the ETag of n2's head.
    /// 2. The head from n1 arrives. The content is the same, but an ETag of both heads would differ.
    /// 3. Ann sends her ETag in `If-Match`, and would get a 412.
    pub(super) fn redundant_heads(&self, document: &Document, life: &Life) -> Vec<Dot> {
        let mut redundant = Vec::new();
        // A *summary* is a copy of the document without its fields, so it cannot show what a head adds.
        if life.heads.len() < 2 || document.summarized.is_some() {
            return redundant;
        }

        // The oldest head is tested first, so the latest of several equivalent heads remains.
        let receipts = self.receipts();
        let mut heads = Vec::from_iter(&life.heads);
        heads.sort_unstable_by_key(|head| (head.dot.counter, head.dot.actor));

        // Only a head whose request was carried out more than once can be redundant. It is so if the other heads, not
        // counting those already found redundant, include all its changes.
        for head in heads.iter().filter(|head| head.has_duplicate(&receipts)) {
            let still_counts = |other: &&Head| other.dot != head.dot && !redundant.contains(&other.dot);
            let others: Vec<&Head> = heads.iter().copied().filter(still_counts).collect();
            if others.is_empty() {
                continue;
            }

            if !document.entries.iter().any(|entry| is_unique_change(entry, head, &others, &receipts)) {
                redundant.push(head.dot);
            }
        }
        redundant
    }
}

/// Whether the entry is a change that `head` includes and that none of the `others` does, not even by a duplicate.
///
/// Say `head` is that of Ann's PUT at n1, and `others` has that of her retry at n2. The `price` from n1 is not unique,
/// because the retry has made the same change. A field that Eve wrote earlier at n1 alone is unique.
fn is_unique_change(entry: Entry<'_>, head: &Head, others: &[&Head], receipts: &Receipts) -> bool {
    // Besides fields, the kinds from `TtlMark` to `Meta` are changes. They record a new TTL, a PUT of only some values,
    // the removal of a field, and the user's metadata.
    let is_change = entry.kind.is_field() || (Kind::TtlMark..=Kind::Meta).contains(&entry.kind);
    if !is_change {
        return false;
    }

    // A head `claims` the dots of its own write and of the earlier writes on which it builds. A dot is *known* if one
    // of the other heads claims it.
    let is_known = |dot| others.iter().any(|other| other.claims(dot));
    if !head.claims(entry.dot) || is_known(entry.dot) {
        return false;
    }

    let has_written_entry = |attempts: &&[Receipt]| attempts.iter().any(|attempt| fields_dot(attempt.dot) == entry.dot);
    let Some(attempts) = receipts.duplicates().find(has_written_entry) else {
        // The entry is from a request that no other replica has carried out.
        return true;
    };

    // From here on, the entry is from a request with several attempts. If it is a tally, it also sums the earlier
    // increments of its storage instance, and is unique if the other heads lack one of those requests.
    if entry.kind == Kind::Tally {
        return !head.are_earlier_requests_known(receipts, is_known);
    }
    // Any other entry is unique only if it is a value, and no other head claims an attempt of its request.
    entry.kind.is_value() && !attempts.iter().any(|attempt| is_known(attempt.dot))
}

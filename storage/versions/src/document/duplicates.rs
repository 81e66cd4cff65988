//! Duplicates: the entries that duplicate attempts of one request have written. They count as one write (V11, `docs/internals/retries.md`).
//!
//! The row's [receipts](crate::receipts) name the attempts. Equal values show no conflict, so all attempts keep their
//! entries until one of them is replaced.

use rondo_simulation::{mutant, reached};

use super::Document;
use super::counter::{self, Counter};
use super::entries::{self, Entry, Kind};
use super::head::{Head, fields_dot};
use super::life::Life;
use super::merge::Side;
use crate::{CausalContext, Dot, Object, Receipt, Receipts};

/// What an attempt has written. That depends on what its coordinator held, and an entry that it never had was not replaced.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Trace {
    /// The number of its values. For an increment: the distance from the first counter of its run.
    pub(super) extent: u64,
    pub(super) has_ttl_mark: bool,
}

impl Trace {
    pub(super) fn of(receipt: &Receipt) -> Self {
        Self { extent: receipt.trace >> 1, has_ttl_mark: receipt.trace & 1 == 1 }
    }

    pub(super) fn encode(self) -> u64 {
        self.extent << 1 | u64::from(self.has_ttl_mark)
    }
}

/// An attempt that only one side of a merge has seen.
struct Attempt<'a> {
    receipt: Receipt,
    /// The attempts of its request that the other side has seen.
    duplicates: Vec<Receipt>,
    /// Its values, metadata and TTL mark, as far as the other side has replaced those of a duplicate. Sorted.
    replaced: Vec<Entry<'a>>,
}

/// Removes from a merge what each side has replaced of another attempt.
pub(super) fn drop_replaced(merged: &mut Vec<Entry<'_>>, own: Side<'_>, theirs: Side<'_>, receipts: &mut Receipts) {
    // A copy that has seen all of the other has been through this.
    if own.context.covers(theirs.context) || theirs.context.covers(own.context) || mutant("keeps replaced duplicates") {
        return;
    }
    // An object may stem from one attempt, and its last member from a later one. So the latest comes first.
    let (here, there) = (attempts(own, theirs, receipts), attempts(theirs, own, receipts));
    for (attempts, concurrent_versions, other) in [(&here, &there, theirs), (&there, &here, own)] {
        for attempt in attempts.iter().rev() {
            if concurrent_versions.iter().any(|concurrent| attempt.outlasts(concurrent)) {
                receipts.supersede(attempt.receipt.id, attempt.receipt.dot);
            } else {
                attempt.drop_from(merged, other, receipts);
            }
        }
    }
}

fn attempts<'a>(side: Side<'a>, other: Side<'_>, receipts: &Receipts) -> Vec<Attempt<'a>> {
    let mut attempts = Vec::new();
    for all in receipts.duplicates() {
        let duplicates: Vec<_> =
            all.iter().copied().filter(|it| other.context.contains(it.dot) && !it.is_superseded).collect();
        for &receipt in all.iter().filter(|it| !other.context.contains(it.dot) && !duplicates.is_empty()) {
            let written = side.entries.iter().copied().filter(|entry| entry.dot == fields_dot(receipt.dot));
            let replaced = written
                .filter(|entry| duplicates.iter().any(|duplicate| has_lost(other, duplicate, entry, &receipt)))
                .collect();
            attempts.push(Attempt { receipt, duplicates: duplicates.clone(), replaced });
        }
    }
    attempts
}

/// Whether `duplicate` has written the counterpart of an entry of `attempt`, and this side has it no longer.
fn has_lost(side: Side<'_>, duplicate: &Receipt, entry: &Entry<'_>, attempt: &Receipt) -> bool {
    let was_written = match entry.kind {
        Kind::TtlMark => Trace::of(duplicate).has_ttl_mark,
        Kind::Meta => true,
        kind => kind.is_value() && Trace::of(duplicate).extent >= Trace::of(attempt).extent,
    };
    let is_alike = |other: &Entry<'_>| other.kind == entry.kind || other.kind.is_value() && entry.kind.is_value();
    was_written
        && !entries::here(side.entries, entry.path).iter().any(|it| it.dot == fields_dot(duplicate.dot) && is_alike(it))
}

impl Attempt<'_> {
    /// Two replicas can carry out two writes in opposite orders, so that each has replaced the other. The later one stays. Otherwise
    /// both would go, and readers would get no value although two were acknowledged.
    fn outlasts(&self, concurrent: &Self) -> bool {
        let rank = |it: &Self| (it.receipt.dot.counter, it.receipt.dot.actor);
        let collides = |own: &Entry<'_>| {
            let overlaps = |it: &Entry<'_>| it.path.starts_with(own.path) || own.path.starts_with(it.path);
            concurrent.replaced.iter().any(overlaps)
        };
        self.receipt.id != concurrent.receipt.id && rank(self) > rank(concurrent) && self.replaced.iter().any(collides)
    }

    fn drop_from(&self, merged: &mut Vec<Entry<'_>>, other: Side<'_>, receipts: &Receipts) {
        self.replaced.iter().take(1).for_each(|_| reached("replaced duplicates of documents"));
        merged.retain(|entry| self.replaced.binary_search(entry).is_err());
        // Members come after their object, so they are decided first.
        for place in (0..merged.len()).rev() {
            let entry = merged[place];
            let is_empty = match entry.kind {
                _ if entry.dot != fields_dot(self.receipt.dot) => false,
                Kind::Object => self.is_emptied(entry, merged, other),
                Kind::Tally => self.leaves_nothing_of(entry, entries::here(merged, entry.path), receipts),
                _ => false,
            };
            if is_empty {
                merged.remove(place);
            }
        }
    }

    /// Whether an object of this attempt would only come back empty. Two replicas have carried out Ann's PUT, and Bob has deleted the
    /// document at one of them. The values of the other attempt go with their duplicates, and readers would get `{}` instead of a 404.
    fn is_emptied(&self, object: Entry<'_>, merged: &[Entry<'_>], other: Side<'_>) -> bool {
        let members = entries::at(merged, object.path).end..entries::within(merged, object.path).end;
        let has_new_member = merged[members].iter().any(|it| it.kind.is_field() && !other.context.contains(it.dot));
        let is_duplicate =
            |entry: &Entry<'_>| self.duplicates.iter().any(|duplicate| fields_dot(duplicate.dot) == entry.dot);
        let has_duplicate_there =
            || entries::here(other.entries, object.path).iter().any(|it| it.kind == Kind::Object && is_duplicate(it));
        !has_new_member && !has_duplicate_there()
    }

    /// Whether a duplicate of this increment was removed, and its tally would only bring the counter back as 0.
    fn leaves_nothing_of(&self, tally: Entry<'_>, here: &[Entry<'_>], receipts: &Receipts) -> bool {
        let sum = |here: &[Entry<'_>]| {
            let voids = counter::voids(here, receipts, tally.dot);
            Counter::of(&Vec::from_iter(here.iter().copied().chain(voids.iter()))).sum(|_| true)
        };
        let (counter, others) = (Counter::of(here), Vec::from_iter(here.iter().copied().filter(|it| *it != tally)));
        self.duplicates.iter().any(|duplicate| counter.has_removed(duplicate)) && sum(here) == sum(&others)
    }
}

/// The dots of the attempts whose duplicates a client has seen.
pub(super) fn of_seen(seen: &CausalContext, receipts: &Receipts) -> CausalContext {
    let attempts = receipts.duplicates().filter(|all| all.iter().any(|it| seen.contains(fields_dot(it.dot)))).flatten();
    attempts.map(|attempt| fields_dot(attempt.dot)).collect()
}

impl Object {
    /// The heads that add nothing to the others but a further attempt of a request. They do not change the ETag. Otherwise a client
    /// that has the answer to its write would get a 412 with that ETag once the other attempt arrives.
    pub(super) fn redundant_heads(&self, document: &Document, life: &Life) -> Vec<Dot> {
        let mut redundant = Vec::new();
        if life.heads.len() < 2 || document.summarized.is_some() {
            return redundant;
        }
        let (receipts, mut heads) = (self.receipts(), Vec::from_iter(&life.heads));
        heads.sort_unstable_by_key(|head| (head.dot.counter, head.dot.actor));
        for head in heads.iter().filter(|head| head.has_duplicate(&receipts)) {
            let others: Vec<&Head> =
                heads.iter().copied().filter(|it| it.dot != head.dot && !redundant.contains(&it.dot)).collect();
            let is_known = |dot| others.iter().any(|other| other.claims(dot));
            let is_news = |entry: Entry<'_>| {
                let is_change = entry.kind.is_field() || (Kind::TtlMark..=Kind::Meta).contains(&entry.kind);
                let is_only_of_this_head = || head.claims(entry.dot) && !is_known(entry.dot);
                if !is_change || !is_only_of_this_head() {
                    return false;
                }
                let has_written_it = |attempts: &&[Receipt]| attempts.iter().any(|it| fields_dot(it.dot) == entry.dot);
                match receipts.duplicates().find(has_written_it) {
                    // It is from a request that no other replica has carried out.
                    None => true,
                    // A tally also has the earlier increments of its instance.
                    Some(_) if entry.kind == Kind::Tally => !head.follows(&receipts, is_known),
                    Some(attempts) => entry.kind.is_value() && !attempts.iter().any(|it| is_known(it.dot)),
                }
            };
            if !others.is_empty() && !document.entries.iter().any(is_news) {
                redundant.push(head.dot);
            }
        }
        redundant
    }
}

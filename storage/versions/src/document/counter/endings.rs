//! Keeps expired increments out of a new document, after a TTL was shortened (D4).
//!
//! Each storage instance adds its increments to a tally of its own. That can carry old increments past an expiry:
//!
//! 1. The tally of n1 is 10. Ann shortens the TTL at n2, and the document expires.
//! 2. n1 has missed the shorter TTL, and adds 1 to the same tally.
//! 3. That write belongs to the key's next document, whose readers would get 11 instead of 1.
//!
//! So the write that shortens a TTL notes the total of each tally in an entry of [`Kind::Ending`]. Once the document
//! has expired, that note counts as [`Kind::Taken`]: its total is subtracted from the tally.
//!
//! The writes from a document's creation to its expiry are a *life*. `life.has` is false for an entry of an expired
//! one.

use std::cell::LazyCell;

use super::{Counter, Taken, Tally};
use crate::document::draft::Draft;
use crate::document::entries::{self, Entry, Kind};
use crate::document::life::Life;
use crate::wire::zigzag;

/// Derives an entry of [`Kind::Taken`] from each note of an expired life, if the note's tally has continued in the
/// present life.
pub(in crate::document) fn taken_by_expiry<'a>(entries: &[Entry<'a>]) -> Vec<Entry<'a>> {
    let life = LazyCell::new(|| Life::of(entries.iter().copied()));
    let mut taken = Vec::new();

    for note in entries.iter().filter(|entry| entry.kind == Kind::Ending && !life.has(entry)) {
        // A note has the same numbers as an entry of `Kind::Taken`, so it is decoded as one. Its `run` identifies the
        // tally.
        let run = Taken::of(*note).run;
        let counter = Counter::of(entries::at(entries, note.path));

        let has_continued = counter.tallies.iter().any(|tally| tally.run == run && life.has(&tally.entry));
        if has_continued {
            taken.push(Entry { kind: Kind::Taken, ..*note });
        }
    }
    taken
}

impl Draft<'_> {
    /// Updates the notes during a write. Removes those that are not needed any more, and notes the tallies of other
    /// instances if the write shortens the TTL.
    pub(in crate::document) fn update_endings(&mut self, shortens_ttl: bool) {
        // `held` has the entries from before the write.
        for entry in self.held {
            if entry.kind == Kind::Ending {
                self.tidy_ending(entry, shortens_ttl);
            } else if shortens_ttl && self.is_counting_tally(entry) {
                self.note_ending(&Tally::of(*entry));
            }
        }
    }

    /// Removes a note if it has served its purpose, or if its tally is gone.
    fn tidy_ending(&mut self, note: &Entry<'_>, shortens_ttl: bool) {
        // The entry that `taken_by_expiry` derives is never stored, because a renewal may still arrive and show that
        // the document did not expire.
        self.discard(&Entry { kind: Kind::Taken, ..*note });

        // Before the expiry, a note is spent if this write makes new ones, or if all replicas know the shorter TTL.
        let is_spent = self.life.has(note) && (shortens_ttl || self.author.is_stable(note));
        if is_spent || !self.counter_at(note.path).has_run(Taken::of(*note).run) {
            self.discard(note);
        }
    }

    fn note_ending(&mut self, tally: &Tally<'_>) {
        // The writing instance (`author`) knows the shorter TTL, so its own tally needs no note.
        if self.author.continues(tally) {
            return;
        }
        let numbers = [tally.run.actor.0, tally.run.origin, tally.entry.dot.counter, zigzag(tally.total)];
        self.add_numbers(tally.entry.path, Kind::Ending, numbers);
    }

    /// Whether the entry is an unexpired tally that the write keeps.
    fn is_counting_tally(&self, entry: &Entry<'_>) -> bool {
        entry.kind == Kind::Tally && self.life.has(entry) && self.keeps(entry)
    }
}

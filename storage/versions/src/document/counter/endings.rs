//! Keeps expired increments out of a new document, after a TTL was shortened (D4).
//!
//! A counter is the sum of its *tallies*. Each storage instance adds its increments to a tally of its own, and that can
//! carry old increments past an expiry:
//!
//! 1. The tally of n1 is 10. Ann shortens the TTL at n2, and the document expires.
//! 2. n1 has missed the shorter TTL, and adds 1 to the same tally.
//! 3. That write belongs to the key's next document, whose readers would get 11 instead of 1.
//!
//! So Ann's write leaves a *note*, an entry of [`Kind::Ending`], which says that n1's tally was at 10
//! (`update_endings`). Once the document has expired, `taken_by_expiry` turns the note into an entry of
//! [`Kind::Taken`], whose total is subtracted from the tally. Readers then get 1.
//!
//! A key's writes from the creation of a document to its expiry are a *life*. In the example, the note is in the
//! expired life, and n1's last increment in the present one. `life.has(entry)` is true for the present life.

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
        // tally: each increment gives a tally a new dot, but its run stays the same.
        let run = Taken::of(*note).run;
        let counter = Counter::of(entries::at(entries, note.path));

        // Without an increment after the expiry, the whole tally has expired, and there is nothing to subtract.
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
        // A `Draft` is a document while a write changes it. `held` has the entries from before the write.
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
        // `held` also includes the entry that `taken_by_expiry` may have derived from this note. It must not be stored,
        // because a renewal may still arrive and show that the document did not expire.
        self.discard(&Entry { kind: Kind::Taken, ..*note });

        // A note of the present life, that is, from before any expiry, is spent in two cases:
        //
        // - This write shortens the TTL again, and so makes new notes.
        // - All replicas have seen the note (`is_stable`). They then know the shorter TTL, and will not continue a
        //   tally beyond it.
        let is_spent = self.life.has(note) && (shortens_ttl || self.author.is_stable(note));
        // `has_run` is false if the counter no longer has the tally that the note is about.
        if is_spent || !self.counter_at(note.path).has_run(Taken::of(*note).run) {
            self.discard(note);
        }
    }

    /// Adds a note with the present total of a tally.
    fn note_ending(&mut self, tally: &Tally<'_>) {
        // `continues`: the tally is that of the storage instance which makes this write (the `author`). That instance
        // knows the shorter TTL, so it will not add to the tally after the expiry, and needs no note.
        if self.author.continues(tally) {
            return;
        }
        // The layout of `Kind::Taken`: the two parts of the run's id, the dot counter of its last increment, and its
        // total, which `zigzag` makes unsigned.
        let numbers = [tally.run.actor.0, tally.run.origin, tally.entry.dot.counter, zigzag(tally.total)];
        self.add_numbers(tally.entry.path, Kind::Ending, numbers);
    }

    /// Whether the entry is an unexpired tally that the write keeps.
    fn is_counting_tally(&self, entry: &Entry<'_>) -> bool {
        entry.kind == Kind::Tally && self.life.has(entry) && self.keeps(entry)
    }
}

//! Ends the increments of a life that was shortened (D4).
//!
//! A replica that has missed the shorter TTL counts on in the same tally, which then reaches into the key's next life. So the
//! write that shortens a TTL notes the total of each tally. Once that life has ended, the note counts as **taken**.

use super::{Counter, Taken, Tally};
use crate::document::draft::Draft;
use crate::document::entries::{self, Entry, Kind};
use crate::document::life::Life;
use crate::wire::zigzag;

/// The entries of [`Kind::Taken`] that follow from the notes of ended lives.
pub(in crate::document) fn ended<'a>(entries: &[Entry<'a>]) -> Vec<Entry<'a>> {
    let life = std::cell::LazyCell::new(|| Life::of(entries.iter().copied()));
    let has_gone_on = |note: &&Entry<'a>| {
        let tallies = Counter::of(entries::here(entries, note.path)).tallies;
        tallies.iter().any(|tally| tally.run == Taken::of(**note).run && life.has(&tally.entry))
    };
    let notes = entries.iter().filter(|entry| entry.kind == Kind::Ending && !life.has(entry));
    notes.filter(has_gone_on).map(|note| Entry { kind: Kind::Taken, ..*note }).collect()
}

impl Draft<'_> {
    /// Notes the tallies of other instances if the write shortens the TTL, and removes the notes that have served.
    pub(in crate::document) fn update_endings(&mut self, is_shortened: bool) {
        for entry in self.held {
            if entry.kind == Kind::Ending {
                // It is derived anew each time, because a renewal may still turn up that joins the two lives.
                self.discard(&Entry { kind: Kind::Taken, ..*entry });
                let is_spent = self.life.has(entry) && (is_shortened || self.author.is_stable(entry));
                if is_spent || !self.counter_at(entry.path).has_run(Taken::of(*entry).run) {
                    self.discard(entry);
                }
            } else if is_shortened && self.is_counting_tally(entry) {
                let tally @ Tally { run, total, .. } = Tally::of(*entry);
                if !self.author.continues(&tally) {
                    let numbers = [run.actor.0, run.origin, entry.dot.counter, zigzag(total)];
                    self.add_numbers(entry.path, Kind::Ending, numbers);
                }
            }
        }
    }

    /// Whether the entry is a tally of the present life that the write leaves.
    fn is_counting_tally(&self, entry: &Entry<'_>) -> bool {
        entry.kind == Kind::Tally && self.life.has(entry) && self.keeps(entry)
    }
}

//! Reads several keys at one instant (N10). Keys that do not change meanwhile cost two rounds of reads, and no sync.

use rondo_simulation::{mutant, reached};
use rondo_storage::store::Operation;
use rondo_storage::versions::Receipt;
use rondo_storage::versions::register::Appearance;

use super::{
    Call, Cause, Ending, Moment, Phase, READ_BYTES_MAX, Reply, Transaction, TransactionAnswer, TransactionFailure, Turn,
};
use crate::Now;
use crate::answer::{Outcome, ReadAnswer};
use crate::register::RegisterAnswer;

/// How many keys of unknown size are read at the same time. Only these can be read in excess of [`READ_BYTES_MAX`].
pub const READS_AT_ONCE: usize = 16;

/// One read of each key.
#[derive(Clone, Debug)]
pub(super) enum Round {
    First,
    /// The keys appeared like this, and the last of them had been read at this time in µs since 1970.
    Second(Vec<Appearance>, u64),
    /// All keys have a check, since this time at the latest.
    Held(u64),
}

impl Transaction {
    /// Reads the next keys of a round, which has these reads so far.
    pub(super) fn read_on(&mut self, round: Round, reads: Vec<ReadAnswer>) -> Turn {
        // Later rounds follow one that has kept within the limit. The quicker they are, the less can change.
        let at_once = if matches!(round, Round::First) { READS_AT_ONCE } else { self.entries.len() };
        let next = (reads.len()..self.entries.len()).take(at_once).collect();
        let is_held = matches!(round, Round::Held(_));
        self.ask(Phase::Reading(round, reads), next, |this, entry| Call {
            is_held,
            ..Call::new(&this.entries[entry].key, Operation::Read)
        })
    }

    pub(super) fn on_reads(
        &mut self,
        replies: Vec<(usize, Reply)>,
        round: Round,
        mut reads: Vec<ReadAnswer>,
        moment: Moment,
    ) -> Turn {
        for (entry, reply) in replies {
            match reply {
                Ok(RegisterAnswer::Read(read)) => reads.push(read),
                other => return self.fail(self.failure(entry, other, Outcome::NotApplied)),
            }
        }
        if reads.iter().map(|read| read.object.values_bytes()).sum::<usize>() > READ_BYTES_MAX {
            return self.fail(TransactionFailure::not_applied(None, Cause::ReadsTooLarge));
        }
        match round {
            _ if reads.len() < self.entries.len() => self.read_on(round, reads),
            Round::First if reads.len() == 1 || mutant("reads several keys once") => {
                Turn::last(Ok(self.read_at(reads, moment.wall_us)))
            }
            Round::First => self.read_on(Round::Second(appearances(&reads), moment.wall_us), Vec::new()),
            Round::Second(first, between_us) => self.compare(&first, reads, between_us, moment.now),
            Round::Held(held_us) => self.abort_home(Ending::Answer(Ok(self.read_at(reads, held_us)))),
        }
    }

    /// If no key has changed, all had these values between the two rounds.
    fn compare(&mut self, first: &[Appearance], second: Vec<ReadAnswer>, between_us: u64, now: Now) -> Turn {
        // A key that was written, deleted and reaped appears as before. The receipt of the delete delays that by its window.
        let is_quick = now < self.began + Now::from_micros(Receipt::window_us(0) / 2);
        let may_hide_writes = !is_quick && first.contains(&Appearance::default());
        if appearances(&second) == first && !may_hide_writes {
            return Turn::last(Ok(self.read_at(second, between_us)));
        }
        reached("reads with checks");
        self.prepare_home(now)
    }

    fn read_at(&self, reads: Vec<ReadAnswer>, now_us: u64) -> TransactionAnswer {
        TransactionAnswer::Read { reads: self.by_line(reads), now_us }
    }
}

fn appearances(reads: &[ReadAnswer]) -> Vec<Appearance> {
    reads.iter().map(|read| read.object.appearance()).collect()
}

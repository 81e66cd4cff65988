//! Reads and checks keys without locking them (N10). Keys that do not change meanwhile cost two rounds of reads, and no sync.
//!
//! This is the validation of Silo (Tu et al., SOSP 2013, section 4.4). If a key appears the same in both rounds, it had that value
//! when the second one began. The transaction held all its intents at that instant, and so takes effect there.

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_simulation::{mutant, reached};
use rondo_storage::versions::register::Appearance;
use rondo_storage::versions::{Conflict, Receipt};

use super::{
    Call, Cause, Ending, Entry, Kind, Moment, Phase, READ_BYTES_MAX, Reply, Transaction, TransactionAnswer,
    TransactionFailure, TransactionStep,
};
use crate::Now;
use crate::answer::{Failure, Outcome, ReadAnswer};
use crate::register::RegisterAnswer;

/// How many keys of unknown size are read at the same time. Only these can be read in excess of [`READ_BYTES_MAX`].
pub const READS_AT_ONCE: usize = 16;

/// A further round of reads is much cheaper than locks, which take four syncs and hold up the writers.
pub const VALIDATIONS_MAX: usize = 3;

/// If more keys than these have changed, the writes are scattered. Other keys would change in the next attempt, so it locks all.
const HOT_KEYS_MAX: usize = 4;

/// The pause before a reader asks again for a key that a writer holds.
const POLLING_PAUSE: Duration = Duration::from_millis(1);

/// The time that another reader gets to lock its remaining keys.
const SHARING_PAUSE: Duration = Duration::from_millis(5);

/// How a key appeared in a round.
#[derive(Clone, Copy, Debug)]
pub(super) struct Observation {
    appearance: Appearance,
    /// When that round began.
    after: Now,
}

impl Observation {
    /// Whether the key has certainly not changed since.
    fn still_holds(&self, appearance: Appearance, now: Now) -> bool {
        // A key that was written, deleted and reaped appears as before. The receipt of the delete delays that by its window.
        let is_recent = now < self.after + Now::from_micros(Receipt::window_us(0) / 2);
        self.appearance == appearance && (is_recent || appearance != Appearance::default())
    }
}

/// One read of each unlocked key, and of every key whose value the client wants.
#[derive(Clone, Debug)]
pub(super) struct Round {
    /// Whether the intents are laid, and the keys are compared with an earlier round.
    validates: bool,
    /// Its time decides which values have expired.
    began: Moment,
    /// The entries that were not asked yet.
    open: Vec<usize>,
    /// The values for the client.
    reads: Vec<ReadAnswer>,
    /// The entries that cannot be validated by reading, and must be locked.
    contended: Vec<usize>,
    /// The entries that have changed since the last round.
    changed: Vec<usize>,
    /// For each validation that this one repeats, the entries that had changed.
    changed_before: Vec<Vec<usize>>,
}

impl Transaction {
    /// Whether the unlocked keys need a read to compare with. A single check does not: it holds at the instant of its read.
    pub(super) fn needs_first_round(&self) -> bool {
        let is_unseen = self.entries.iter().any(|entry| !entry.locks && entry.observation.is_none());
        is_unseen && self.compares()
    }

    fn compares(&self) -> bool {
        let checks = self.entries.iter().filter(|entry| !entry.locks).count();
        self.kind == Kind::Reads || checks > 1 && !mutant("reads several checks once")
    }

    pub(super) fn read_first_round(&mut self, moment: Moment) -> TransactionStep {
        self.read_on(self.round(false, moment), moment)
    }

    /// Reads the intent that keeps a reader from laying its primary.
    pub(super) fn probe(&mut self) -> TransactionStep {
        let look = |this: &Self, entry: usize| Call { is_held: true, ..Call::read(&this.entries[entry].key) };
        self.ask(Phase::Probing, vec![self.primary], look)
    }

    /// Behind a writer, the reader keeps asking for the key, or it would lose its place among the waiters (N14).
    pub(super) fn on_probed(&mut self, reply: Reply, moment: Moment) -> TransactionStep {
        let Ok(RegisterAnswer::Read(read)) = reply else {
            return self.fail(self.failure(self.primary, reply, Outcome::NotApplied));
        };
        match read.object.intent() {
            _ if mutant("shares the locks of writers") => self.read_under_other_locks(moment),
            Some(intent) if !intent.writes() && !intent.is_committed() => self.read_under_other_locks(moment),
            Some(_) => TransactionStep { pause: POLLING_PAUSE, ..self.lock_keys(moment) },
            None => self.lock_keys(moment),
        }
    }

    /// Tries once more without locks. Another reader holds the lowest contended key, so the keys stand still for this one too.
    /// Readers that waited for each other would take turns, and keep the writers out for that long.
    fn read_under_other_locks(&mut self, moment: Moment) -> TransactionStep {
        assert!(!self.holds_primary(), "invariant: a transaction without its primary has no intents (N2)");
        reached("reads under the locks of others");
        self.deferred = self.entries_where(|entry| entry.locks);
        self.entries.iter_mut().for_each(|entry| (entry.locks, entry.observation) = (false, None));
        TransactionStep { pause: SHARING_PAUSE, ..self.begin(moment) }
    }

    /// Reads the unlocked keys while all other keys have their intents.
    pub(super) fn validate(&mut self, moment: Moment) -> TransactionStep {
        let is_prepared = self.entries.iter().all(|entry| entry.locks == entry.held.is_some());
        assert!(is_prepared, "invariant: checks are validated after the intents are laid (N10)");
        self.read_on(self.round(true, moment), moment)
    }

    fn round(&self, validates: bool, began: Moment) -> Round {
        let open = self.entries_where(|entry| !entry.locks || self.kind == Kind::Reads);
        Round {
            validates,
            began,
            open,
            reads: Vec::new(),
            contended: Vec::new(),
            changed: Vec::new(),
            changed_before: Vec::new(),
        }
    }

    /// Reads the next keys of a round, or ends it.
    fn read_on(&mut self, mut round: Round, moment: Moment) -> TransactionStep {
        if round.open.is_empty() {
            return if round.validates { self.on_validated(round, moment) } else { self.on_first_round(round, moment) };
        }
        let at_once = match self.kind {
            // An earlier round has kept within the limit. The quicker this one is, the less can change.
            Kind::Reads if round.validates => round.open.len(),
            Kind::Reads => READS_AT_ONCE,
            Kind::Checks | Kind::Writes => self.terms.checks_at_once,
        };
        let next = round.open.drain(..at_once.min(round.open.len())).collect();
        self.ask(Phase::Reading(round), next, |this, entry| Call {
            is_held: this.entries[entry].held.is_some(),
            waits: this.held_after(entry).is_empty() || mutant("validates with higher keys"),
            ..Call::read(&this.entries[entry].key)
        })
    }

    pub(super) fn on_reads(
        &mut self,
        mut replies: Vec<(usize, Reply)>,
        mut round: Round,
        moment: Moment,
    ) -> TransactionStep {
        if self.kind != Kind::Reads {
            // So that a refusal names the first line.
            replies.sort_by_key(|(entry, _)| self.entries[*entry].line);
        }
        for (entry, reply) in replies {
            let read = match reply {
                Ok(RegisterAnswer::Read(read)) => read,
                // Waiting could close a circle (N7), for example with a transaction that checks a key of this one.
                Err(Failure::Locked(_)) if !self.held_after(entry).is_empty() => {
                    round.contended.push(entry);
                    continue;
                }
                other => return self.fail(self.failure(entry, other, Outcome::NotApplied)),
            };
            if self.kind != Kind::Reads && !self.terms.knows_time && read.object.expiries_us().next().is_some() {
                round.contended.push(entry);
                continue;
            }
            if let Some(refusal) = self.entries[entry].refusal(&read, round.began.wall_us) {
                return self.abort(Ending::Refused(self.failure(entry, Err(refusal), Outcome::NotApplied)), moment);
            }
            self.note_observation(entry, read.object.appearance(), &mut round, moment.now);
            round.reads.extend((self.kind == Kind::Reads).then_some(read));
        }
        if round.reads.iter().map(|read| read.object.values_bytes()).sum::<usize>() > READ_BYTES_MAX {
            return self.fail(TransactionFailure::not_applied(None, Cause::ReadsTooLarge));
        }
        self.read_on(round, moment)
    }

    fn note_observation(&mut self, entry: usize, appearance: Appearance, round: &mut Round, now: Now) {
        let is_compared = round.validates && !self.entries[entry].locks && self.compares();
        let earlier = self.entries[entry].observation.replace(Observation { appearance, after: round.began.now });
        if is_compared && !earlier.is_some_and(|earlier| earlier.still_holds(appearance, now)) {
            round.changed.push(entry);
        }
    }

    fn on_first_round(&mut self, round: Round, moment: Moment) -> TransactionStep {
        round.contended.iter().for_each(|&entry| self.entries[entry].locks = true);
        let is_enough = self.entries.len() == 1 || mutant("reads several keys once");
        if self.kind == Kind::Reads && is_enough {
            return TransactionStep::last(Ok(self.read_at(round.reads, moment.wall_us)));
        }
        self.lock_keys(moment)
    }

    fn on_validated(&mut self, round: Round, moment: Moment) -> TransactionStep {
        if !round.contended.is_empty() || !round.changed.is_empty() {
            return self.on_invalidated(round, moment);
        }
        match self.kind {
            Kind::Reads => self.abort(Ending::Answer(Ok(self.read_at(round.reads, round.began.wall_us))), moment),
            Kind::Checks => self.abort(Ending::Answer(Ok(TransactionAnswer::Written(self.results()))), moment),
            Kind::Writes if moment.now >= self.deadline => {
                self.fail(TransactionFailure::not_applied(None, Cause::Contended))
            }
            Kind::Writes => self.commit(false),
        }
    }

    /// Reads once more, or chooses the keys that the next attempt locks.
    fn on_invalidated(&mut self, round: Round, moment: Moment) -> TransactionStep {
        let Round { contended, changed, mut changed_before, .. } = round;
        changed_before.push(changed);
        if contended.is_empty() && changed_before.len() < self.terms.validations_max {
            reached("validations repeated");
            return self.read_on(Round { changed_before, ..self.round(true, moment) }, moment);
        }
        reached("reads with checks");
        let hot = BTreeSet::from_iter(changed_before.into_iter().flatten().chain(contended));
        for (at, entry) in self.entries.iter_mut().enumerate() {
            entry.locks |= hot.contains(&at) || hot.len() > HOT_KEYS_MAX;
        }
        self.abort(Ending::Invalidated, moment)
    }

    fn read_at(&self, reads: Vec<ReadAnswer>, now_us: u64) -> TransactionAnswer {
        assert_eq!(reads.len(), self.entries.len(), "invariant: the client gets a value for each line");
        TransactionAnswer::Read { reads: self.by_line(reads), now_us }
    }
}

impl Entry {
    /// The failure of a check that this read does not pass.
    fn refusal(&self, read: &ReadAnswer, now_us: u64) -> Option<Failure> {
        (!read.object.passes(self.change(), now_us)).then(|| Failure::ConditionFailed {
            etag: read.object.etag(now_us, Conflict::Siblings),
            context: read.object.context.clone(),
            citations: Default::default(),
        })
    }
}

//! Three registers without replicas and without a network: each request is one step of the rules of a row.

use std::sync::LazyLock;

use bytes::Bytes;
use rondo_coordinator::transaction::{RegisterCall, Reply};
use rondo_coordinator::{Failure, ReadAnswer, RegisterAnswer, WriteAnswer};
use rondo_storage::Key;
use rondo_storage::store::{Change, Operation, RegisterOutcome, StableContext};
use rondo_storage::versions::register::Bounds;
use rondo_storage::versions::row::register::{RegisterVerdict, evaluate};
use rondo_storage::versions::row::{LazyFacts, Refusal, WriteFacts};
use rondo_storage::versions::{ActorId, Dot, Object, PastWrite, Round};

use super::history::Values;

pub(super) static KEYS: LazyLock<[Key; 3]> =
    LazyLock::new(|| ["a", "b", "c"].map(|key| Key::new("bucket", key).unwrap()));
pub(super) const BEGINNING_US: u64 = 1_000_000_000;

/// A write of this value, or a delete.
pub(super) fn change(value: Option<Bytes>) -> Box<Change> {
    Box::new(Change { value, ..Operation::check(None).change().unwrap().clone() })
}

/// An addition whose sum must not be negative.
pub(super) fn addition(amount: i64, write_id: u64) -> Operation {
    let mut change = change(Some(Bytes::new()));
    change.metadata.write_id = write_id;
    Operation::Add(amount, Bounds { min: 0, max: i64::MAX }, change)
}

pub(super) fn number(object: &Object) -> Option<i64> {
    object.number(0).filter(|_| object.has_value())
}

#[derive(Clone, Default)]
pub(super) struct Registers {
    pub(super) rows: [Object; 3],
    /// Rises with each version of any key.
    pub(super) sequence: u32,
    pub(super) now_us: u64,
    /// If this is set, other clients write only this key, so all other keys keep their receipts.
    pub(super) busy: Option<usize>,
    stable: StableContext,
    has_reaped: bool,
}

impl Registers {
    pub(super) fn new(values: Values) -> Self {
        let mut registers = Self { now_us: BEGINNING_US, ..Self::default() };
        for (key, value) in values.into_iter().enumerate() {
            value.into_iter().for_each(|value| registers.add(key, value, 99));
        }
        registers
    }

    pub(super) fn carry_out(&mut self, call: &RegisterCall) -> Reply {
        let key = KEYS.iter().position(|key| *key == call.key).unwrap();
        self.decide(key, &call.operation, call.was_attempted.then_some(0))
    }

    /// So much time passes that dead rows are reaped. Other clients write the free keys until those have forgotten their receipts.
    pub(super) fn age(&mut self, time_us: u64, first_id: u64) {
        self.now_us += time_us;
        self.stable.expired_us = self.now_us - 1;
        self.stable.seen.insert_range(0, Round(1).dot(self.sequence));
        for key in 0..KEYS.len() {
            let row = &self.rows[key];
            if self.stable.can_reap(row) && !row.awaits_retry(self.now_us) {
                self.has_reaped |= row.has_receipts();
                self.rows[key] = Object::default();
            } else if row.has_value() && row.intent().is_none() && self.busy.is_none_or(|busy| busy == key) {
                (first_id..=first_id + PastWrite::KEPT as u64).for_each(|id| self.add(key, 0, id));
            }
        }
    }

    fn add(&mut self, key: usize, amount: i64, id: u64) {
        self.decide(key, &addition(amount, super::world::write_id(id)), None).unwrap();
    }

    fn decide(&mut self, key: usize, operation: &Operation, attempted_after: Option<u64>) -> Reply {
        let (row, actor) = (&mut self.rows[key], ActorId(1));
        let (now_us, stable) = (self.now_us, &self.stable);
        let facts = WriteFacts {
            now_us,
            actor,
            knows_after: 0,
            stable,
            expected: None,
            has_exact_writes: true,
            has_fallback_receipts: true,
            is_trusted: true,
            node: &Leader { has_reaped: self.has_reaped },
        };
        let outcome = match evaluate(row, operation, attempted_after, &facts) {
            Ok(RegisterVerdict::Keep(kept)) => kept.outcome,
            Ok(RegisterVerdict::Write(next)) => {
                self.sequence += 1;
                let (before, outcome) = (row.appearance(), next.write(row, Round(1).dot(self.sequence)));
                let is_news = row.appearance() != before;
                assert!(!is_news || matches!(outcome, RegisterOutcome::Written { .. }), "a watch reports {outcome:?}");
                outcome
            }
            Err(Refusal::OutcomeForgotten) => return Err(Failure::OutcomeForgotten),
            Err(other) => panic!("{operation:?} is refused: {other:?}"),
        };
        match outcome {
            RegisterOutcome::Read => {
                let object = Box::new(row.clone());
                Ok(RegisterAnswer::Read(ReadAnswer {
                    object,
                    acks: 1,
                    n: 1,
                    sloppy: false,
                    is_unanimous: true,
                    store: None,
                }))
            }
            RegisterOutcome::Written { dot, sum } | RegisterOutcome::Replayed { dot, sum } => {
                Ok(RegisterAnswer::Written { write: written(dot), sum })
            }
            RegisterOutcome::Intent(answer) => Ok(RegisterAnswer::Intent(answer)),
            RegisterOutcome::Locked(lock) => Err(Failure::Locked(lock)),
            RegisterOutcome::Refused { etag, context } => {
                Err(Failure::ConditionFailed { etag, context, citations: Default::default() })
            }
            RegisterOutcome::Invalid(error) => Err(Failure::Document(error)),
            other => panic!("{operation:?} is judged as {other:?}"),
        }
    }
}

fn written(dot: Dot) -> WriteAnswer {
    WriteAnswer {
        dot,
        context: Default::default(),
        siblings: 1,
        modified_us: 0,
        expires_us: 0,
        acks: 1,
        n: 1,
        hinted: 0,
        sloppy: false,
        has_counters: false,
        citations: Default::default(),
        is_replayed: false,
        sum: None,
    }
}

struct Leader {
    has_reaped: bool,
}

impl LazyFacts for Leader {
    fn next_counter(&self, _: u64, _: u64) -> Option<u64> {
        None
    }

    fn ttl_begins_us(&self, now_us: u64) -> u64 {
        now_us
    }

    fn fastest_us(&self, now_us: u64) -> u64 {
        now_us
    }

    fn keeps_hints(&self) -> bool {
        false
    }

    fn removed_until_us(&self, reapable_us: u64) -> u64 {
        if self.has_reaped { reapable_us } else { 0 }
    }

    fn has_ended_request(&self, _: u64) -> bool {
        false
    }
}

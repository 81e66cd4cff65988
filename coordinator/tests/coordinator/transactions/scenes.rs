//! Single runs that show what a transaction writes, whom it waits for, and what it tells a retry.

use std::num::NonZeroU64;
use std::time::Duration;

use rondo_coordinator::transaction::{
    AbortPolicy, Cause, IntentWaiter, Line, Obstacles, Progress, RegisterCall, Reply, Resolution, Transaction,
    TransactionAnswer, TransactionOptions, TransactionRequest, TransactionResult, TransactionStep, VALIDATIONS_MAX,
};
use rondo_coordinator::{Failure, Outcome};
use rondo_ring::ClusterVersion;
use rondo_storage::store::{Attempt, Condition, Operation};
use rondo_storage::versions::Receipts;

use super::registers::{BEGINNING_US, KEYS, Registers, addition, number};
use super::world::{START, terms, write_id};
use super::{A, B, C};

struct Running(Transaction, TransactionStep);

fn add(key: usize, amount: i64) -> (usize, Operation) {
    (key, addition(amount, 0))
}

fn present(key: usize) -> (usize, Operation) {
    (key, Operation::check(Some(Condition::Present)))
}

fn start_with(id: u64, lines: &[(usize, Operation)], attempt: Attempt, terms: TransactionOptions) -> Running {
    let line = |(key, operation): &(usize, Operation)| Line { key: KEYS[*key].clone(), operation: operation.clone() };
    let (lines, deadline) = (lines.iter().map(line).collect(), Duration::from_secs(1));
    let request = TransactionRequest { lines, id: NonZeroU64::new(write_id(id)).unwrap(), attempt, deadline };
    let (transaction, turn) = Transaction::start(request, terms, id << 32, START);
    Running(transaction, turn)
}

fn start(id: u64, lines: &[(usize, Operation)]) -> Running {
    start_with(id, lines, Attempt::default(), terms(ClusterVersion::HIGHEST))
}

fn start_marked(id: u64, lines: &[(usize, Operation)]) -> Running {
    let marked = Attempt { is_retry: true, since_us: BEGINNING_US, asked_us: BEGINNING_US, ..Attempt::default() };
    start_with(id, lines, marked, terms(ClusterVersion::HIGHEST))
}

impl Running {
    fn step(&mut self, registers: &mut Registers) {
        let replies = self.1.calls.iter().map(|call| registers.carry_out(call)).collect();
        self.1 = self.0.on_replies(replies, START);
    }

    /// Runs to the end. `between` acts for other clients before each step.
    #[allow(clippy::result_large_err, reason = "the tests compare the errors")]
    fn finish_beside(
        mut self,
        registers: &mut Registers,
        mut between: impl FnMut(&mut Registers),
    ) -> TransactionResult {
        let mut answer = None;
        while !self.1.calls.is_empty() {
            between(registers);
            self.step(registers);
            answer = answer.or(self.1.answer.take());
        }
        answer.unwrap()
    }

    #[allow(clippy::result_large_err, reason = "the tests compare the errors")]
    fn finish(self, registers: &mut Registers) -> TransactionResult {
        self.finish_beside(registers, |_| ())
    }
}

/// Adds 1 with a single request, unless the key is locked.
fn raise(registers: &mut Registers, key: usize) {
    let operation = addition(1, write_id(10_000 + u64::from(registers.sequence)));
    drop(registers.carry_out(&RegisterCall { operation, ..RegisterCall::read(&KEYS[key]) }));
}

fn read(registers: &mut Registers, key: usize) -> Reply {
    registers.carry_out(&RegisterCall::read(&KEYS[key]))
}

fn must_wait(obstacles: &mut Obstacles, reply: &Reply, now_us: u64) -> bool {
    obstacles.find(reply, || now_us).is_some_and(|obstacle| !obstacle.may_pass)
}

#[test]
fn checks_and_reads_write_only_to_keys_that_change() {
    let gets = [A, B, C].map(|key| (key, Operation::Read));
    for lines in [&gets[..], &[present(A), present(B), present(C)], &[present(A), add(B, 1), present(C)]] {
        for is_busy in [false, true] {
            let mut registers = Registers::new([Some(1); 3]);
            let quiet = registers.rows[A].clone();
            let keep_busy = |registers: &mut Registers| {
                if is_busy {
                    raise(registers, C);
                }
            };
            start(1, lines).finish_beside(&mut registers, keep_busy).unwrap();
            assert_eq!(registers.rows[A], quiet, "{lines:?}");
            assert!(registers.rows.iter().all(|row| row.intent().is_none()));
        }
    }
}

#[test]
fn a_read_of_keys_that_all_keep_changing_ends() {
    let mut registers = Registers::new([Some(1); 3]);
    let gets = [A, B, C].map(|key| (key, Operation::Read));
    // The writer always takes the lowest key that is not locked.
    let answer = start(1, &gets).finish_beside(&mut registers, |registers| {
        let free = (A..=C).find(|key| registers.rows[*key].intent().is_none());
        free.into_iter().for_each(|key| raise(registers, key));
    });
    assert!(matches!(answer, Ok(TransactionAnswer::Read { .. })), "{answer:?}");
}

#[test]
fn a_read_that_needs_a_lock_shares_that_of_another_read() {
    let mut registers = Registers::new([Some(1); 3]);
    let gets = [A, B].map(|key| (key, Operation::Read));
    let [mut first, mut second] = [1, 2].map(|id| start(id, &gets));
    for _round in 0..2 {
        first.step(&mut registers);
        second.step(&mut registers);
        raise(&mut registers, A);
    }
    first.step(&mut registers);
    let (intent, versions) = (registers.rows[A].intent().cloned(), registers.sequence);
    assert!(intent.is_some() && !second.1.calls[0].waits);
    second.finish(&mut registers).unwrap();
    assert_eq!((registers.rows[A].intent().cloned(), registers.sequence), (intent, versions));
}

#[test]
fn a_read_waits_for_one_transaction_with_checks_and_not_for_the_next() {
    let (mut registers, mut obstacles) = (Registers::new([Some(1); 3]), Obstacles::default());
    let [mut first, mut second] = [1, 2].map(|id| start(id, &[add(A, 1), present(B)]));
    first.step(&mut registers);
    assert!(must_wait(&mut obstacles, &read(&mut registers, A), 0));
    first.finish(&mut registers).unwrap();
    second.step(&mut registers);
    assert!(!must_wait(&mut obstacles, &read(&mut registers, A), 0));
    assert!(must_wait(&mut Obstacles::default(), &read(&mut registers, A), 0));
}

#[test]
fn a_read_waits_for_a_transaction_that_has_judged_a_value_before_it_expired() {
    const EXPIRES_US: u64 = BEGINNING_US + 1;
    let mut registers = Registers::new([Some(1), None, None]);
    registers.rows[A].siblings[0].metadata.expires_us = EXPIRES_US;
    let waits = |registers: &mut Registers| {
        let reply = read(registers, A);
        [EXPIRES_US - 1, EXPIRES_US].map(|now_us| must_wait(&mut Obstacles::default(), &reply, now_us))
    };
    // A node that does not know the time has the leader judge the check, under an intent.
    let terms = TransactionOptions { knows_time: false, ..terms(ClusterVersion::HIGHEST) };
    let mut check = start_with(1, &[present(A)], Attempt::default(), terms);
    check.step(&mut registers);
    assert_eq!(waits(&mut registers), [false, false]);
    check.step(&mut registers);
    assert_eq!(waits(&mut registers), [false, true]);
    check.finish(&mut registers).unwrap();
    assert_eq!(waits(&mut registers), [false, false]);
}

#[test]
fn a_check_fails_once_its_value_has_expired() {
    for (expires_us, holds) in [(BEGINNING_US + 1, true), (BEGINNING_US, false)] {
        let mut registers = Registers::new([Some(1); 3]);
        registers.rows[A].siblings[0].metadata.expires_us = expires_us;
        assert_eq!(start(1, &[present(A), add(B, 1)]).finish(&mut registers).is_ok(), holds);
    }
}

#[test]
fn the_age_of_a_primary_counts_from_when_it_was_laid() {
    for key in [A, B] {
        let mut registers = Registers::new([Some(1); 3]);
        let mut dead = start(1, &[add(A, 1), add(B, 1)]);
        (0..2).for_each(|_| dead.step(&mut registers));
        let lock = registers.rows[key].intent().unwrap().lock.clone();
        let mut is_resolved = |limit_us| {
            let (mut resolution, mut progress) =
                Resolution::start(&KEYS[key], &lock, AbortPolicy::AbortingBelow { laid_us: limit_us, attempt: 0 });
            while let Progress::Ask(calls) = progress {
                progress = resolution.on_replies(&Vec::from_iter(calls.iter().map(|call| registers.carry_out(call))));
            }
            registers.rows[key].intent().is_none()
        };
        assert_eq!([is_resolved(BEGINNING_US), is_resolved(BEGINNING_US + 1)], [false, true]);
    }
}

#[test]
fn a_wide_transaction_that_meets_two_locked_keys_aborts_a_narrow_one() {
    let mut registers = Registers::new([Some(1); 3]);
    // The random part of its rank is the higher one.
    let mut narrow = start(2, &[add(B, 1), add(C, 1)]);
    let mut wide = start(1, &[A, B, C].map(|key| add(key, 1)));
    (0..2).for_each(|_| narrow.step(&mut registers));
    wide.step(&mut registers);
    assert!(wide.1.calls.iter().all(|call| call.precedence.is_none()));
    wide.step(&mut registers);
    for key in [B, C] {
        let lock = registers.rows[key].intent().unwrap().lock.clone();
        let mut waiter = IntentWaiter::new(Duration::from_secs(1), wide.1.calls[0].precedence);
        let abort_policy = waiter.meet(&KEYS[key], &lock, START.now, BEGINNING_US).unwrap();
        let (mut resolution, mut progress) = Resolution::start(&KEYS[key], &lock, abort_policy);
        while let Progress::Ask(calls) = progress {
            progress = resolution.on_replies(&Vec::from_iter(calls.iter().map(|call| registers.carry_out(call))));
        }
    }
    wide.finish(&mut registers).unwrap();
    narrow.finish(&mut registers).unwrap();
    assert_eq!(registers.rows.each_ref().map(number), [Some(2), Some(3), Some(3)]);
}

#[test]
fn a_read_locks_nothing_if_its_keys_stand_still_in_a_later_round() {
    let mut registers = Registers::new([Some(1); 3]);
    let terms = TransactionOptions { validations_max: VALIDATIONS_MAX, ..terms(ClusterVersion::HIGHEST) };
    let mut read = start_with(1, &[A, B].map(|key| (key, Operation::Read)), Attempt::default(), terms);
    for _round in 1..VALIDATIONS_MAX {
        read.step(&mut registers);
        raise(&mut registers, A);
    }
    let versions = registers.sequence;
    read.finish(&mut registers).unwrap();
    assert_eq!(registers.sequence, versions);
}

#[test]
fn a_quiet_key_decides_on_a_retry_wherever_the_busy_one_sorts() {
    for (stock, order) in [(A, B), (B, A)] {
        let mut registers = Registers::new([Some(1); 3]);
        let sale = |amount: i64| [add(stock, -amount), add(order, 1)];
        assert!(matches!(start(1, &sale(1)).finish(&mut registers), Ok(TransactionAnswer::Written(_))));
        (0..=Receipts::KEPT).for_each(|_| raise(&mut registers, stock));
        let sold_out = sale(1_000);
        for retry in [start(1, &sold_out), start_marked(1, &sold_out), start(1, &sale(1)), start_marked(1, &sale(1))] {
            assert!(matches!(retry.finish(&mut registers), Ok(TransactionAnswer::Replayed(_))));
        }
        let refusal = start_marked(2, &sold_out).finish(&mut registers).unwrap_err();
        assert_eq!((refusal.line, refusal.outcome), (Some(0), Outcome::NotApplied));
        assert!(matches!(start_marked(3, &sale(1)).finish(&mut registers), Ok(TransactionAnswer::Written(_))));
        assert_eq!(number(&registers.rows[order]), Some(3));

        (0..=Receipts::KEPT).for_each(|_| raise(&mut registers, order));
        for lines in [sale(1), sold_out] {
            let unknown = start_marked(4, &lines).finish(&mut registers).unwrap_err();
            let forgotten = (Some(0), Cause::Key(Failure::OutcomeForgotten), Outcome::Unknown);
            assert_eq!((unknown.line, unknown.cause, unknown.outcome), forgotten);
        }
    }
}

#[test]
fn a_busy_key_takes_any_number_of_jobs_that_name_their_age() {
    let mut registers = Registers::new([Some(0), None, None]);
    // The row forgets before a write, which then adds its own receipt.
    let receipts_max = Receipts::RETRIED_AFTER_TRANSACTION + Receipts::KEPT + 1;
    for job in 1_000..1_010 + receipts_max as u64 {
        // Each job has a key of its own.
        registers.rows[B] = Default::default();
        start_marked(job, &[add(A, 1), add(B, 1)]).finish(&mut registers).unwrap();
    }
    assert_eq!(registers.rows[A].receipts().iter().count(), receipts_max);
}

//! N1 to N11: the real machines of transactions over the real rules of a row, in every order with a few faults.
//!
//! A register is one row here, which takes each request in one step. A run follows a default order, and the search tries every way
//! to depart from that a few times: another task goes first, a reply is lost, a request arrives late, a sweeper aborts, a
//! coordinator dies, or so much time passes that rows are reaped and receipts forgotten. One copy of the data must explain all answers.

#![allow(clippy::unwrap_used, reason = "test helpers")]

mod history;
mod registers;
mod world;

use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::RegisterAnswer;
use rondo_coordinator::transaction::{
    Call, Cause, LINES_MAX, Line, Moment, READ_BYTES_MAX, READS_AT_ONCE, Transaction, TransactionAnswer,
    TransactionRequest, TransactionResult, VALUE_BYTES_MAX, beside_expired_value,
};
use rondo_simulation::{Random, Simulation};
use rondo_storage::Key;
use rondo_storage::store::{Attempt, Operation};

use history::{Op, Request};
use world::World;

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

/// The numbers in the keys at the beginning, the clients' requests, and how often a run departs from the default order.
struct Case(&'static str, [Option<i64>; 3], Vec<Request>, u32);

fn cases() -> Vec<Case> {
    let request = |id, lines: &[(usize, Op)]| Request { id, lines: lines.to_vec(), is_repeated: false };
    let read = |id, keys: &[usize]| request(id, &Vec::from_iter(keys.iter().map(|key| (*key, Op::Get))));
    let transfer = |id, from, to| request(id, &[(from, Op::Add(-1)), (to, Op::Add(1))]);
    let all = request(1, &[(A, Op::Add(1)), (B, Op::Add(1)), (C, Op::Add(1))]);
    let (ones, again) = ([Some(1); 3], Request { is_repeated: true, ..transfer(1, B, A) });
    let takes = |id, free, own| request(id, &[(free, Op::Absent), (own, Op::Add(1))]);
    vec![
        Case("alone", ones, vec![transfer(1, A, B)], 4),
        Case("a home without a value", [None, Some(1), None], vec![takes(1, A, B)], 4),
        Case("gets", ones, vec![transfer(1, A, B), read(2, &[A]), read(3, &[B])], 2),
        Case("a read", ones, vec![transfer(1, A, B), read(2, &[A, B])], 3),
        Case("there and back", ones, vec![transfer(1, A, B), transfer(2, B, A), read(3, &[A, B])], 2),
        Case("a single write", ones, vec![transfer(1, A, B), request(2, &[(B, Op::Add(10))])], 2),
        Case("a repetition", ones, vec![transfer(1, B, A), again], 3),
        Case(
            "write skew",
            [None; 3],
            vec![request(1, &[(A, Op::Add(1)), (B, Op::Add(1)), (C, Op::Absent)]), takes(2, B, C)],
            2,
        ),
        Case(
            "two refused lines",
            [Some(1), None, None],
            vec![request(1, &[(B, Op::Add(1)), (A, Op::Add(-1))]), request(2, &[(B, Op::Absent), (A, Op::Add(-1))])],
            2,
        ),
        Case(
            "two refused members",
            [Some(1), Some(1), None],
            vec![
                request(1, &[(C, Op::Add(1)), (B, Op::Add(-1))]),
                request(2, &[(C, Op::Absent), (B, Op::Add(-1)), (A, Op::Add(1))]),
            ],
            2,
        ),
        Case("crossing", ones, vec![all, transfer(2, B, C)], 2),
        Case(
            "deletes",
            ones,
            vec![request(1, &[(A, Op::Delete), (B, Op::Delete)]), takes(2, B, C), read(3, &[A, B])],
            2,
        ),
    ]
}

/// Tries every run from here that departs from the default order at most this often. Returns the number of runs.
fn search(mut world: World, departures: u32) -> Result<u64, String> {
    let mut runs = 1;
    loop {
        let moves = world.moves();
        let Some((&default, others)) = moves.split_first() else { return world.verdict().map(|()| runs) };
        for &other in others.iter().filter(|_| departures > 0) {
            let mut departed = world.clone();
            departed.make(other)?;
            runs += search(departed, departures - 1)?;
        }
        world.make(default)?;
    }
}

/// A run that departs from the default order at random, far more often.
fn wander(mut world: World, seed: u64) -> Result<(), String> {
    let mut random = Random::new(seed);
    loop {
        let mut moves = world.moves();
        let (is_faulty, is_departing) = (random.chance(120), random.chance(400));
        if !is_faulty {
            let default = moves.first().copied();
            moves.retain(|next| Some(*next) == default || is_departing && !next.is_fault());
        }
        let Some(&next) = random.pick(&moves) else { return world.verdict() };
        world.make(next)?;
    }
}

fn wander_in(Case(name, values, requests, _): &Case, seeds: u64) -> Result<(), String> {
    let world = World::new(*values, requests);
    (0..seeds).try_for_each(|seed| wander(world.clone(), seed).map_err(|fault| format!("{name}, seed {seed}: {fault}")))
}

#[test]
fn every_order_with_a_few_faults_is_serializable() {
    for Case(name, values, requests, departures) in cases() {
        let runs = search(World::new(values, &requests), departures).unwrap_or_else(|fault| panic!("{name}: {fault}"));
        println!("{name}: {runs} runs");
        assert!(runs > 100, "{name} has only {runs} runs");
    }
}

#[test]
fn random_orders_with_many_faults_are_serializable() {
    cases().iter().for_each(|case| wander_in(case, 1_500).unwrap());
}

#[test]
fn a_broken_rule_is_noticed() {
    let mutants = [
        "writes pass intents",
        "checks lay no intent",
        "commits without its home",
        "aborts after a commit",
        "drops without asking",
        "finishes any intent",
        "answers at the commit",
        "releases the home early",
        "reads pass intents",
        "does not read again",
        "prepares in spite of a receipt",
        "refuses without its home",
        "names any refused line",
        "reads several keys once",
        "reaps intents",
        "trusts a missing receipt",
    ];
    let survivors = mutants.into_iter().filter(|&mutant| {
        let simulation = Simulation { random: Random::new(0), mutant, reached: Default::default(), told: Vec::new() };
        rondo_simulation::replace(Some(simulation));
        let (few, many) = (
            || cases().iter().all(|it| wander_in(it, 200).is_ok()),
            || {
                cases().into_iter().all(|Case(_, values, requests, departures)| {
                    search(World::new(values, &requests), departures).is_ok()
                })
            },
        );
        let survives = few() && many();
        rondo_simulation::replace(None);
        survives
    });
    assert_eq!(Vec::from_iter(survivors), [""; 0]);
}

#[test]
fn a_request_beyond_a_limit_names_its_line() {
    #[allow(clippy::result_large_err, reason = "the test compares the errors")]
    let check = |operations: Vec<(usize, Operation)>| {
        let line = |(key, operation): (usize, _)| Line { key: Key::new("b", &key.to_string()).unwrap(), operation };
        let (lines, attempt) = (operations.into_iter().map(line).collect(), Attempt::default());
        let request = TransactionRequest { lines, id: NonZeroU64::MIN, attempt, deadline: Default::default() };
        request.check().map_err(|failure| (failure.line, failure.cause))
    };
    let reads = |count| Vec::from_iter((0..count).map(|key| (key, Operation::Read)));
    let put = |bytes| Operation::Write(registers::change(Some(vec![0; bytes].into())));
    assert_eq!(check(reads(0)), Err((None, Cause::NoLines)));
    assert_eq!(check(reads(LINES_MAX)), Ok(()));
    assert_eq!(check(reads(LINES_MAX + 1)), Err((Some(LINES_MAX), Cause::TooManyLines)));
    assert_eq!(check(vec![(0, put(1)), (1, put(VALUE_BYTES_MAX - 1))]), Ok(()));
    assert_eq!(check(vec![(0, put(1)), (1, put(VALUE_BYTES_MAX))]), Err((Some(1), Cause::TooLarge)));
    assert_eq!(check(vec![(0, put(1)), (1, put(1)), (0, put(1))]), Err((Some(2), Cause::DuplicateKey)));
    assert_eq!(check(vec![(0, Operation::Read), (1, Operation::check(None))]), Err((Some(1), Cause::MixedReads)));
}

/// Reads as many keys as a transaction may have, each with a value of this size. Returns the answer and the number of reads.
fn read_values_of(bytes: usize) -> (TransactionResult, usize) {
    let mut registers = registers::Registers::new([Some(1), None, None]);
    let key = registers::KEYS[0].clone();
    let call =
        Call { key, operation: Operation::Read, generation: None, waits: false, was_attempted: false, is_held: false };
    let Ok(RegisterAnswer::Read(mut read)) = registers.carry_out(&call) else { panic!("the key has a value") };
    read.object.siblings[0].value = Some(Bytes::from(vec![0; bytes]));
    let line = |key: usize| Line { key: Key::new("b", &key.to_string()).unwrap(), operation: Operation::Read };
    let (lines, attempt, now) = ((0..LINES_MAX).map(line).collect(), Attempt::default(), Duration::ZERO);
    let request = TransactionRequest { lines, id: NonZeroU64::MIN, attempt, deadline: Duration::from_secs(1) };
    let ((mut transaction, mut turn), mut reads) = (Transaction::start(request, 1, now), 0);
    while turn.answer.is_none() {
        reads += turn.calls.len();
        let replies = turn.calls.iter().map(|_| Ok(RegisterAnswer::Read(read.clone()))).collect();
        turn = transaction.on_replies(replies, Moment { now, wall_us: 0 });
    }
    (turn.answer.unwrap(), reads)
}

#[test]
fn a_read_stops_once_its_values_exceed_the_limit() {
    let (answer, reads) = read_values_of(READ_BYTES_MAX / LINES_MAX);
    assert!(matches!(answer, Ok(TransactionAnswer::Read { reads, .. }) if reads.len() == LINES_MAX));
    assert_eq!(reads, 2 * LINES_MAX);
    let (answer, reads) = read_values_of(READ_BYTES_MAX / READS_AT_ONCE);
    assert_eq!((answer.err().map(|failed| failed.cause), reads), (Some(Cause::ReadsTooLarge), 2 * READS_AT_ONCE));
}

#[test]
fn a_read_waits_for_a_transaction_that_has_checked_a_value_before_it_expired() {
    const EXPIRES_US: u64 = registers::BEGINNING_US + 1;
    let mut registers = registers::Registers::new([Some(1), None, None]);
    registers.rows[0].siblings[0].metadata.expires_us = EXPIRES_US;
    let (key, operation) = (registers::KEYS[0].clone(), Operation::Read);
    let read = Call { key, operation, generation: None, waits: false, was_attempted: false, is_held: false };
    let waits = |registers: &mut registers::Registers| {
        let reply = registers.carry_out(&read);
        [EXPIRES_US - 1, EXPIRES_US].map(|now_us| beside_expired_value(&reply, || now_us).is_some())
    };
    let lines = vec![Line { key: read.key.clone(), operation: Operation::check(None) }];
    let (id, attempt) = (NonZeroU64::new(world::write_id(1)).unwrap(), Attempt::default());
    let request = TransactionRequest { lines, id, attempt, deadline: Duration::from_secs(1) };
    let (mut transaction, prepare) = Transaction::start(request, 1, Duration::ZERO);
    assert_eq!(waits(&mut registers), [false, false]);
    let laid = registers.carry_out(&prepare.calls[0]);
    assert_eq!(waits(&mut registers), [false, true]);
    let ending = transaction.on_replies(vec![laid], Moment { now: Duration::ZERO, wall_us: 0 });
    registers.carry_out(&ending.calls[0]).unwrap();
    assert_eq!(waits(&mut registers), [false, false]);
}

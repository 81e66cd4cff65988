//! N1 to N12: the real machines of transactions over the real rules of a row, in every order with a few faults.
//!
//! A register is one row here, which takes each request in one step. A run follows a default order, and the search tries every way
//! to depart from that a few times: another task goes first, a reply is lost, a request arrives late, a sweeper aborts, a
//! coordinator dies, or so much time passes that rows are reaped and receipts forgotten. One copy of the data must explain all answers.

#![allow(clippy::unwrap_used, reason = "test helpers")]

mod history;
mod registers;
mod scenes;
mod world;

use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::RegisterAnswer;
use rondo_coordinator::transaction::{
    Cause, LINES_MAX, Line, READ_BYTES_MAX, READS_AT_ONCE, RegisterCall, Transaction, TransactionAnswer,
    TransactionOptions, TransactionRequest, TransactionResult, VALIDATIONS_MAX, VALUE_BYTES_MAX,
};
use rondo_ring::ClusterVersion;
use rondo_simulation::{Random, Simulation};
use rondo_storage::Key;
use rondo_storage::store::{Attempt, Operation};

use history::{Op, Request};
use world::{START, World, terms};

const A: usize = 0;
const B: usize = 1;
const C: usize = 2;

/// The numbers in the keys at the beginning, the clients' requests, and how often a run departs from the default order.
struct Case(&'static str, [Option<i64>; 3], Vec<Request>, u32);

impl Case {
    /// Whether a request reads or checks several keys.
    fn compares_reads(&self) -> bool {
        let reads =
            |request: &Request| request.lines.iter().filter(|(_, op)| matches!(op, Op::Get | Op::Absent)).count();
        self.2.iter().any(|request| reads(request) > 1)
    }
}

/// A case, ready to run.
struct Run {
    name: String,
    world: World,
    departures: u32,
}

fn run(Case(name, values, requests, departures): &Case, busy: Option<usize>, terms: TransactionOptions) -> Run {
    let world = World::new(*values, requests, busy, terms);
    Run { name: format!("{name}, {terms:?}"), world, departures: *departures }
}

/// Every case at the current cluster version. The last item of a ticket sale is sold, and the sale is retried.
fn runs() -> Vec<Run> {
    let current = terms(ClusterVersion::HIGHEST);
    let mut runs = Vec::from_iter(cases().iter().map(|case| run(case, None, current)));
    let repeating = TransactionOptions { validations_max: VALIDATIONS_MAX, ..current };
    runs.extend(cases().iter().filter(|case| case.compares_reads()).map(|case| run(case, None, repeating)));
    for (stock, order, is_repeated) in [(A, B, true), (B, A, true), (A, B, false), (B, A, false)] {
        let sale = Request { id: 1, lines: vec![(stock, Op::Add(-1)), (order, Op::Add(1))], is_repeated: false };
        let requests = vec![sale.clone(), Request { is_repeated, ..sale }];
        runs.push(run(&Case("a busy key", [Some(1); 3], requests, 2), Some(stock), current));
    }
    runs
}

/// Every case during an upgrade, when all checks of a transaction that writes lay intents.
fn runs_before_upgrade() -> Vec<Run> {
    cases().iter().map(|case| run(case, None, terms(ClusterVersion::TRANSACTIONS))).collect()
}

fn cases() -> Vec<Case> {
    let request = |id, lines: &[(usize, Op)]| Request { id, lines: lines.to_vec(), is_repeated: false };
    let read = |id, keys: &[usize]| request(id, &Vec::from_iter(keys.iter().map(|key| (*key, Op::Get))));
    let transfer = |id, from, to| request(id, &[(from, Op::Add(-1)), (to, Op::Add(1))]);
    let all = request(1, &[(A, Op::Add(1)), (B, Op::Add(1)), (C, Op::Add(1))]);
    let (ones, again) = ([Some(1); 3], Request { is_repeated: true, ..transfer(1, B, A) });
    let takes = |id, free, own| request(id, &[(free, Op::Absent), (own, Op::Add(1))]);
    vec![
        Case("alone", ones, vec![transfer(1, A, B)], 4),
        Case("a primary without a value", [None, Some(1), None], vec![takes(1, A, B)], 4),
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
            "two refused secondaries",
            [Some(1), Some(1), None],
            vec![
                request(1, &[(C, Op::Add(1)), (B, Op::Add(-1))]),
                request(2, &[(C, Op::Absent), (B, Op::Add(-1)), (A, Op::Add(1))]),
            ],
            2,
        ),
        Case(
            "a checked key changes before the commit",
            [None; 3],
            vec![takes(1, B, A), request(2, &[(B, Op::Add(1))]), read(3, &[A])],
            2,
        ),
        Case("checks of each other's keys", [None; 3], vec![takes(1, A, B), takes(2, B, A)], 3),
        Case(
            "two checks that never hold together",
            [Some(1), None, Some(1)],
            vec![
                request(1, &[(A, Op::Add(1)), (B, Op::Absent), (C, Op::Absent)]),
                request(2, &[(B, Op::Add(1))]),
                request(3, &[(C, Op::Delete)]),
            ],
            2,
        ),
        Case(
            "a retry whose check fails by now",
            [None; 3],
            vec![takes(1, A, B), request(2, &[(A, Op::Add(1))]), Request { is_repeated: true, ..takes(1, A, B) }],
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

fn wander_in(Run { name, world, .. }: &Run, seeds: u64) -> Result<(), String> {
    (0..seeds).try_for_each(|seed| wander(world.clone(), seed).map_err(|fault| format!("{name}, seed {seed}: {fault}")))
}

#[test]
fn every_order_with_a_few_faults_is_serializable() {
    for Run { name, world, departures } in runs() {
        let runs = search(world, departures).unwrap_or_else(|fault| panic!("{name}: {fault}"));
        println!("{name}: {runs} runs");
        assert!(runs > 100, "{name} has only {runs} runs");
    }
}

#[test]
fn random_orders_with_many_faults_are_serializable() {
    runs().iter().for_each(|run| wander_in(run, 1_500).unwrap());
    runs_before_upgrade().iter().for_each(|run| wander_in(run, 300).unwrap());
}

#[test]
fn a_broken_rule_is_noticed() {
    let mutants = [
        "writes pass intents",
        "checks lay no intent",
        "commits without its primary",
        "aborts after a commit",
        "drops without asking",
        "finishes any intent",
        "answers at the commit",
        "releases the primary early",
        "reads pass intents",
        "does not read again",
        "prepares in spite of a receipt",
        "refuses without its primary",
        "names any refused line",
        "reads several keys once",
        "reaps intents",
        "trusts a missing receipt",
        "trusts a key that has forgotten",
        "refuses a retry at one key",
        "reads pass validated checks",
        "reads several checks once",
        "validates with higher keys",
    ];
    let survivors = mutants.into_iter().filter(|&mutant| {
        let simulation = Simulation { random: Random::new(0), mutant, reached: Default::default(), told: Vec::new() };
        rondo_simulation::replace(Some(simulation));
        let (few, many) = (
            || runs().iter().chain(&runs_before_upgrade()).all(|run| wander_in(run, 200).is_ok()),
            || runs().into_iter().all(|run| search(run.world, run.departures).is_ok()),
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
    let call = RegisterCall::read(&registers::KEYS[0]);
    let Ok(RegisterAnswer::Read(mut read)) = registers.carry_out(&call) else { panic!("the key has a value") };
    read.object.siblings[0].value = Some(Bytes::from(vec![0; bytes]));
    let line = |key: usize| Line { key: Key::new("b", &key.to_string()).unwrap(), operation: Operation::Read };
    let (lines, attempt) = ((0..LINES_MAX).map(line).collect(), Attempt::default());
    let request = TransactionRequest { lines, id: NonZeroU64::MIN, attempt, deadline: Duration::from_secs(1) };
    let ((mut transaction, mut turn), mut reads) =
        (Transaction::start(request, terms(ClusterVersion::HIGHEST), 1, START), 0);
    while turn.answer.is_none() {
        reads += turn.calls.len();
        let replies = turn.calls.iter().map(|_| Ok(RegisterAnswer::Read(read.clone()))).collect();
        turn = transaction.on_replies(replies, START);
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

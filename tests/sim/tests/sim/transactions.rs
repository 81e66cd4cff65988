//! Transactions: the first seeds of their kinds of run, and short scenes in which their conflicts and failures are frequent.

use rondo_model::transactions::{Data, Mix};
use rondo_sim::crowds::{self, Crowd};
use rondo_sim::plan::faults::{Fault, Rates};
use rondo_sim::plan::transactions::TransactionPlan;
use rondo_sim::sickness::AILMENTS;
use rondo_sim::{Setup, kinds, snapshots};

use crate::scenes::{ms, quiet, slow_requests, with_faults};
use crate::seeds::{first, run_these};

const BOTH: &[Data] = &[Data::Lists, Data::Accounts];

/// Clients contend for four keys, and nothing fails. The deadline passes before a waiter would abort anybody.
fn contended(seed: u64, data: &'static [Data], seconds: u64) -> Setup {
    let mix = Mix { data, clients: 5, keys: 4, think: ms(100), timeout: ms(950) };
    let transactions = Some(TransactionPlan { mix, followed_every: None, are_abandoned: false, budget_bytes: None });
    Setup { transactions, clients: 1, think: ms(300), ..quiet(seed, 4, (3, 2), seconds) }
}

/// Some steps take so long that others abort their transactions, and arrive after that.
fn delayed(seed: u64, data: &'static [Data]) -> Setup {
    let mut setup = contended(seed, data, 20);
    setup.transactions.iter_mut().for_each(|plan| plan.mix.timeout = ms(5_000));
    with_faults(setup, &[Fault::Pause], Rates { slow_max: ms(600), ..slow_requests(30) })
}

pub(crate) fn contended_lists(seed: u64) -> Setup {
    contended(seed, &[Data::Lists], 3)
}

pub(crate) fn contended_accounts(seed: u64) -> Setup {
    contended(seed, &[Data::Accounts], 3)
}

pub(crate) fn delayed_lists(seed: u64) -> Setup {
    delayed(seed, &[Data::Lists])
}

/// Each sale takes from one stock. A job is delivered again after more than 20 s, when the stock has forgotten it.
pub(crate) fn busy_stock(seed: u64) -> Setup {
    let mut setup = contended(seed, &[Data::Jobs], 60);
    for plan in setup.transactions.iter_mut() {
        (plan.mix.clients, plan.mix.think, plan.mix.timeout) = (3, ms(150), ms(5_000));
    }
    setup
}

#[test]
fn a_job_gets_its_true_answer_although_a_busy_key_has_forgotten_it() {
    run_these([first(busy_stock, 2)]).check(&[
        "keys that may have forgotten a transaction",
        "repeated transactions",
        "refusals of transactions that had committed",
    ]);
}

#[test]
fn transactions_are_strictly_serializable_under_any_faults() {
    run_these([first(kinds::transactions, 3)]).check(&[
        "transactions that appended",
        "reads of several lists",
        "transfers",
        "reads of several accounts",
        "transactions not applied",
        "repeated transactions",
        "waits for intents",
    ]);
}

#[test]
fn transactions_that_conflict_wait_and_do_not_fail() {
    run_these([first(contended_lists, 1), first(contended_accounts, 1)]).check(&["waits for intents"]);
}

#[test]
fn others_end_the_transactions_that_are_slow_or_abandoned() {
    let abandoned = |seed| {
        let mut setup = delayed(seed, BOTH);
        setup.transactions.iter_mut().for_each(|plan| plan.are_abandoned = true);
        setup
    };
    run_these([first(abandoned, 3), first(delayed_lists, 3)]).check(&["primaries aborted", "intents resolved"]);
}

#[test]
fn transactions_that_write_few_rows_at_a_time_stay_serializable() {
    let with_small_budget = |seed| {
        let mut setup = delayed(seed, BOTH);
        setup.transactions.iter_mut().for_each(|plan| plan.budget_bytes = Some(2 << 10));
        setup
    };
    run_these([first(with_small_budget, 2)]).check(&["steps in chunks", "transactions that appended"]);
}

#[test]
fn the_keys_of_a_coordinator_that_dies_at_any_step_take_writes_within_two_seconds() {
    run_these([first(kinds::deaths, 3)]).check(&["dead coordinators", "intents of dead coordinators"]);
}

#[test]
fn backups_are_consistent_and_disturb_no_transaction_beside_any_sick_node() {
    // The last two seeds have five nodes.
    for seed in 0..AILMENTS.len() as u64 + 2 {
        let report = snapshots::back_up(seed, "");
        assert!(report.violations.is_empty(), "seed {seed}: {:?}", report.violations);
        let count = |what| report.happened.get(what).copied().unwrap_or(0);
        assert!(count("consistent backups") >= 1 && count("rows from a snapshot") >= 10, "{:?}", report.happened);
        assert_eq!(count("lost snapshots"), 0, "seed {seed}");
    }
}

/// C21. The node has begun an election when its disk hangs.
#[test]
fn a_candidate_whose_disk_hangs_lets_another_replica_lead() {
    let hung_disk = (1..).step_by(2 * AILMENTS.len()).take(10);
    let mut reports = hung_disk.map(|seed| snapshots::back_up(seed, "awaits its own promise"));
    let failed = reports.find(|report| report.violations.iter().any(|it| it.invariant == snapshots::UNDISTURBED));
    let report = snapshots::back_up(failed.expect("no candidate's disk has hung").setup.seed, "");
    assert!(report.violations.is_empty(), "{:?}", report.violations);
}

#[test]
fn a_snapshot_needs_its_witnesses_and_the_parts_of_a_majority() {
    for mutant in ["takes snapshots amid transactions", "trusts its own part of a snapshot"] {
        let splits =
            |seed| snapshots::back_up(seed, mutant).violations.iter().any(|it| it.invariant == snapshots::CONSISTENT);
        assert!((0..20).any(splits), "{mutant} splits no transaction");
    }
}

/// With this seed, the clocks of the nodes are far apart.
const SKEWED_SEED: u64 = 3;

/// Every client is served again and again, and some are not if the nodes have this mutant.
fn check_crowd(crowd: Crowd, mutant: &'static str, served: &[&str]) {
    let report = crowds::contend(SKEWED_SEED, crowd, "");
    assert!(report.violations.is_empty(), "{:?}", report.violations);
    assert!(served.iter().all(|what| report.happened.get(what) >= Some(&3)), "{:?}", report.happened);
    let starves =
        |seed| crowds::contend(seed, crowd, mutant).violations.iter().any(|it| it.invariant == crowds::SERVED);
    assert!((0..5).any(starves), "{mutant} starves no client");
}

#[test]
fn wide_readers_do_not_starve_beside_many_writers() {
    let crowd = Crowd { keys: 100, written_keys: 100, readers: 8, transferrers: 24, ..Crowd::default() };
    check_crowd(crowd, "gives way for ever", &["crowded reads", "crowded transfers"]);
}

#[test]
fn readers_do_not_starve_beside_transfers_that_they_have_to_wait_for() {
    let crowd =
        Crowd { keys: 20, written_keys: 20, readers: 2, transferrers: 16, has_checks: true, ..Crowd::default() };
    check_crowd(crowd, "shares the locks of writers", &["crowded reads", "crowded transfers"]);
}

/// The readers abort the transfers again and again. One seed shows too few of the longest waits.
#[test]
fn transfers_do_not_starve_beside_readers_that_abort_them() {
    let crowd =
        Crowd { keys: 20, written_keys: 20, readers: 2, transferrers: 16, has_checks: true, ..Crowd::default() };
    for seed in 10..15 {
        let report = crowds::contend(seed, crowd, "");
        assert!(report.violations.is_empty(), "seed {seed}: {:?}", report.violations);
    }
}

#[test]
fn a_wide_writer_does_not_starve_beside_many_writers() {
    let crowd = Crowd { keys: 100, written_keys: 100, wide_writers: 1, transferrers: 24, ..Crowd::default() };
    check_crowd(crowd, "gives way for ever", &["crowded wide writes", "crowded transfers"]);
}

#[test]
fn single_writes_do_not_starve_on_keys_that_transactions_hold_without_a_pause() {
    let crowd = Crowd { keys: 10, written_keys: 2, readers: 4, transferrers: 8, adders: 4, ..Crowd::default() };
    check_crowd(crowd, "lets waiters be overtaken", &["crowded reads", "crowded transfers", "crowded additions"]);
}

//! Long histories of many clients. The limits of the search make sure that they take seconds: its steps take about a
//! microsecond each.

#![allow(clippy::unwrap_used, clippy::print_stdout, reason = "test helpers")]

use std::time::Instant;

use crate::support::{Dice, Load, record};
use rondo_linearizability::{Action, Operation, Verdict, check};

/// Checks a history, and then the same history with a wrong answer in the middle.
#[track_caller]
fn decides(name: &str, load: Load, steps_max: u64) {
    let mut history = record(load, &mut Dice::new(1));
    let started = Instant::now();
    assert_eq!(check(&history, steps_max), Verdict::Linearizable, "{name}");
    let good = started.elapsed();
    swap_reads(&mut history);
    let Verdict::Violation(violation) = check(&history, steps_max) else { panic!("{name}: nothing was found") };
    println!("{name}: {good:.0?}, with a violation {:.0?}\n{violation}", started.elapsed() - good);
    assert!(violation.operations.len() < 40, "{name}: {violation}");
}

/// Exchanges the answers of two reads that are far apart.
fn swap_reads(history: &mut [Operation]) {
    let is_read = |operation: &Operation| operation.end.is_some() && matches!(operation.action, Action::Read(Some(_)));
    let reads: Vec<usize> = (history.len() / 2..history.len()).filter(|&index| is_read(&history[index])).collect();
    let later = history[reads[100]].action.clone();
    history[reads[100]].action = std::mem::replace(&mut history[reads[0]].action, later);
}

/// 64 clients share 20 keys.
#[test]
fn a_hundred_thousand_operations() {
    let started = Instant::now();
    for key in 0..20 {
        let load = Load { clients: 3, operations: 5_000, values: None, mix: [5, 3, 1, 2, 0], lost: 10 };
        assert_eq!(check(&record(load, &mut Dice::new(key)), 100_000), Verdict::Linearizable, "key {key}");
    }
    println!("{:.0?}", started.elapsed());
}

#[test]
fn a_counter() {
    let load = Load { clients: 64, operations: 24_000, values: None, mix: [1, 0, 0, 0, 5], lost: 3 };
    decides("a counter", load, 1_000_000);
}

#[test]
fn many_clients_of_one_key() {
    let load = Load { clients: 64, operations: 5_000, values: None, mix: [1, 1, 0, 0, 0], lost: 10 };
    decides("reads and writes", load, 100_000);
    decides("with deletes", Load { mix: [5, 3, 1, 0, 0], ..load }, 100_000);
    decides("with compare-and-set", Load { mix: [5, 3, 1, 3, 0], ..load }, 1_000_000);
    decides("only compare-and-set", Load { mix: [5, 0, 0, 5, 0], ..load }, 100_000);
}

#[test]
fn few_values() {
    let load = Load { clients: 8, operations: 5_000, values: Some(5), mix: [5, 3, 1, 3, 0], lost: 10 };
    assert_eq!(check(&record(load, &mut Dice::new(1)), 1_000_000), Verdict::Linearizable);
}

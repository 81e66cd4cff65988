//! Repeats the run of one seed and prints its events, or runs many seeds and prints those that failed. With `--seconds`, it
//! begins no seed after that time. With `sizes`, it measures a cluster of many nodes.

#![allow(clippy::print_stdout, reason = "command-line output")]

use std::ops::Range;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use rondo_sim::kinds::{self, Kind};
use rondo_sim::many::{Summary, run_all};
use rondo_sim::{Setup, run, sizes};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let arguments: Vec<&str> = std::env::args().skip(1).map(|argument| &*argument.leak()).collect();
    match carry_out(&arguments) {
        Some(true) => ExitCode::SUCCESS,
        Some(false) => ExitCode::FAILURE,
        None => {
            eprintln!("usage: rondo-sim KIND SEED [MUTANT]");
            eprintln!("       rondo-sim [--seconds N] all|KIND[,KIND…] FROM..[TO] [MUTANT]");
            eprintln!("       rondo-sim sizes NODES [PARTITIONS]");
            eprintln!("kinds: {}", kinds::ALL.map(|draw| draw(0).kind).join(" "));
            ExitCode::from(2)
        }
    }
}

/// Returns whether every invariant holds, or `None` if the arguments are wrong.
fn carry_out(arguments: &[&'static str]) -> Option<bool> {
    let (budget, arguments) = match arguments {
        ["--seconds", seconds, rest @ ..] => (Duration::from_secs(seconds.parse().ok()?), rest),
        _ => (Duration::MAX, arguments),
    };
    let (names, seeds, mutant) = match *arguments {
        ["sizes", nodes] => return Some(measure(nodes.parse().ok()?, None)),
        ["sizes", nodes, partitions] => return Some(measure(nodes.parse().ok()?, Some(partitions.parse().ok()?))),
        [names, seeds] => (names, seeds, ""),
        [names, seeds, mutant] => (names, seeds, mutant),
        _ => return None,
    };
    let named = |name| kinds::ALL.into_iter().find(|draw| draw(0).kind == name);
    let Some((from, to)) = seeds.split_once("..") else {
        return Some(one(Setup { mutant, is_readable: true, ..named(names)?(seeds.parse().ok()?) }));
    };
    let kinds =
        if names == "all" { kinds::ALL.to_vec() } else { names.split([',', ' ']).map(named).collect::<Option<_>>()? };
    let seeds = from.parse().ok()?..if to.is_empty() { u64::MAX } else { to.parse().ok()? };
    (!seeds.is_empty()).then(|| many(&kinds, seeds, mutant, budget))
}

fn measure(nodes: usize, partitions: Option<u16>) -> bool {
    let report = sizes::measure(nodes, partitions, |name, value| println!("{name}: {value:.2}"));
    report.violations.iter().for_each(|violation| println!("{violation}"));
    report.violations.is_empty()
}

fn one(setup: Setup) -> bool {
    let report = run(setup.grouped_by_seed());
    report.lines.iter().for_each(|line| println!("{line}"));
    println!("{:?}\n{:?}\nhash {:016x} digest {:016x}", report.setup, report.happened, report.hash, report.digest);
    let holds = report.violations.is_empty();
    println!("{}", if holds { "every invariant holds".into() } else { report.complaint() });
    holds
}

/// Runs each seed in all of these kinds, so that they have had the same seeds when the budget ends. The first seed always runs.
fn many(kinds: &[Kind], seeds: Range<u64>, mutant: &'static str, budget: Duration) -> bool {
    let (began, from) = (Instant::now(), seeds.start);
    let seeds = seeds.take_while(|&seed| seed == from || began.elapsed() < budget);
    let setups = seeds.flat_map(|seed| kinds.iter().map(move |draw| Setup { mutant, ..draw(seed) }));
    let Summary { happened, failed, runs } = run_all(setups, |complaint| println!("{complaint}"));
    let (to, names) = (from + (runs / kinds.len()) as u64, Vec::from_iter(kinds.iter().map(|draw| draw(0).kind)));
    println!("{happened:?}\n{runs} runs, {} failed: seeds {from}..{to} of {}", failed.len(), names.join(", "));
    failed.is_empty()
}

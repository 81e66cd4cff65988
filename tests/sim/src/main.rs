//! `rondo-sim SEED` repeats the run of one seed and prints its events. `rondo-sim FROM..TO` runs many seeds and prints
//! those that failed. `rondo-sim moving …` does the same with clusters whose members change, `rondo-sim rushed …` with
//! clusters whose members change all the time, `rondo-sim reaping …` with objects that are deleted soon, and
//! `rondo-sim registers …` with linearizable buckets. `rondo-sim upgrading …` gives the nodes a new release.

#![allow(clippy::print_stdout, reason = "command-line output")]

use std::process::ExitCode;

use rondo_sim::many::{Summary, run_all};
use rondo_sim::run::run_kind;
use rondo_sim::{Kind, Mutant, Report};

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1).peekable();
    let kind = arguments.next_if(|word| {
        ["fixed", "moving", "rushed", "resizing", "reaping", "registers", "upgrading"].contains(&word.as_str())
    });
    let kind = match kind.as_deref() {
        Some("moving") => Kind::Moving,
        Some("rushed") => Kind::Rushed,
        Some("resizing") => Kind::Resizing,
        Some("reaping") => Kind::Reaping,
        Some("registers") => Kind::Registers,
        Some("upgrading") => Kind::Upgrading,
        _ => Kind::Fixed,
    };
    let argument = arguments.next().unwrap_or_default();
    let range = argument.split_once("..").and_then(|(from, to)| Some((from.parse().ok()?, to.parse().ok()?)));
    match (range, argument.parse()) {
        (Some((from, to)), _) => many(kind, from, to),
        (None, Ok(seed)) => one(kind, seed),
        (None, Err(_)) => {
            println!("usage: rondo-sim [fixed|moving|rushed|resizing|reaping|registers|upgrading] SEED|FROM..TO");
            ExitCode::from(2)
        }
    }
}

fn one(kind: Kind, seed: u64) -> ExitCode {
    let report = run_kind(kind, seed, Mutant::None, true);
    report.lines.iter().for_each(|line| println!("{line}"));
    println!("{:#?}", report.setup);
    println!("{:#?}", report.happened);
    println!("hash {:016x}, {} events", report.hash, report.events);
    verdict(&report)
}

fn verdict(report: &Report) -> ExitCode {
    if report.violations.is_empty() {
        println!("seed {}: every invariant holds", report.seed);
        return ExitCode::SUCCESS;
    }
    println!("{}", report.complaint());
    ExitCode::FAILURE
}

fn many(kind: Kind, from: u64, to: u64) -> ExitCode {
    let Summary { happened, failed, runs } = run_all(kind, from..to, |complaint| println!("{complaint}"));
    println!("{happened:#?}");
    println!("{runs} seeds, {} failed", failed.len());
    if failed.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

//! Repeats the run of one seed and prints its events, or runs many seeds and prints those that failed. With `sizes`, it
//! measures a cluster of many nodes.

#![allow(clippy::print_stdout, reason = "command-line output")]

use std::process::ExitCode;

use rondo_sim::many::{Summary, run_all};
use rondo_sim::{Setup, kinds, run, sizes};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let mut arguments = std::env::args().skip(1);
    let [kind, seeds, mutant] = [(); 3].map(|()| &*arguments.next().unwrap_or_default().leak());
    if let ("sizes", Ok(nodes)) = (kind, seeds.parse()) {
        let report = sizes::measure(nodes, mutant.parse().ok(), |name, value| println!("{name}: {value:.2}"));
        report.violations.iter().for_each(|violation| println!("{violation}"));
        return if report.violations.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE };
    }
    let kind = kinds::ALL.into_iter().find(|draw| draw(0).kind == kind);
    let range = seeds.split_once("..").and_then(|(from, to)| Some(from.parse().ok()?..to.parse().ok()?));
    let holds = match (kind, range, seeds.parse()) {
        (Some(draw), Some(seeds), _) => many(seeds.map(|seed| Setup { mutant, ..draw(seed) })),
        (Some(draw), _, Ok(seed)) => one(Setup { mutant, is_readable: true, ..draw(seed) }),
        _ => {
            println!("usage: rondo-sim {} SEED|FROM..TO [MUTANT]", kinds::ALL.map(|draw| draw(0).kind).join("|"));
            println!("       rondo-sim sizes NODES [PARTITIONS]");
            return ExitCode::from(2);
        }
    };
    if holds { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn one(setup: Setup) -> bool {
    let report = run(setup);
    report.lines.iter().for_each(|line| println!("{line}"));
    println!("{:?}\n{:?}\nhash {:016x}", report.setup, report.happened, report.hash);
    let holds = report.violations.is_empty();
    println!("{}", if holds { "every invariant holds".into() } else { report.complaint() });
    holds
}

fn many(setups: impl Iterator<Item = Setup> + Send) -> bool {
    let Summary { happened, failed, runs } = run_all(setups, |complaint| println!("{complaint}"));
    println!("{happened:?}\n{runs} seeds, {} failed", failed.len());
    failed.is_empty()
}

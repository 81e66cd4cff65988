//! The measurements of docs/reference/benchmarks.md. Starts the programs, runs `rondo bench` and prints a table in Markdown.
//!
//! `make bench NAME=…` runs it. A new benchmark needs an arm in `main` and a line in `tests/bench/benchmarks.txt`. The
//! variables in `sizes.rs` set the sizes.
#![allow(clippy::print_stdout, reason = "prints tables")]

mod backup;
mod batches;
mod bench;
mod catalogue;
mod cold;
mod compare;
mod control_group;
mod copy;
mod costs;
mod documents;
mod faults;
mod groups;
mod growth;
mod indexes;
mod instructions;
mod join;
mod large;
mod linearizable;
mod listing;
mod memory;
mod overload;
mod peers;
mod process;
mod regions;
mod routing;
mod six;
mod sizes;
mod steady;

use std::process::ExitCode;

use sizes::Sizes;

/// Errors are only printed, so any type will do that threads can return.
type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let name = std::env::args().nth(1).unwrap_or_default();
    let result = Sizes::from_environment().and_then(|sizes| match name.as_str() {
        "backup" => backup::run(&sizes),
        "catalogue" => catalogue::run(&sizes),
        "cold" => cold::run(&sizes),
        cold::CLEAN_UP => cold::clean_up(),
        cold::SERVE_SLOW_FILE => cold::serve_slow_file(),
        "compare" => compare::run(&sizes),
        "costs" => costs::run(&sizes),
        "faults" => faults::run(&sizes),
        "groups" => groups::run(&sizes),
        "growth" => growth::run(&sizes),
        "indexes" => indexes::run(&sizes),
        "instructions" => instructions::run(&sizes),
        "join" => join::run(&sizes),
        "large" => large::run(&sizes),
        "documents" => documents::run(&sizes),
        "linearizable" => linearizable::run(&sizes),
        "folders" => listing::pages(&sizes),
        "listing" => listing::run(&sizes),
        "memory" => memory::run(&sizes),
        "overload" => overload::run(&sizes),
        "peers" => peers::run(&sizes),
        "regions" => regions::run(&sizes),
        "routing" => routing::run(&sizes),
        "six" => six::run(&sizes),
        "steady" => steady::run(&sizes),
        _ => Err(format!("there is no benchmark {name:?}: `make bench-list` lists them").into()),
    });
    match result {
        Ok(table) => {
            println!("{table}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("bench_suite: {error}");
            ExitCode::FAILURE
        }
    }
}

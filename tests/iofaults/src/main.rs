//! `rondo-iofaults` tests every kind of file call. `rondo-iofaults 'CASE'` repeats one case.

#![allow(clippy::print_stdout, reason = "command-line output")]

use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use rondo_iofaults::case::{Case, Stage};
use rondo_iofaults::clock::now;
use rondo_iofaults::lab::Lab;
use rondo_iofaults::record::Class;
use rondo_iofaults::sweep::Sweep;
use rondo_tests::Disk;

/// Makes file calls of real nodes fail, or ends the nodes there, and checks that no acknowledged write is lost.
#[derive(Debug, Parser)]
struct Options {
    /// Run only these cases: 'MODE STAGE THREAD CALL PATH N', as a sweep prints them
    cases: Vec<Case>,
    /// The program under test
    #[arg(long, default_value = "target/release/rondo")]
    bin: PathBuf,
    /// Minutes after which a sweep begins no more cases
    #[arg(long, default_value_t = 10.0)]
    minutes: f64,
    /// Sweep only the calls that fit one of these patterns, such as '* engine/log*'
    #[arg(long, value_name = "THREAD CALL PATH")]
    only: Vec<String>,
    /// Seed of all random choices
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of cases that run at the same time [default: number of cores]
    #[arg(long)]
    workers: Option<usize>,
    /// Attempts for each of the given cases: thread timing differs between runs
    #[arg(long, default_value_t = 5)]
    tries: usize,
    /// Directory for the data, the log and the verdict of every problem
    #[arg(long)]
    keep: Option<PathBuf>,
    /// Test the lab itself: 20 runs without a fault, and disks that lie about syncs
    #[arg(long)]
    self_test: bool,
}

fn main() -> ExitCode {
    let options = Options::parse();
    match run(&options) {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::FAILURE,
        Err(error) => {
            eprintln!("rondo-iofaults: {error}");
            ExitCode::from(2)
        }
    }
}

fn run(options: &Options) -> io::Result<bool> {
    if !Disk::is_possible() {
        return Err(io::Error::other("disks that fail on request need Linux on x86-64"));
    }
    if !options.cases.is_empty() {
        let mut lab = Lab::new(&options.bin, options.seed, options.keep.clone())?;
        let good = options.cases.iter().map(|case| again(&mut lab, case, options.tries));
        return good.collect::<io::Result<Vec<bool>>>().map(|good| good.into_iter().all(|good| good));
    }
    if options.self_test {
        return test_itself(&mut Lab::new(&options.bin, options.seed, None)?);
    }
    let workers = options.workers.unwrap_or_else(|| std::thread::available_parallelism().map_or(1, usize::from));
    let until = now() + Duration::from_secs_f64(60.0 * options.minutes);
    let (binary, only) = (options.bin.clone(), options.only.iter().map(Class::new).collect());
    let sweep = Sweep { binary, seed: options.seed, keep: options.keep.clone(), until, workers, only };
    let results = sweep.everything()?;
    println!("{}", results.text(options.seed));
    Ok(results.is_good())
}

fn test_itself(lab: &mut Lab) -> io::Result<bool> {
    let mut is_good = true;
    for (run, stage) in (0..20).zip(Stage::ALL.into_iter().cycle()) {
        let wrong = lab.undisturbed(stage)?;
        println!("run {run}, {}, without a fault: {wrong:?}", stage.name());
        is_good &= wrong.is_empty();
    }
    let lies = lab.lies()?;
    println!("disks that lie: {lies:#?}");
    Ok(is_good && lies.iter().all(|found| !found.is_empty()))
}

/// Repeats a case. Returns whether all attempts were fine, and the call came in at least one.
fn again(lab: &mut Lab, case: &Case, tries: usize) -> io::Result<bool> {
    println!("{case}");
    let mut is_met = false;
    for _ in 0..tries {
        match lab.run(case)? {
            None => println!("    its call never came"),
            Some(problems) if problems.is_empty() => {
                println!("    fine");
                is_met = true;
            }
            Some(problems) => {
                problems.iter().for_each(|problem| println!("    {problem}"));
                return Ok(false);
            }
        }
    }
    Ok(is_met)
}

//! The command line: `rondo server`, `rondo dev`, and the commands that talk to a cluster over its HTTP API.
//!
//! The exit codes are in `terminal/failure.rs`. Results go to stdout, everything else to stderr.

mod arguments;
mod bulk;
mod catalogue;
mod connection;
mod keys;
mod local;
mod measure;
mod operate;
mod run;
mod terminal;

use std::error::Error;
use std::process::ExitCode;

use arguments::{Arguments, Command};
use bulk::{backup, dump, load, restore};
use catalogue::{apply, bucket, defaults, index, token};
use clap::{CommandFactory, FromArgMatches};
use keys::{add, batch, ls, object, watch};
use local::{cert, config, dev, fork, helm_hook, secret, serve};
use measure::{bench, check};
use operate::{cluster, diag, events, hints, inspect, log, members, repair, staleness, top, transfers};
use rondo_config::Settings;
use rustix::fs::Mode;
use rustix::process::umask;
use terminal::failure::Failure;
use terminal::{completions, guesses, help, man, typed};

/// Runs a node until it is stopped. The binary provides it, so that this crate does not depend on the server.
pub type RunServer = fn(Settings) -> Result<(), Box<dyn Error>>;

/// Makes a data directory part of the fork with this name, and returns the id of that cluster. The binary provides it too.
pub type Fork = fn(&str, &std::path::Path) -> Result<u128, Box<dyn Error>>;

/// Parses the arguments and runs the command. `version` is what `--version` prints after the name.
pub fn main(version: &'static str, fork: Fork, server: RunServer) -> ExitCode {
    let matches = typed::in_any_case(help::grouped(Arguments::command())).version(version).try_get_matches();
    let matches = matches.unwrap_or_else(|error| {
        let line = Vec::from_iter(std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()));
        guesses::advised(error, &line).exit()
    });
    let arguments = Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
    match run(arguments.command, fork, server) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

fn run(command: Command, fork: Fork, server: RunServer) -> Result<(), Failure> {
    let runs_programs =
        matches!(command, Command::Lock(_) | Command::Update(_) | Command::Follow(_) | Command::Watch(_));
    if !runs_programs && !matches!(command, Command::Cert(_) | Command::Man(_)) {
        // Files with values are not for other users. The mask also covers those that libraries create.
        umask(umask(Mode::RWXO) | Mode::RWXO);
    }
    match command {
        Command::Server(args) => serve::run(&args, server),
        Command::Fork(args) => fork::run(&args, fork),
        Command::Config(command) => config::run(&command),
        Command::Token(command) => on_one_thread(token::run(&command)),
        Command::Cert(args) => cert::run(&args),
        Command::Secret(command) => secret::run(&command),
        Command::HelmHook { name, peer_tls, volume_size } => {
            on_one_thread(helm_hook::run(&name, peer_tls, volume_size))
        }
        Command::Completions { shell } => completions::run(shell),
        Command::Inspect(args) => on_one_thread(inspect::run(&args)),
        Command::Log(args) => on_one_thread(log::run(&args)),
        Command::Diag(args) => on_one_thread(diag::run(&args)),
        Command::Man(args) => man::run(&args),
        Command::Dev(args) => on_one_thread(dev::run(&args)),
        Command::Status(args) if args.ready => on_one_thread(cluster::ready(&args.target)),
        Command::Status(args) if args.staleness => on_one_thread(staleness::staleness(&args.target)),
        Command::Status(args) => on_one_thread(cluster::status(&args.target)),
        Command::Top(args) => on_one_thread(top::run(&args)),
        Command::Members(target) => on_one_thread(cluster::members(&target)),
        Command::Ring(args) => on_one_thread(cluster::ring(&args)),
        Command::Change(command) => on_one_thread(members::change(&command)),
        Command::Plan(command) => on_one_thread(members::plan(&command)),
        Command::Drain(args) => on_one_thread(members::drain::run(&args)),
        Command::Upgrade(command) => on_one_thread(members::upgrade::run(&command)),
        Command::Spread(options) => on_one_thread(defaults::spread(&options)),
        Command::Recover(args) => on_one_thread(members::recover::run(&args)),
        Command::Transfers(args) => on_one_thread(transfers::run(&args)),
        Command::Events(args) => on_one_thread(events::run(&args)),
        Command::Hints(target) => on_one_thread(hints::run(&target)),
        Command::Repair(args) => on_one_thread(repair::run(&args)),
        Command::Get(args) => on_one_thread(object::get(&args)),
        Command::Put(args) => on_one_thread(object::put(&args)),
        Command::Patch(args) => on_one_thread(object::patch(&args)),
        Command::Del(args) => on_one_thread(object::del(&args)),
        Command::Renew(args) => on_one_thread(object::renew(&args)),
        Command::Batch(args) => on_one_thread(batch::run(&args)),
        Command::Transaction(args) => on_one_thread(keys::transaction::run(&args)),
        Command::Add(args) => on_one_thread(add::run(&args)),
        Command::Update(args) => on_one_thread(run::update::run(&args)),
        Command::Follow(args) => on_one_thread(run::follow::run(&args)),
        Command::Lock(args) => on_one_thread(run::lock::run(&args)),
        Command::Guard { grace_ms } => {
            run::lock::guard::run(std::time::Duration::from_millis(grace_ms));
            Ok(())
        }
        Command::Ls(args) => on_one_thread(ls::run(&args)),
        Command::Watch(args) => on_one_thread(watch::run(&args)),
        Command::Load(args) => on_one_thread(load::run(&args)),
        Command::Dump(args) => on_one_thread(dump::run(&args)),
        Command::Backup(args) => on_one_thread(backup::run(&args)),
        Command::Restore(args) => on_one_thread(restore::run(&args)),
        Command::Bench(args) => on_one_thread(bench::run(&args)),
        Command::Check(args) => check::run(&args),
        Command::Apply(args) => on_one_thread(apply::run(&args)),
        Command::Index(command) => on_one_thread(index::run(&command)),
        Command::Bucket(command) => on_one_thread(bucket::run(&command)),
    }
}

fn on_one_thread(work: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|e| Failure::Failed(format!("cannot start the runtime: {e}")))?;
    runtime.block_on(work)
}

//! The `rondo` command line: `rondo server`, `rondo dev`, and the commands that talk to a cluster over its HTTP API.
//!
//! Start at [`main`], which parses the arguments and calls the function of one command. `keys/object.rs` is a typical
//! command: it builds a request, sends it, and prints the response.
//!
//! | module | contents |
//! |---|---|
//! | `arguments` | the list of commands, and the flags that they share |
//! | `keys` | commands that read, write, list and watch keys |
//! | `run` | commands that run another program: `lock`, `update` and `follow` |
//! | `catalogue` | commands for buckets, indexes and access tokens |
//! | `bulk` | `load`, `dump`, `backup` and `restore` |
//! | `operate` | commands that inspect a cluster or change its members |
//! | `local` | commands that work on this machine, such as `server`, `dev` and `cert` |
//! | `measure` | `bench` and `check` |
//! | `connection` | the HTTP client, with its timeouts, access token and TLS |
//! | `terminal` | output, prompts, progress and errors |
//!
//! Results go to stdout, and everything else to stderr. The exit codes are in `terminal/failure.rs`.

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

/// Makes a data directory part of the fork with this name, and returns the fork's cluster ID. A fork is a separate
/// cluster made from copies of another cluster's data. The binary provides this function too.
pub type Fork = fn(&str, &std::path::Path) -> Result<u128, Box<dyn Error>>;

/// Parses the arguments and runs the command. `version` is what `--version` prints after the name.
pub fn main(version: &'static str, fork: Fork, server: RunServer) -> ExitCode {
    let arguments = parse_arguments(version);

    match run(arguments.command, fork, server) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

/// Parses the arguments of this process. Exits if they are invalid, or ask for the help or the version.
fn parse_arguments(version: &'static str) -> Arguments {
    let parser = help::with_grouped_commands(Arguments::command());
    let parser = typed::ignore_case_of_choices(parser).version(version);

    let matches = match parser.try_get_matches() {
        Ok(matches) => matches,
        Err(error) => {
            let words: Vec<_> = std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()).collect();
            guesses::with_advice(error, &words).exit()
        }
    };

    match Arguments::from_arg_matches(&matches) {
        Ok(arguments) => arguments,
        Err(error) => error.exit(),
    }
}

fn run(command: Command, fork: Fork, server: RunServer) -> Result<(), Failure> {
    if !keeps_users_umask(&command) {
        hide_new_files_from_other_users();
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

fn keeps_users_umask(command: &Command) -> bool {
    match command {
        // These run the user's programs, which would inherit a changed umask.
        Command::Lock(_) | Command::Update(_) | Command::Follow(_) | Command::Watch(_) => true,
        // Other users may have to read certificates and man pages.
        Command::Cert(_) | Command::Man(_) => true,
        _ => false,
    }
}

/// Keeps other users out of the files that this process creates, which may contain values. A umask also covers the
/// files that libraries create.
fn hide_new_files_from_other_users() {
    // The umask can only be read by setting it.
    let users_umask = umask(Mode::RWXO);
    umask(users_umask | Mode::RWXO);
}

/// Runs an async command to its end on a single-threaded runtime.
fn on_one_thread(command: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|e| Failure::Failed(format!("cannot start the runtime: {e}")))?;

    runtime.block_on(command)
}

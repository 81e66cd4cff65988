//! `rondo apply`: makes the cluster's buckets and access tokens match a file. Others stay as they are.
//!
//! The command parses the file (`apply/file.rs`) into a [`Goal`] for each entry: the state that one bucket or token
//! should have. It sends the goals to the cluster one by one (`apply/goal.rs`). It can be run again safely, and the
//! Helm chart runs it in a hook.

mod file;
mod goal;
mod undo;
mod upgrade;

use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::{Value, json};

use self::file::Declarations;
use self::goal::{Applied, Goal};
use self::upgrade::DuringUpgrade;
use crate::arguments::Target;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print, print_json, say};

/// `rondo apply`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ApplyArgs {
    /// YAML or JSON file with the maps `buckets` and `tokens`, or - for stdin
    file: PathBuf,

    /// Roll back from this newer file: reset the properties that only the newer file sets, and create no tokens
    #[arg(long, value_name = "LATER")]
    undo: Option<PathBuf>,

    /// What to do with a bucket that cannot be applied until the cluster upgrade has finished
    #[arg(long, value_name = "ACTION", env = "CHART_DURING_UPGRADE", hide_env = true, default_value = "fail")]
    during_upgrade: DuringUpgrade,

    #[command(flatten)]
    target: Target,
}

/// The result for one bucket or token of the file.
struct EntryResult {
    /// `bucket` or `token`.
    kind: &'static str,

    name: String,
    applied: Applied,
}

impl EntryResult {
    fn as_json(&self) -> Value {
        let mut result = json!({"kind": self.kind, "name": self.name, "changed": self.applied.has_changed});
        if !self.applied.dropped_indexes.is_empty() {
            result["dropped_indexes"] = json!(self.applied.dropped_indexes);
        }

        result
    }

    fn print(&self) -> Result<(), Failure> {
        let Self { kind, name, applied } = self;

        let outcome = if applied.has_changed { "changed" } else { "unchanged" };
        print(&format!("{kind} {name}: {}", outcome))?;

        for line in self.dropped_index_lines() {
            print(&line)?;
        }
        Ok(())
    }

    fn dropped_index_lines(&self) -> Vec<String> {
        let name = &self.name;
        self.applied.dropped_indexes.iter().map(|index| format!("index {index} of {name}: dropped")).collect()
    }
}

pub(crate) async fn run(args: &ApplyArgs) -> Result<(), Failure> {
    let waits_for_upgrade = args.during_upgrade == DuringUpgrade::Wait;
    if waits_for_upgrade && args.file == Path::new("-") {
        return Err(Failure::Usage("--during-upgrade wait reads the file twice, so it cannot use stdin".into()));
    }

    let mut results = Vec::new();
    loop {
        // Each pass reads the file again, because a rollback may have replaced it during the wait.
        let is_complete = apply_file(args, &mut results).await?;
        if is_complete || !waits_for_upgrade {
            break;
        }

        upgrade::wait_until_finished(&args.target).await?;
    }

    // The results are printed last, so that a reader that closes the pipe does not interrupt the work.
    match args.target.output {
        Output::Json => print_json(&results.iter().map(EntryResult::as_json).collect()),
        Output::Table => results.iter().try_for_each(EntryResult::print),
    }
}

/// Applies the file once, and adds to `results`. Returns false if a bucket was skipped until an upgrade finishes.
async fn apply_file(args: &ApplyArgs, results: &mut Vec<EntryResult>) -> Result<bool, Failure> {
    let goals = read_goals(args).await?;

    let mut dropped_index_lines: Vec<String> = Vec::new();
    let mut is_complete = true;

    for (name, goal) in goals {
        let kind = if goal.is_bucket() { "bucket" } else { "token" };

        // Send the goal to the cluster. `None` means that it needs a finished upgrade, and `--during-upgrade` skips it.
        let applied = match args.during_upgrade.apply(&goal, &name, &args.target).await {
            Ok(Some(applied)) => applied,
            Ok(None) => {
                is_complete = false;
                continue;
            }

            // A rollback cannot restore a token's earlier secret if that was revoked, or belongs to another token.
            Err(Failure::Conflict(why)) if args.undo.is_some() && !goal.is_bucket() => {
                say(&format!("token {name} is unchanged: {why}"));
                Applied::default()
            }

            Err(failure) => {
                // Report the indexes that earlier goals have dropped. A failed run prints no results, and the next run
                // finds these indexes gone, so this is the only chance.
                for line in &dropped_index_lines {
                    say(line);
                }
                say(&format!("rondo: stopped at {kind} {name}"));
                return Err(failure);
            }
        };

        let result = EntryResult { kind, name, applied };
        dropped_index_lines.extend(result.dropped_index_lines());
        results.push(result);
    }

    Ok(is_complete)
}

/// Returns the name and the goal of each entry in the file, adjusted for `--undo`.
async fn read_goals(args: &ApplyArgs) -> Result<Vec<(String, Goal)>, Failure> {
    let mut declarations = Declarations::read(&args.file)?;

    if let Some(later_file) = &args.undo {
        let later = Declarations::read(later_file)?;
        undo::plan(&mut declarations, later, &args.file, &args.target.endpoint).await?;
    } else if declarations.buckets.is_empty() && declarations.tokens.is_empty() {
        return Err(file::invalid(&args.file, "it declares no bucket and no token"));
    }

    declarations.into_goals(&args.file)
}

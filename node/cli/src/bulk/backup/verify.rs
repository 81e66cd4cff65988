//! `rondo backup verify`: reads every file of the backups in a folder, and compares it with its checksum.
//!
//! A backup is *intact* if all checksums match. It is *consistent* if it contains each transaction in full or not at
//! all. Only damage makes the command fail; an inconsistent backup gets a warning.

use std::collections::BTreeSet;

use rondo_backup::{BackupName, Depth, Manifest, State, StoredBackups, Verifier};
use rondo_text::{agreeing, counted};
use serde_json::json;

use super::arguments::VerifyArgs;
use super::{check_name, no_complete_backup, open_folder, verifier_with_progress};
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print, print_json, say};

/// The result of verifying some backups.
#[derive(Default)]
struct Verification<'a> {
    intact: Vec<&'a BackupName>,
    inconsistent: Vec<&'a BackupName>,

    /// A message for each damaged file. It is a set, because incremental backups share files.
    damage: BTreeSet<String>,

    /// The number of files that were checked.
    files: u64,
}

pub(super) async fn run(args: &VerifyArgs) -> Result<(), Failure> {
    // `target` reads the folder's files. `catalogue` is the list of its backups, not the cluster's catalogue.
    let (target, catalogue) = open_folder(&args.folder).await?;
    if let Some(name) = &args.name {
        check_name(&catalogue, &args.folder, name)?;
    }

    let verifier = verifier_with_progress(target);
    let Verification { intact, inconsistent, damage, files } = verify(&catalogue, verifier, args.name.as_ref()).await?;

    if !damage.is_empty() {
        let messages = Vec::from_iter(damage).join("\n");
        let last = intact.last().map(|name| format!("; the last intact one is {name}")).unwrap_or_default();
        return Err(Failure::Failed(format!("{messages}\nmake a new backup{last}")));
    }

    if intact.is_empty() {
        return Err(no_complete_backup(&args.folder));
    }

    match args.output {
        Output::Table => {
            let backups = counted(intact.len(), "backup", "backups");
            let files = counted(files, "file", "files");
            let but = match inconsistent.len() {
                0 => String::new(),
                count => format!(", but {count} {} not consistent", agreeing(count, "is", "are")),
            };

            print(&format!("{backups} with {files} {} intact{but}", agreeing(intact.len(), "is", "are")))
        }
        Output::Json => print_json(&json!({"backups": intact, "files": files, "inconsistent": inconsistent})),
    }
}

/// Verifies the backup named `only`, or else all backups, and prints their warnings. It takes the verifier by value,
/// because dropping that removes its progress bar before the result is printed.
async fn verify<'a>(
    catalogue: &'a StoredBackups,
    mut verifier: Verifier,
    only: Option<&BackupName>,
) -> Result<Verification<'a>, Failure> {
    let mut verification = Verification::default();

    for (name, state) in catalogue.backups() {
        if only.is_some_and(|only| only != name) {
            continue;
        }

        // A *manifest* is the file that describes a complete backup. A backup whose manifest is unreadable is not
        // skipped: the verifier below reports that as damage.
        let manifest = match state {
            State::Complete(manifest) => Some(manifest),
            State::Unreadable(_) => None,
            State::Interrupted(_) => {
                say(&format!("{name} was not checked: it is still running, or was interrupted"));
                continue;
            }
        };

        // This also checks the earlier backups on which an incremental one builds.
        let damage = verifier.damage(catalogue, name, Depth::Content).await?;
        if damage.is_empty() {
            verification.intact.push(name);
        }
        verification.damage.extend(damage);

        if let Some(manifest) = manifest {
            print_warnings(manifest);
            if manifest.may_split_transactions() {
                verification.inconsistent.push(name);
            }
        }
    }

    verification.files = verifier.files();
    Ok(verification)
}

/// Warns if the backup lacks data that the cluster could not provide, or is not consistent.
fn print_warnings(manifest: &Manifest) {
    if let Some(warning) = manifest.warning() {
        say(&format!("warning: {warning}"));
    }

    if manifest.may_split_transactions()
        && let Some(sentence) = manifest.transactions_sentence()
    {
        say(&sentence);
    }
}

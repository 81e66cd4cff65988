//! `rondo backup ls`: lists the backups in a folder, and checks each for damage.
//!
//! A backup's *manifest* is written last, and lists the sizes and checksums of its other files. An incremental backup
//! *builds on* an earlier one, and counts as damaged if that one is.
//!
//! `Depth` says how thorough the check is. Only `Depth::Content` reads all files and compares their checksums.
//! `catalogue` is the list of the backups in the folder, and not the cluster's catalogue.

use jiff::Timestamp;
use rondo_backup::{BackupName, Depth, Manifest, State, StoredBackups, Verifier};
use serde_json::{Value, json};

use super::arguments::LsArgs;
use super::{open_folder, verifier_with_progress};
use crate::terminal::age::age;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, print, print_json, table};

/// A backup, and the result of its check.
struct CheckedBackup<'a> {
    name: &'a BackupName,

    /// `None` if the backup is interrupted or unreadable.
    manifest: Option<&'a Manifest>,

    health: Health,

    /// Why the backup is damaged or unreadable.
    error: Option<String>,
}

#[derive(Clone, Copy)]
enum Health {
    /// All files match their checksums.
    Intact,

    /// All files exist and have the right size. They were not read.
    Complete,

    Damaged,

    /// The manifest has not been written.
    Interrupted,

    /// The manifest cannot be read.
    Unreadable,
}

pub(super) async fn run(args: &LsArgs) -> Result<(), Failure> {
    let (target, catalogue) = open_folder(&args.folder).await?;
    let backups = check_all(&catalogue, verifier_with_progress(target), args.check.depth()).await?;

    match args.output {
        Output::Table => {
            let rows: Vec<_> = backups.iter().map(CheckedBackup::row).collect();
            print(&table(&["name", "age", "keys", "size", "builds on", "state"], &rows))
        }
        Output::Json => print_json(&backups.iter().map(CheckedBackup::json).collect()),
    }
}

async fn check_all(
    catalogue: &StoredBackups,
    mut verifier: Verifier,
    depth: Depth,
) -> Result<Vec<CheckedBackup<'_>>, Failure> {
    let mut backups = Vec::new();

    for (name, state) in catalogue.backups() {
        let backup = match state {
            State::Complete(manifest) => {
                // `damage` returns a message for each damaged or missing file. One is enough for the list.
                let error = verifier.damage(catalogue, name, depth).await?.pop();
                let health = match error {
                    Some(_) => Health::Damaged,
                    None if depth == Depth::Content => Health::Intact,
                    None => Health::Complete,
                };
                CheckedBackup { name, manifest: Some(manifest), health, error }
            }
            State::Interrupted(_) => CheckedBackup { name, manifest: None, health: Health::Interrupted, error: None },
            State::Unreadable(error) => {
                CheckedBackup { name, manifest: None, health: Health::Unreadable, error: Some(error.to_string()) }
            }
        };
        backups.push(backup);
    }

    Ok(backups)
}

impl Health {
    fn json_word(self) -> &'static str {
        match self {
            Self::Intact => "whole",
            Self::Complete => "complete",
            Self::Damaged => "damaged",
            Self::Interrupted => "interrupted",
            Self::Unreadable => "unreadable",
        }
    }

    fn table_word(self) -> &'static str {
        match self {
            // The JSON keeps "whole", because programs rely on it. In the table, people would take that word to mean
            // that the backup contains no half of a transaction.
            Self::Intact => "intact",
            other => other.json_word(),
        }
    }
}

impl CheckedBackup<'_> {
    fn row(&self) -> Vec<String> {
        let keys = self.manifest.map(|manifest| manifest.live().keys.to_string());
        let size = self.manifest.map(|manifest| bytes(manifest.stored_bytes()));
        let builds_on = self.manifest.and_then(|manifest| manifest.builds_on.as_ref()).map(ToString::to_string);

        let mut state = self.health_text();
        // A manifest may record whether all transactions are in the backup completely. `in_words` returns
        // "is consistent" or "is not consistent: …", so the cell becomes "intact, consistent", for example.
        if let Some(transactions) = self.manifest.and_then(|manifest| manifest.transactions) {
            state = format!("{state}, {}", transactions.in_words().trim_start_matches("is "));
        }

        let age = age(self.name.started(), Timestamp::now());
        let or_dash = |cell: Option<String>| cell.unwrap_or_else(|| "-".into());
        vec![self.name.to_string(), age, or_dash(keys), or_dash(size), or_dash(builds_on), state]
    }

    /// The backup's most serious problem, or else its health in one word.
    fn health_text(&self) -> String {
        if let Some(error) = &self.error {
            return error.clone();
        }

        // A gap is data that the cluster could not provide when the backup was made.
        if let Some(what) = self.manifest.and_then(|manifest| manifest.gaps.in_words()) {
            return format!("lacks {what}");
        }

        self.health.table_word().into()
    }

    fn json(&self) -> Value {
        let mut fields = match self.manifest {
            Some(manifest) => json!({
                "keys": manifest.live().keys,
                "bytes": manifest.live().bytes,
                "stored_bytes": manifest.stored_bytes(),
                "builds_on": manifest.builds_on,
                "cluster": manifest.cluster,
                "finished": manifest.finished,
                "encrypted_to": manifest.encrypted_to,
                "lacks": manifest.gaps.in_words(),
                "transactions": manifest.transactions,
            }),
            None => json!({}),
        };

        fields["name"] = json!(self.name);
        fields["state"] = json!(self.health.json_word());
        if let Some(error) = &self.error {
            fields["error"] = json!(error);
        }

        fields
    }
}

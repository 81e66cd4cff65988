//! `rondo backup ls`: the backups in a folder.

use jiff::Timestamp;
use rondo_backup::{BackupName, Catalogue, Depth, Manifest, State, Verifier};
use serde_json::{Value, json};

use super::arguments::LsArgs;
use super::{open, verifier};
use crate::terminal::age::age;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, print, print_json, table};

/// A backup, and what its check has found.
struct Listed<'a> {
    name: &'a BackupName,
    manifest: Option<&'a Manifest>,
    state: &'static str,
    error: Option<String>,
}

pub(super) async fn run(args: &LsArgs) -> Result<(), Failure> {
    let (target, catalogue) = open(&args.folder).await?;
    let listed = check(&catalogue, verifier(target), args.check.depth()).await?;
    match args.output {
        Output::Table => {
            let rows: Vec<_> = listed.iter().map(Listed::row).collect();
            print(&table(&["name", "age", "keys", "size", "builds on", "state"], &rows))
        }
        Output::Json => print_json(&listed.iter().map(Listed::json).collect()),
    }
}

async fn check(catalogue: &Catalogue, mut verifier: Verifier, depth: Depth) -> Result<Vec<Listed<'_>>, Failure> {
    let (mut listed, intact) = (Vec::new(), if depth == Depth::Content { "whole" } else { "complete" });
    for (name, state) in catalogue.backups() {
        let (manifest, state, error) = match state {
            State::Complete(manifest) => {
                let error = verifier.damage(catalogue, name, depth).await?.pop();
                (Some(&**manifest), if error.is_some() { "damaged" } else { intact }, error)
            }
            State::Interrupted(_) => (None, "interrupted", None),
            State::Unreadable(error) => (None, "unreadable", Some(error.to_string())),
        };
        listed.push(Listed { name, manifest, state, error });
    }
    Ok(listed)
}

impl Listed<'_> {
    fn row(&self) -> Vec<String> {
        let [keys, size, builds_on] = [
            self.manifest.map(|manifest| manifest.live().keys.to_string()),
            self.manifest.map(|manifest| bytes(manifest.stored_bytes())),
            self.manifest.and_then(|manifest| Some(manifest.builds_on.as_ref()?.to_string())),
        ]
        .map(|cell| cell.unwrap_or_else(|| "-".into()));
        let lacks = self.manifest.and_then(|manifest| manifest.gaps.in_words()).map(|what| format!("lacks {what}"));
        // Programs rely on the word in the JSON. People would take it for a statement about transactions.
        let word = if self.state == "whole" { "intact" } else { self.state };
        let mut state = self.error.clone().or(lacks).unwrap_or_else(|| word.into());
        if let Some(transactions) = self.manifest.and_then(|manifest| manifest.transactions) {
            state = format!("{state}, {}", transactions.in_words().trim_start_matches("is "));
        }
        vec![self.name.to_string(), age(self.name.started(), Timestamp::now()), keys, size, builds_on, state]
    }

    fn json(&self) -> Value {
        let mut shown = self.manifest.map_or(Value::Null, |manifest| {
            json!({
                "keys": manifest.live().keys,
                "bytes": manifest.live().bytes,
                "stored_bytes": manifest.stored_bytes(),
                "builds_on": manifest.builds_on,
                "cluster": manifest.cluster,
                "finished": manifest.finished,
                "encrypted_to": manifest.encrypted_to,
                "lacks": manifest.gaps.in_words(),
                "transactions": manifest.transactions,
            })
        });
        (shown["name"], shown["state"]) = (json!(self.name), json!(self.state));
        if let Some(error) = &self.error {
            shown["error"] = json!(error);
        }
        shown
    }
}

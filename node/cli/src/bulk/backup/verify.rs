//! `rondo backup verify`: reads every file of a backup and compares it with its checksum.

use std::collections::BTreeSet;

use rondo_backup::{Depth, State};
use rondo_text::{agreeing, counted};
use serde_json::json;

use super::arguments::VerifyArgs;
use super::{check_name, none_complete, open, verifier};
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, print, print_json, say};

pub(super) async fn run(args: &VerifyArgs) -> Result<(), Failure> {
    let (target, catalogue) = open(&args.folder).await?;
    args.name.iter().try_for_each(|name| check_name(&catalogue, &args.folder, name))?;
    let (mut verifier, mut intact, mut damage) = (verifier(target), Vec::new(), BTreeSet::new());
    let mut inconsistent = Vec::new();
    for (name, state) in catalogue.backups() {
        match state {
            _ if args.name.as_ref().is_some_and(|wanted| wanted != name) => {}
            State::Interrupted(_) => say(&format!("{name} was not checked: it is still running, or was interrupted")),
            State::Complete(_) | State::Unreadable(_) => {
                let found = verifier.damage(&catalogue, name, Depth::Content).await?;
                if let State::Complete(manifest) = state {
                    manifest.warning().iter().for_each(|warning| say(&format!("warning: {warning}")));
                    let is_split = manifest.may_split_transactions();
                    inconsistent.extend(is_split.then_some(name));
                    manifest.of_transactions().iter().filter(|_| is_split).for_each(|sentence| say(sentence));
                }
                intact.extend(found.is_empty().then_some(name));
                damage.extend(found);
            }
        }
    }
    let files = verifier.files();
    drop(verifier);
    if !damage.is_empty() {
        let last = intact.last().map(|name| format!("; the last intact one is {name}")).unwrap_or_default();
        return Err(Failure::Failed(format!("{}\nmake a new backup{last}", Vec::from_iter(damage).join("\n"))));
    }
    match args.output {
        _ if intact.is_empty() => Err(none_complete(&args.folder)),
        Output::Table => {
            let (backups, files) = (counted(intact.len(), "backup", "backups"), counted(files, "file", "files"));
            let but = match inconsistent.len() {
                0 => String::new(),
                count => format!(", but {count} {} not consistent", agreeing(count, "is", "are")),
            };
            print(&format!("{backups} with {files} {} intact{but}", agreeing(intact.len(), "is", "are")))
        }
        Output::Json => print_json(&json!({"backups": intact, "files": files, "inconsistent": inconsistent})),
    }
}

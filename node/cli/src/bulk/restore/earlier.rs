//! Searches earlier backups for the keys that `rondo restore` was asked for, to improve its error message.
//!
//! It runs if the chosen backup has none of the keys that `--bucket`, `--prefix` and `--key` select.

use std::sync::Arc;
use std::time::Duration;

use rondo_backup::{BackupName, BackupReader, Damage, State, StoredBackups, Target};
use tokio::time::Instant;

use super::open::read_identities;
use super::selection::Selection;
use crate::bulk::backup::arguments::RestoreArgs;
use crate::bulk::backup::open_folder;
use crate::terminal::failure::Failure;

/// No further backup is opened after this time. A search for a prefix may have to read the whole of each backup.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(30);

/// Returns the end of a sentence that names the latest backup before `chosen` that has a selected key. It is empty if
/// there is no earlier backup to search.
pub(super) async fn advice(args: &RestoreArgs, chosen: Option<&BackupName>) -> String {
    let (Some(folder), Some(chosen)) = (&args.folder, chosen) else { return String::new() };
    let Ok((target, catalogue)) = open_folder(folder).await else { return String::new() };

    let began = Instant::now();
    let mut has_searched = false;

    let newest_first = catalogue.backups().range(..chosen.clone()).rev();
    for (name, state) in newest_first {
        if !matches!(state, State::Complete(_)) {
            continue;
        }

        if began.elapsed() > SEARCH_TIME_MAX {
            return format!("; {name} and earlier backups were not searched");
        }

        // An error counts as no. A backup that cannot be read, for example with this `--identity`, is of no use to the
        // operator either.
        if has_selected_key(args, &target, &catalogue, name).await.unwrap_or_default() {
            return format!("; the latest backup that has it is {name}: add that name after the directory");
        }
        has_searched = true;
    }

    if has_searched { "; no earlier backup has it either".into() } else { String::new() }
}

async fn has_selected_key(
    args: &RestoreArgs,
    target: &Arc<Target>,
    catalogue: &StoredBackups,
    name: &BackupName,
) -> Result<bool, Failure> {
    // An incremental backup is read together with the backups that it builds on. `unlock` supplies decryption keys.
    let manifests = catalogue.chain(name)?;
    let backup = BackupReader::new(target.clone(), manifests).unlock(read_identities(args)?)?;
    let selection = Selection::of_backup(args, backup, Damage::default())?;

    // The backup's manifest counts the keys of each bucket. So no rows need to be read if the selected buckets are all
    // empty, or are selected in full.
    if selection.buckets.values().all(|bucket| bucket.live.keys == 0) {
        return Ok(false);
    }
    if args.key.is_none() && args.prefix.is_empty() {
        return Ok(true);
    }

    let first_key = selection.keys()?.next().await?;
    Ok(first_key.is_some())
}

//! Finds the latest backup that has the selected keys, if the chosen one has none of them.

use std::sync::Arc;
use std::time::Duration;

use rondo_backup::{BackupName, BackupReader, Catalogue, Damage, State, Target};
use tokio::time::Instant;

use super::selection::{Selection, identities};
use crate::bulk::backup::arguments::RestoreArgs;
use crate::bulk::backup::open;
use crate::terminal::failure::Failure;

/// No further backup is read after this time. The search for a prefix has to read all of each.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(30);

/// The end of a sentence that names such a backup from before `chosen`. Empty if there is no earlier backup to search.
pub(super) async fn advice(args: &RestoreArgs, chosen: Option<&BackupName>) -> String {
    let Some((folder, chosen)) = args.folder.as_ref().zip(chosen) else { return String::new() };
    let Ok((target, catalogue)) = open(folder).await else { return String::new() };
    let (began, mut advice) = (Instant::now(), String::new());
    let earlier = catalogue.backups().range(..chosen.clone()).rev();
    for (name, _) in earlier.filter(|(_, state)| matches!(state, State::Complete(_))) {
        if began.elapsed() > SEARCH_TIME_MAX {
            return format!("; {name} and earlier backups were not searched");
        }
        // A backup that cannot be read, for example with this identity, is of no use to the operator either.
        if has_keys(args, &target, &catalogue, name).await.unwrap_or_default() {
            return format!("; the latest backup that has it is {name}: add that name after the directory");
        }
        advice = "; no earlier backup has it either".into();
    }
    advice
}

async fn has_keys(
    args: &RestoreArgs,
    target: &Arc<Target>,
    catalogue: &Catalogue,
    name: &BackupName,
) -> Result<bool, Failure> {
    let backup = BackupReader::new(target.clone(), catalogue.chain(name)?).unlock(identities(args)?)?;
    let selection = Selection::of_backup(args, backup, Damage::default())?;
    if selection.buckets.values().all(|bucket| bucket.live.keys == 0) {
        return Ok(false);
    }
    Ok(args.key.is_none() && args.prefix.is_empty() || selection.entries()?.next().await?.is_some())
}

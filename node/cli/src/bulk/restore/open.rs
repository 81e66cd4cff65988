//! Chooses the backup to restore, opens it, and warns about what it lacks.
//!
//! Each backup has a *manifest* that describes its files. An incremental backup is read together with those that it
//! builds on, and their manifests form its *chain*, newest first: for example Wednesday's, Tuesday's, and that of
//! Monday's full backup. Here `catalogue` is the list of the folder's backups, not the cluster's catalogue.

use jiff::Timestamp;
use rondo_backup::{BackupName, BackupReader, Damage, Identities, Manifest, State, StoredBackups};

use crate::bulk::backup::arguments::RestoreArgs;
use crate::bulk::backup::{check_name, no_complete_backup, open_folder};
use crate::terminal::failure::Failure;
use crate::terminal::output::say;

/// Opens the backup that the flags ask for. A damaged manifest is an error, unless `--skip-damaged` is set. Then the
/// damage is returned too.
pub(super) async fn open_backup(args: &RestoreArgs, folder: &str) -> Result<(BackupReader, Damage), Failure> {
    let identities = read_identities(args)?;
    let (target, catalogue) = open_folder(folder).await?;

    let name = match &args.name {
        Some(name) => name,
        None => latest_backup(&catalogue, folder, args)?,
    };
    check_name(&catalogue, folder, name)?;

    // `chain` serves only as a check: it fails unless every manifest is intact. The restore uses `readable_chain`,
    // which replaces a damaged manifest by its spare copy, and ends where both are lost.
    let readable_chain = catalogue.readable_chain(name).await;
    let mut damage = Damage::default();
    match catalogue.chain(name) {
        // Not even this backup's own manifest can be read, so there is nothing to restore.
        Err(error) if readable_chain.is_empty() => return Err(error.into()),
        Err(error) if !args.skip_damaged => return Err(damage_failure(&[error.to_string()])),
        checked => {
            // The usual case, an intact chain, records nothing. Otherwise `--skip-damaged` is set: damage is recorded,
            // and any other error is returned.
            damage.record_if_damage(checked)?;
        }
    }

    // The manifest of the chosen backup itself.
    let manifest = readable_chain.first();
    if let Some(manifest) = manifest {
        warn_about_gaps(&catalogue, name, manifest);
        warn_if_after_window_start(args, name, manifest);
    }
    warn_about_recovery(&catalogue, name);
    if let Some(manifest) = manifest {
        report_consistency(&catalogue, name, manifest);
    }

    let backup = BackupReader::new(target, readable_chain).unlock(identities)?;
    Ok((backup, damage))
}

/// Returns the last backup that was complete at the time of `--at` or `--undo-from`, or else the last of all.
///
/// A backup with an unreadable manifest is returned too, although opening it may fail. Skipping it would restore older
/// data, which only the operator may decide.
fn latest_backup<'a>(
    catalogue: &'a StoredBackups,
    folder: &str,
    args: &RestoreArgs,
) -> Result<&'a BackupName, Failure> {
    let requested_time = args.at.or(args.undo_from);
    let deadline = requested_time.unwrap_or(Timestamp::MAX);

    for (name, state) in catalogue.backups().iter().rev() {
        if name.started() > deadline {
            continue;
        }

        match state {
            State::Interrupted(_) => say(&format!("the backup {name} is skipped: it has no manifest")),
            State::Complete(manifest) if manifest.finished_at() > deadline => {
                say(&format!("the backup {name} is skipped: it may contain writes up to {}", manifest.finished));
            }
            State::Complete(_) | State::Unreadable(_) => return Ok(name),
        }
    }

    match requested_time {
        Some(at) => Err(Failure::NotFound(format!("{folder}: no backup was complete at {at}"))),
        None => Err(no_complete_backup(folder)),
    }
}

/// Warns if the cluster could not provide all of its data when the backup was made.
fn warn_about_gaps(catalogue: &StoredBackups, name: &BackupName, manifest: &Manifest) {
    let Some(warning) = manifest.warning() else { return };

    let advice = match catalogue.last_without_gaps(name) {
        Some(other) => format!("; the latest backup with nothing missing is {other}"),
        None => String::new(),
    };
    say(&format!("warning: {warning}{advice}"));
}

/// Warns if the backup may already reflect some of the writes to undo. `--undo-from` is the start of the *window*, the
/// span of time whose writes and deletes the restore reverts.
fn warn_if_after_window_start(args: &RestoreArgs, name: &BackupName, manifest: &Manifest) {
    if args.undo_from.is_some_and(|from| manifest.finished_at() > from) {
        say(&format!(
            "warning: the backup {name} ended after --undo-from, so it may be missing keys that were deleted in the \
             window"
        ));
    }
}

/// Warns if the backup was made after a `rondo recover`, in which the cluster may have lost keys.
fn warn_about_recovery(catalogue: &StoredBackups, name: &BackupName) {
    if let Some(before) = catalogue.last_before_recovery(name) {
        say(&format!(
            "warning: the backup {name} may be missing data that was lost in a recovery; restore that data \
             from {before}"
        ));
    }
}

/// Says whether the backup contains each transaction in full. Says nothing if the cluster had run no transactions.
fn report_consistency(catalogue: &StoredBackups, name: &BackupName, manifest: &Manifest) {
    let Some(sentence) = manifest.transactions_sentence() else { return };

    let mut advice = String::new();
    if manifest.may_split_transactions()
        && let Some(other) = catalogue.last_with_whole_transactions(name)
    {
        advice = format!("; the latest backup without this risk is {other}");
    }
    say(&format!("{sentence}{advice}"));
}

/// Reads the private keys for an encrypted backup from the file of `--identity`.
pub(super) fn read_identities(args: &RestoreArgs) -> Result<Identities, Failure> {
    let Some(path) = &args.identity else { return Ok(Identities::default()) };
    Identities::read(path).map_err(|why| Failure::Usage(format!("--identity: {why}")))
}

/// The error for damage that the operator has not accepted with `--skip-damaged`.
pub(super) fn damage_failure(messages: &[String]) -> Failure {
    let advice = "use --skip-damaged to restore what is intact, or choose another backup from `rondo backup ls`";
    Failure::Failed(format!("{}\nnothing was written: {advice}", messages.join("\n")))
}

//! `rondo backup`: makes, lists and verifies copies of the whole cluster in a folder or an S3 bucket.
//!
//! The crate `rondo-backup` reads and writes the files. There, a [`Target`] is the folder or bucket, and a
//! [`StoredBackups`] is the list of the backups in it (not the cluster's catalogue). A backup is complete once its
//! *manifest*, which describes its files, has been written. `rondo restore` opens backups with the functions here too.

pub(crate) mod arguments;
mod copy;
mod last;
mod ls;
mod source;
mod verify;

use std::sync::Arc;

use rondo_backup::{BackupName, Error, State, StoredBackups, Target, Verifier};

use self::arguments::{BackupArgs, BackupCommand};
use crate::terminal::failure::Failure;
use crate::terminal::progress::Progress;

pub(crate) use last::{LastBackup, report_finding};
pub(crate) use source::{definitions, has_seen_transactions};

pub(crate) async fn run(args: &BackupArgs) -> Result<(), Failure> {
    match (&args.command, &args.folder) {
        (Some(BackupCommand::Ls(args)), _) => ls::run(args).await,
        (Some(BackupCommand::Verify(args)), _) => verify::run(args).await,
        (None, Some(folder)) => copy::run(args, folder).await,
        (None, None) => Err(Failure::Usage("a backup directory is required".into())),
    }
}

/// The error for a backup that cannot be written or read, with what to do about it.
impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let advice = match &error {
            Error::Full { .. } => {
                "\nthe backup is incomplete: free some space, then run the same command again to resume it"
            }
            Error::Damaged { .. } | Error::Missing { .. } => {
                "\n`rondo backup verify` finds all damaged files, and `rondo backup ls` lists the other backups"
            }
            Error::NoSuchBackup(_) => return Self::NotFound(format!("--since: {error}")),
            Error::Encrypted(_) => "\npass the file with that key: --identity FILE",
            Error::UnknownPage | Error::Target { .. } | Error::Newer { .. } | Error::Storage { .. } => "",
        };

        Self::Failed(format!("{error}{advice}"))
    }
}

/// Returns a verifier that shows a progress bar until it is dropped.
fn verifier_with_progress(target: Arc<Target>) -> Verifier {
    let mut progress = Progress::new(None, "files checked");
    Verifier::new(target, move |files| progress.set(files, None))
}

/// Opens a folder and lists its backups. Fails if there are none.
pub(crate) async fn open_folder(folder: &str) -> Result<(Arc<Target>, StoredBackups), Failure> {
    let target = Arc::new(Target::open(folder)?);
    let catalogue = StoredBackups::read(target.clone()).await?;

    if catalogue.backups().is_empty() {
        return Err(no_backups(folder));
    }
    Ok((target, catalogue))
}

/// The error for a folder without backups. The operator may have given the path of one backup instead.
fn no_backups(folder: &str) -> Failure {
    let name = folder.trim_end_matches('/').rsplit('/').next().unwrap_or_default();

    let why = match name.parse::<BackupName>() {
        Ok(_) => format!("this is a single backup; give its parent directory, followed by the name {name}"),
        Err(_) => "there are no backups; backup directories have names such as 2026-12-22T17-05-00Z".into(),
    };
    Failure::NotFound(format!("{folder}: {why}"))
}

/// Fails if the named backup does not exist, or was interrupted before its manifest was written.
pub(crate) fn check_name(catalogue: &StoredBackups, folder: &str, name: &BackupName) -> Result<(), Failure> {
    match catalogue.backups().get(name) {
        Some(State::Complete(_) | State::Unreadable(_)) => Ok(()),
        Some(State::Interrupted(_)) => {
            let why = "this backup was interrupted and cannot be restored; run the same `rondo backup` again";
            Err(Failure::Failed(format!("{folder}/{name}: {why}")))
        }
        None => Err(Failure::NotFound(format!("{folder}: there is no backup {name}"))),
    }
}

pub(crate) fn no_complete_backup(folder: &str) -> Failure {
    Failure::NotFound(format!("{folder}: there is no complete backup (`rondo backup ls` shows why)"))
}

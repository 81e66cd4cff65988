//! `rondo backup`: copies of the whole cluster in a folder or an S3 bucket. `rondo restore` reads them.

pub(crate) mod arguments;
mod copy;
mod last;
mod ls;
mod source;
mod verify;

use std::sync::Arc;

use rondo_backup::{BackupName, Catalogue, Error, State, Target, Verifier};

use self::arguments::{BackupArgs, BackupCommand};
use crate::terminal::failure::Failure;
use crate::terminal::progress::Progress;

pub(crate) use last::{LastBackup, report};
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

/// A verifier that shows its progress until it is dropped.
fn verifier(target: Arc<Target>) -> Verifier {
    let mut progress = Progress::new(None, "files checked");
    Verifier::new(target, move |files| progress.set(files, None))
}

/// Opens a folder that must have backups.
pub(crate) async fn open(folder: &str) -> Result<(Arc<Target>, Catalogue), Failure> {
    let target = Arc::new(Target::open(folder)?);
    let catalogue = Catalogue::read(target.clone()).await?;
    if !catalogue.backups().is_empty() {
        return Ok((target, catalogue));
    }
    let name = folder.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    let why = match name.parse::<BackupName>() {
        Ok(_) => format!("this is a single backup; give its parent directory, followed by the name {name}"),
        Err(_) => "there are no backups; backup directories have names such as 2026-12-22T17-05-00Z".into(),
    };
    Err(Failure::NotFound(format!("{folder}: {why}")))
}

/// Refuses the name of a backup that does not exist, or that never had a manifest.
pub(crate) fn check_name(catalogue: &Catalogue, folder: &str, name: &BackupName) -> Result<(), Failure> {
    let why = "this backup was interrupted and cannot be restored; run the same `rondo backup` again";
    match catalogue.backups().get(name) {
        Some(State::Interrupted(_)) => Err(Failure::Failed(format!("{folder}/{name}: {why}"))),
        None => Err(Failure::NotFound(format!("{folder}: there is no backup {name}"))),
        Some(State::Complete(_) | State::Unreadable(_)) => Ok(()),
    }
}

pub(crate) fn none_complete(folder: &str) -> Failure {
    Failure::NotFound(format!("{folder}: there is no complete backup (`rondo backup ls` shows why)"))
}

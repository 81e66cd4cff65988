//! Migrates an engine of format 1, that of the first release, to the present format. [`DataDirectory::migrate`] runs at
//! every start before the store opens its engine, and usually finds nothing to do.
//!
//! The rows are copied into a new engine beside the old one, which is only read. The new engine is then closed, opened
//! again and checked. Only after that are the two exchanged. The names in the directory tell the next start where an
//! interrupted migration stands:
//!
//! | `engine` | `engine.new` | `engine.old` | next step |
//! |---|---|---|---|
//! | format 1 | missing or incomplete | | copy the remaining rows, check, rename `engine` |
//! | | checked | format 1 | rename `engine.new` |
//! | present format | | format 1, or a part | remove `engine.old` |

mod copy;
mod ledger;

use std::fmt;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use rondo_format1::{OldEngine, ReadError};

use super::files;
use super::high_water_mark::HighWaterMarkFile;
use super::lifecycle::MARK_FILE;
use crate::engine::{DiskEngine, Engine, EngineOptions};
use crate::store::{DataDirectory, DirectoryError};
use copy::NewEngine;

const NEW_DIR: &str = "engine.new";
const OLD_DIR: &str = "engine.old";
/// Takes the place of [`OLD_DIR`] if the old engine is damaged. It is never removed.
const DAMAGED_DIR: &str = "quarantine-format-1";
/// The file in which format 1 keeps the last start of each other node. The present format keeps them in the engine.
const STARTS_FILE: &str = "starts.json";

/// How far a migration is, in percent of its current step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MigrationProgress {
    /// The rows are written to the new engine.
    Copied(u8),
    /// The new engine is read back.
    Checked(u8),
}

impl fmt::Display for MigrationProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Copied(percent) => write!(f, "{percent} % copied"),
            Self::Checked(percent) => write!(f, "all copied, {percent} % checked"),
        }
    }
}

impl DataDirectory {
    /// Returns true if the engine has an earlier format, so that [`migrate`](Self::migrate) has to read all of it.
    pub fn needs_migration(&self) -> Result<bool, DirectoryError> {
        Ok(OldEngine::is_in(&self.engine_path())?)
    }

    /// Brings the engine to the present format if necessary, or continues an interrupted migration. If the old files
    /// are damaged, they are kept, and this node's reads count towards a quorum only after a refill.
    ///
    /// # Errors
    /// The disk has too little space, or returned an error. No data is lost, and the call can be repeated.
    pub fn migrate(&self, options: &EngineOptions, report: &dyn Fn(MigrationProgress)) -> Result<(), DirectoryError> {
        let engine = self.engine_path();
        let new = self.file(NEW_DIR);
        let old = self.file(OLD_DIR);

        // Each of the three steps is one row of the table at the top of this file.
        if self.needs_migration()? {
            let name_for_old = self.build_new_engine(options, report)?;
            rename(&engine, &self.file(name_for_old))?;
        }

        if exists(&new)? {
            // The old engine is renamed only after the new one has passed its check.
            let is_checked = !exists(&engine)? && (exists(&old)? || exists(&self.file(DAMAGED_DIR))?);
            if is_checked {
                rename(&new, &engine)?;
            } else {
                // An operator has taken the old engine away in the middle of the migration.
                remove(&new)?;
            }

            // If this fails, a small file stays that is never read.
            let _ = fs::remove_file(self.file(STARTS_FILE));
        }

        if exists(&old)? && exists(&engine)? {
            // The previous process may have ended between its rename and the sync.
            files::sync_parent(&engine)?;
            remove(&old)?;
        }
        Ok(())
    }

    /// Copies the rows into `engine.new`, and checks them. Returns the name to which the old engine is to be renamed.
    fn build_new_engine(
        &self,
        options: &EngineOptions,
        report: &dyn Fn(MigrationProgress),
    ) -> Result<&'static str, DirectoryError> {
        options.validate()?;
        let old = OldEngine::open(&self.engine_path())?;
        let path = self.file(NEW_DIR);

        let resumed = NewEngine::resume(&path, &old, options)?;
        let written_bytes = resumed.as_ref().map_or(0, NewEngine::bytes);
        self.check_space(&old, written_bytes, options)?;

        tracing::info!(bytes = old.bytes(), resumed = resumed.is_some(), "migrating the storage engine from format 1");
        let new = match resumed {
            Some(new) => new,
            None => NewEngine::create(&path, &old, options, &self.file(STARTS_FILE))?,
        };
        // `fill` copies the remaining rows. The *ledger* has their count and checksum, and any damage that was found.
        let ledger = new.fill(&old, report)?;

        let engine = DiskEngine::open(&path, options)?;
        let is_complete = ledger.matches(&engine, report)?;
        engine.close()?;
        if !is_complete {
            remove(&path)?;
            return Err(DirectoryError::MigrationDiffers(self.path().into()));
        }
        tracing::info!("the migrated engine has been verified, and replaces the old one");

        // The old release must not start here from now on: it would take the new engine for a damaged one, and begin
        // with an empty one. So record the engine's sequence number in `node.json`: the old release does not know that
        // field, and refuses the file.
        self.change(|identity| identity.starts.note_opened(engine.published()))?;

        self.record_old_damage(&old, ledger.damage.as_deref())
    }

    /// The new engine needs about as much space as the old one, and some for its log and its merges.
    fn check_space(&self, old: &OldEngine, written_bytes: u64, options: &EngineOptions) -> Result<(), DirectoryError> {
        let needed = (old.bytes() + old.bytes() / 4 + options.log_segment_bytes).saturating_sub(written_bytes);
        match fs4::available_space(self.path()) {
            Ok(free) if free < needed => {
                Err(DirectoryError::NoRoomToMigrate { path: self.path().into(), needed, free })
            }
            // If the file system does not tell, the engine reports a full disk.
            _ => Ok(()),
        }
    }

    /// Records a loss if the old engine is damaged or behind the high-water mark, the file with its last durable
    /// sequence number. Returns the name to which the old engine is to be renamed.
    fn record_old_damage(&self, old: &OldEngine, damage: Option<&str>) -> Result<&'static str, DirectoryError> {
        // The usual check of the mark at a start would miss the loss, because the copy's own writes raise the new
        // engine's sequence number above the mark.
        let (_, mark) = HighWaterMarkFile::open(&self.file(MARK_FILE))?;
        let is_behind_mark = mark.is_some_and(|mark| mark.published > old.last_sequence());

        let reason = match damage {
            Some(reason) => reason,
            None if is_behind_mark => "the end of the commit log is missing",
            None => return Ok(OLD_DIR),
        };

        // A node that has never served has acknowledged no write, so it cannot have lost one.
        if !self.starts().has_served() {
            return Ok(OLD_DIR);
        }

        tracing::error!(
            reason, aside = %self.file(DAMAGED_DIR).display(),
            "the old engine is damaged: its readable rows were migrated, its files are kept, and the other replicas \
             will refill this node"
        );
        // The node takes a new storage instance, and its reads do not count until it is refilled.
        self.declare_lost(None)?;
        Ok(DAMAGED_DIR)
    }
}

impl From<ReadError> for DirectoryError {
    fn from(ReadError { path, source }: ReadError) -> Self {
        Self::Io { action: "read", path, source }
    }
}

fn exists(path: &Path) -> Result<bool, DirectoryError> {
    path.try_exists().map_err(DirectoryError::io("look for", path))
}

fn rename(from: &Path, to: &Path) -> Result<(), DirectoryError> {
    fs::rename(from, to).map_err(DirectoryError::io("move an engine to", to))?;
    files::sync_parent(to)
}

fn remove(dir: &Path) -> Result<(), DirectoryError> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(DirectoryError::io("remove", dir)(error)),
        _ => Ok(()),
    }
}

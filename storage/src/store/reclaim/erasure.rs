//! Erasure removes deleted, expired and overwritten values from the engine's files, for operators who must be sure that
//! they are gone. Reaping and expiry only change the rows, so the old bytes stay on disk until their file is rewritten.

use std::path::PathBuf;

use crate::engine::ErasureError;
use crate::store::{DirectoryError, Recovery};

/// The reason why the data directory may still contain values that its rows no longer have.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ErasureFailure {
    #[error("{0} has old data, which Rondo never changes; delete it if you no longer need it, and scrub again")]
    OldFolder(PathBuf),
    #[error(transparent)]
    Engine(#[from] ErasureError),
    #[error(transparent)]
    Directory(#[from] DirectoryError),
}

impl Recovery<'_> {
    /// Takes the next step of an erasure, and returns the bytes that are left. Waits for the disk.
    /// [`Engine::erase`](crate::engine::Engine::erase) does the work, and `bytes_max` limits the size of the step.
    pub fn erase(&self, bytes_max: u64) -> Result<u64, ErasureFailure> {
        let left_bytes = self.core.engine.erase(bytes_max)?;

        // The erasure is incomplete while the data directory has a folder with a damaged engine, or with the data of an
        // earlier node. Such a folder may have the last copy of a write, so only an operator may delete it.
        if left_bytes == 0
            && let Some(lifecycle) = &self.core.lifecycle
            && let Some(folder) = lifecycle.directory.old_folder()?
        {
            return Err(ErasureFailure::OldFolder(folder));
        }
        Ok(left_bytes)
    }
}

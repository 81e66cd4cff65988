//! Removes deleted, expired and overwritten values from the files. The other modules here remove them only from the rows.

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
    /// Takes the next step of an erasure, and returns the bytes that are left. See [`Engine::erase`](crate::engine::Engine::erase).
    /// Waits for the disk.
    pub fn erase(&self, bytes_max: u64) -> Result<u64, ErasureFailure> {
        let left_bytes = self.core.engine.erase(bytes_max)?;

        // Such a folder may have the last copy of a write, so only an operator can give it up.
        if left_bytes == 0
            && let Some(lifecycle) = &self.core.lifecycle
            && let Some(folder) = lifecycle.directory.old_folder()?
        {
            return Err(ErasureFailure::OldFolder(folder));
        }
        Ok(left_bytes)
    }
}

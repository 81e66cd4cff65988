//! The errors of [`Engine::erase`](crate::Engine::erase).
//!
//! An *erasure* rewrites the engine's files until they no longer contain rows that were replaced or removed (E9).
//! Operators start one as part of a *scrub*, the check of all files, which is why the messages say to scrub again.

use crate::EngineError;

/// The reason why an erasure has ended early. Replaced rows may still be in the files. The next erasure starts from the
/// beginning.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum ErasureError {
    /// Rewriting a table would use the disk space that the node keeps in reserve. This many bytes are missing.
    #[error("the disk needs {0} more free bytes to rewrite a table; free some space, and scrub again")]
    NoRoom(u64),
    /// A file is damaged. Its rows cannot be examined, and the engine keeps a copy of the file.
    #[error("a file was damaged; scrub again when the node has repaired it")]
    Damage,
    /// A file could not be written or removed. The node's log has the cause.
    #[error("a file could not be written or removed; see the node's log, and scrub again")]
    Files,
    /// Any other error of the engine.
    #[error(transparent)]
    Engine(EngineError),
}

impl From<EngineError> for ErasureError {
    fn from(error: EngineError) -> Self {
        match error {
            EngineError::Damaged(_) => Self::Damage,
            other => Self::Engine(other),
        }
    }
}

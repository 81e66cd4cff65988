//! The errors of [`Engine::erase`](crate::Engine::erase).

use crate::EngineError;

/// The reason why an erasure has ended early. Replaced rows may still be in the files. The next one begins anew.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
pub enum ErasureError {
    /// A rewrite would take space from the reserve.
    #[error("the disk needs {0} more free bytes to rewrite a table; free some space, and scrub again")]
    NoRoom(u64),
    /// Damaged rows cannot be examined, and the engine keeps a copy of a damaged file.
    #[error("a file was damaged; scrub again when the node has repaired it")]
    Damage,
    /// The log of the process names the error.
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

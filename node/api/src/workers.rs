//! The status of a node's background workers, as `GET /v1/cluster` returns it.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A running job is displayed once it has taken this long.
const SHOWN_BUSY_MS_MIN: u64 = 1_000;

/// A failure is displayed until it is this old.
const ERROR_SHOWN_FOR_S: u64 = 600;

/// How a background worker is.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct WorkerStatus {
    /// Its name, such as `hints` or `scrub`.
    pub name: String,

    /// Age of its oldest running job. `null` while it is idle.
    pub busy_ms: Option<u64>,

    /// Jobs that have ended since the start.
    pub jobs: u64,

    /// Failures since the start.
    pub errors: u64,

    /// The last failure, as text for people. The node's log has the details.
    pub last_error: Option<String>,

    /// Time since that failure.
    pub last_error_age_s: Option<u64>,
}

/// Writes the worker's name, followed in brackets by a long-running job and a recent failure, if it has them.
impl fmt::Display for WorkerStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;

        if let Some(busy_ms) = self.busy_ms
            && busy_ms >= SHOWN_BUSY_MS_MIN
        {
            write!(f, " (busy for {} s)", busy_ms / 1_000)?;
        }

        if let Some(error) = &self.last_error
            && let Some(age_s) = self.last_error_age_s
            && age_s < ERROR_SHOWN_FOR_S
        {
            write!(f, " ({age_s} s ago: {error})")?;
        }
        Ok(())
    }
}

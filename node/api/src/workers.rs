//! The background workers of a node.

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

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

/// The name, and in brackets a job that takes a second or more and a failure of the last ten minutes.
impl fmt::Display for WorkerStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        if let Some(busy_ms @ 1_000..) = self.busy_ms {
            write!(f, " (busy for {} s)", busy_ms / 1_000)?;
        }
        match (&self.last_error, self.last_error_age_s) {
            (Some(error), Some(age_s @ ..600)) => write!(f, " ({age_s} s ago: {error})"),
            _ => Ok(()),
        }
    }
}

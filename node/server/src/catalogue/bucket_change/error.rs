//! Failures of changes of buckets and access tokens.

use std::time::Duration;

use rondo_coordinator::{FieldError, Outcome};
use rondo_gossip::catalogue::EditError;

/// Why a change of a bucket or an access token was not acknowledged.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum BucketError {
    #[error("{} fields are unknown or have an invalid value", .0.len())]
    Refused(Vec<FieldError>),
    #[error(
        "{bucket} has keys, such as {key:?}; its mode can change only while it is empty, and so can conflict=merge"
    )]
    HoldsData { bucket: String, key: String },
    #[error("{bucket} was resized: set n={n} first, wait until `rondo transfers` is done, and repeat this")]
    Resized { bucket: String, n: u8 },
    #[error("too few nodes have answered in time to tell whether the bucket is empty; nothing was changed")]
    MayHoldData,
    #[error("other clients keep changing the mode or the N of the bucket; nothing was changed")]
    Contended,
    #[error("this node does not serve yet; nothing was changed")]
    NotServing,
    #[error("{0} buckets have properties already, which is the maximum")]
    TooMany(usize),
    #[error("there are {0} access tokens, which is the maximum")]
    TooManyTokens(usize),
    #[error("the access token with this text was revoked: give it a new text, or declare it as revoked")]
    Revoked,
    #[error(transparent)]
    Undecided(EditError),
    #[error("the properties could not be stored: {0}")]
    Storage(String),
    #[error("the disk did not store the properties within {0:?}; they take effect if it still does")]
    Slow(Duration),
}

impl BucketError {
    /// Whether the change may still take effect.
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::Undecided(EditError::Unconfirmed | EditError::NotInForce) | Self::Storage(_) | Self::Slow(_) => {
                Outcome::Unknown
            }
            _ => Outcome::NotApplied,
        }
    }
}

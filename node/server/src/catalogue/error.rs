//! The errors of changing a bucket, the defaults or an access token. The HTTP server shows their messages to clients.

use std::time::Duration;

use rondo_coordinator::{FieldError, Outcome};
use rondo_gossip::catalogue::EditError;
use rondo_ring::ClusterVersion;
use rondo_storage::index::IndexFields;
use rondo_text::counted;

use crate::problem::DoesNotFit;

/// Why a change of a bucket or an access token was not acknowledged.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum BucketError {
    #[error("{} an invalid value", counted(.0.len(), "field is unknown or has", "fields are unknown or have"))]
    Refused(Vec<FieldError>),
    #[error(
        "{bucket} has keys, such as {key:?}; to convert them, run `rondo bucket convert {bucket} {change}`; \
         to delete them, run `rondo bucket drop {bucket}`"
    )]
    HoldsData { bucket: String, key: String, change: String },
    #[error("{0} is being converted; wait until that has ended (see `rondo status`)")]
    Converting(String),
    #[error("{0}")]
    NotConvertible(String),
    #[error("{0}")]
    ConversionImpeded(String),
    #[error("{bucket} was resized: set n={n} first, wait until `rondo transfers` is done, then retry")]
    Resized { bucket: String, n: u8 },
    #[error("the index {name} is {definition}; drop it first, or replace it")]
    IndexExists { name: String, definition: IndexFields },
    #[error("the bucket has no index {0:?}")]
    NoSuchIndex(String),
    #[error("too few nodes responded in time to tell whether the bucket is empty; nothing was changed")]
    MayHoldData,
    #[error("other clients keep changing the bucket's mode or N; nothing was changed")]
    Contended,
    #[error("this change of the defaults needs cluster version {0}: finish the upgrade first (see `rondo upgrade`)")]
    Upgrading(ClusterVersion),
    #[error("a grouped bucket needs cluster version 9: finish the upgrade first (see `rondo upgrade`)")]
    NoGroupsYet,
    #[error("this node is not serving requests yet; nothing was changed")]
    NotServing,
    #[error("{0} buckets already have properties, which is the maximum")]
    TooMany(usize),
    #[error("there are {0} access tokens, which is the maximum")]
    TooManyTokens(usize),
    #[error("the access token with this value was revoked: give it a new value, or declare it as revoked")]
    Revoked,
    #[error(transparent)]
    NoSpace(DoesNotFit),
    #[error(transparent)]
    Undecided(EditError),
    #[error("the properties could not be stored: {0}")]
    Storage(String),
    #[error("the disk did not store the properties within {0:?}; they will take effect if the write completes later")]
    Slow(Duration),
}

impl BucketError {
    /// Whether the change has certainly not been made, or may still take effect.
    pub fn outcome(&self) -> Outcome {
        match self {
            Self::Undecided(EditError::Unconfirmed | EditError::NotInForce) | Self::Storage(_) | Self::Slow(_) => {
                Outcome::Unknown
            }
            _ => Outcome::NotApplied,
        }
    }
}

//! Hides the names in a problem that its reader may not know.
//!
//! Any client may ask for the cluster's health, but its access token may cover only some buckets. An [`Audience`] says
//! what a reader may know. If a problem is about a key, an index, a group or an access token, that is its [`Subject`].
//! A reader that may not know the subject gets a placeholder instead of the sentence.

use serde::{Deserialize, Serialize};

use super::Problem;

/// Stands for the name of a bucket that the audience may not know.
pub(crate) const HIDDEN_BUCKET: &str = "a bucket that this access token may not see";

/// What the client that asks may know.
pub trait Audience {
    /// Whether it may know that this bucket exists.
    fn sees_bucket(&self, bucket: &str) -> bool;
    /// Whether it may know the keys of this bucket.
    fn sees_keys(&self, bucket: &str) -> bool;
    /// Whether it may know the names of access tokens. Only an administrator may.
    fn sees_tokens(&self) -> bool;
}

/// An audience that may know everything, such as the log or another member.
pub(crate) struct FullAudience;

impl Audience for FullAudience {
    fn sees_bucket(&self, _: &str) -> bool {
        true
    }

    fn sees_keys(&self, _: &str) -> bool {
        true
    }

    fn sees_tokens(&self) -> bool {
        true
    }
}

/// A name that causes the whole sentence of a problem to be hidden. A sentence that names only buckets needs no
/// subject, because it leaves out each bucket that the audience may not know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the variants describe their field")]
pub enum Subject {
    /// A key of this bucket.
    Key { bucket: String },
    /// The indexed fields of this bucket.
    Index { bucket: String },
    /// A group of this bucket, whose name is the beginning of keys.
    Group { bucket: String },
    /// The name of an access token.
    Token,
    /// Something that a later release hides from some clients. This release cannot tell from which, so only
    /// administrators see it.
    Unknown,
}

impl Subject {
    fn is_known_to(&self, audience: &dyn Audience) -> bool {
        match self {
            Self::Key { bucket } | Self::Group { bucket } => audience.sees_keys(bucket),
            Self::Index { bucket } => audience.sees_bucket(bucket),
            Self::Token | Self::Unknown => audience.sees_tokens(),
        }
    }

    /// The sentence for an audience that may not know the subject.
    pub(super) fn placeholder(&self) -> &'static str {
        match self {
            Self::Key { .. } => "a key that this access token may not read is very large, or was damaged",
            Self::Group { .. } => "a group that this access token may not read is disproportionately large",
            Self::Index { .. } => "an index of another bucket is being built",
            Self::Token => {
                "an access token that is in use has expired or expires soon; an administrator can see its name"
            }
            Self::Unknown => "a member has a problem that only an administrator can see",
        }
    }
}

impl Problem {
    /// The subject of this problem, if it has one that the audience may not know.
    pub(super) fn hidden_subject(&self, audience: &dyn Audience) -> Option<Subject> {
        let subject = match self {
            Self::LargeKey { bucket, .. } | Self::DamagedKey { bucket, .. } => Subject::Key { bucket: bucket.clone() },
            Self::IndexUnfinished { bucket, .. } => Subject::Index { bucket: bucket.clone() },
            Self::LargeGroup { bucket, .. } => Subject::Group { bucket: bucket.clone() },
            Self::TokenExpires { .. } => Subject::Token,
            // A problem that a member of another release has sent as text. It has no subject if all may see it.
            Self::Worded { subject, .. } => subject.clone()?,
            _ => return None,
        };

        if subject.is_known_to(audience) { None } else { Some(subject) }
    }
}

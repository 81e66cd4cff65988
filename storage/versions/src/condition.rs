//! The conditions of a client's write, such as `If-Match`, and their evaluation against an object.

use crate::document::FieldTest;
use crate::{Conflict, ETag, Object};

/// A condition of a write. It is evaluated under the key's lock, in one step with the write, against the versions that
/// a reader would get. Deleted and expired values count as missing. The lock is local, so two replicas that coordinate
/// concurrent writes can both find their conditions true.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// `If-None-Match: *`: the key has no value.
    Absent,
    /// `If-Match: *`: the key has a value.
    Present,
    /// `If-Match: "…", "…"`: the current versions have one of these ETags. Never true for a key without a value.
    AnyOf(Box<[ETag]>),
    /// The key shows only the version with this ETag, and the write only gives it a new TTL, without creating a new
    /// version (V9).
    Renewing(ETag),
    /// The key has a JSON value whose fields pass all these tests. Only for registers, from cluster version 9 on.
    Fields(Box<[FieldTest]>),
}

impl Condition {
    /// The maximum number of ETags in one condition.
    pub const ETAGS_MAX: usize = 32;
    /// The maximum number of fields in one condition.
    pub const FIELDS_MAX: usize = 16;

    /// Returns true if the condition holds for the object at this time (µs since 1970).
    pub fn holds(&self, object: &Object, now_us: u64, conflict: Conflict) -> bool {
        // `shown` returns the versions that a reader gets under the bucket's conflict policy.
        let has_value = || object.shown(now_us, conflict).next().is_some();
        match self {
            Self::Absent => !has_value(),
            Self::Present => has_value(),
            Self::AnyOf(etags) => matches_any(etags, object, now_us, conflict),
            Self::Renewing(etag) => object.etag(now_us, conflict).as_ref() == Some(etag),
            Self::Fields(tests) => {
                let value = object.shown(now_us, conflict).next().and_then(|version| version.value.as_deref());
                value.is_some_and(|json| FieldTest::all_hold(tests, json))
            }
        }
    }

    /// Returns true if the condition determines exactly which versions the write replaces.
    pub(crate) fn names_versions(&self) -> bool {
        match self {
            Self::Absent | Self::AnyOf(_) | Self::Renewing(_) => true,
            Self::Present | Self::Fields(_) => false,
        }
    }
}

/// Whether one of the ETags names the versions that a reader gets.
fn matches_any(etags: &[ETag], object: &Object, now_us: u64, conflict: Conflict) -> bool {
    if object.etag(now_us, conflict).is_some_and(|current| etags.contains(&current)) {
        return true;
    }

    // If the key has a single version and its request was applied twice, the client may have got the ETag of the other
    // attempt.
    let mut shown = object.shown(now_us, conflict);
    let Some(version) = shown.next() else { return false };
    // A `write_id` of 0 means that the request had no id, so no other attempt of it can be known.
    if version.metadata.write_id == 0 || shown.next().is_some() {
        return false;
    }

    let mut attempt_etags = object.attempts_of(version.dot).filter_map(|dot| ETag::of([dot]));
    attempt_etags.any(|etag| etags.contains(&etag))
}

//! Conditions of a client's write.

use crate::document::FieldTest;
use crate::{Conflict, ETag, Object};

/// A condition of a write. It is judged under the key's lock, in one step with the write, against the versions that a
/// reader would get. Deleted and expired values count as missing. It is atomic only among the writes of one
/// coordinating replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Condition {
    /// `If-None-Match: *`: the key has no value.
    Absent,
    /// `If-Match: *`: the key has a value.
    Present,
    /// `If-Match: "…", "…"`: the current versions have one of these ETags. Never true for a key without a value.
    AnyOf(Box<[ETag]>),
    /// The key shows only the version with this ETag, and the write only gives it a new TTL (V9).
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
        let is_there = || object.shown(now_us, conflict).next().is_some();
        match self {
            Self::Absent => !is_there(),
            Self::Present => is_there(),
            Self::AnyOf(etags) => {
                // The client may have got the ETag of another attempt of the same write.
                let mut shown = object.shown(now_us, conflict);
                let only = shown.next().filter(|version| version.metadata.write_id != 0 && shown.next().is_none());
                let duplicates = only.into_iter().flat_map(|version| object.attempts_of(version.dot));
                let mut names =
                    object.etag(now_us, conflict).into_iter().chain(duplicates.filter_map(|dot| ETag::of([dot])));
                names.any(|current| etags.contains(&current))
            }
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

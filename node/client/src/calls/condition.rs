//! Translates the conditions of a write into `If-Match`, `If-None-Match` and `if_fields`.

use serde_json::json;

use super::operation::Verb;
use crate::Version;

/// An ETag that no value has. A write with it in `If-Match` changes nothing, and its 412 shows whether the key has a
/// value.
const IMPOSSIBLE_ETAG: &str = "no-value";

/// The conditions that a caller has set. The node rejects those that contradict each other.
#[derive(Clone, Debug, Default)]
pub(crate) struct Condition {
    /// The version that `if_unchanged` has named. It has no ETag if the key had no value.
    pub(crate) unchanged_since: Option<Version>,
    pub(crate) needs_value: bool,
    pub(crate) needs_absence: bool,

    /// JSON Pointers, each with the JSON that its field must have. That JSON is kept as one line of text, so that
    /// numbers keep their digits.
    pub(crate) fields: Vec<(String, String)>,
}

impl Condition {
    /// The JSON object for `if_fields` in a batch or a transaction.
    pub(crate) fn if_fields(&self) -> Option<String> {
        if self.fields.is_empty() {
            return None;
        }

        let members = Vec::from_iter(self.fields.iter().map(|(pointer, json)| format!("{}:{json}", json!(pointer))));
        Some(format!("{{{}}}", members.join(",")))
    }

    /// The ETag for `If-Match`, without quotes.
    pub(crate) fn if_match(&self, verb: Verb) -> Option<&str> {
        if self.only_confirms_absence(verb) {
            return Some(IMPOSSIBLE_ETAG);
        }

        if let Some(seen) = &self.unchanged_since
            && let Some(etag) = &seen.etag
        {
            return Some(etag);
        }

        self.needs_value.then_some("*")
    }

    pub(crate) fn if_none_match(&self, verb: Verb) -> Option<&'static str> {
        if self.only_confirms_absence(verb) {
            return None;
        }

        self.expects_absence().then_some("*")
    }

    /// Whether the write deletes or renews a key on the condition that it has no value.
    ///
    /// Such a write has no effect even if its condition holds, so a node rejects `If-None-Match` on it. The client
    /// sends [`IMPOSSIBLE_ETAG`] instead, and takes a 412 without an ETag as the success.
    pub(crate) fn only_confirms_absence(&self, verb: Verb) -> bool {
        matches!(verb, Verb::Delete | Verb::Renew) && self.expects_absence() && !self.needs_value
    }

    fn expects_absence(&self) -> bool {
        let has_seen_no_value = self.unchanged_since.as_ref().is_some_and(|seen| seen.etag.is_none());
        self.needs_absence || has_seen_no_value
    }
}

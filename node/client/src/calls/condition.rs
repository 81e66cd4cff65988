//! What a write expects of its key.

use serde_json::json;

use super::operation::Verb;
use crate::Version;

/// No value has this ETag. A write with it as its condition changes nothing, and is told whether the key has a value.
const NO_ETAG: &str = "no-value";

/// The conditions that a caller has set. The node refuses those that contradict each other.
#[derive(Clone, Debug, Default)]
pub(crate) struct Condition {
    pub(crate) unchanged_since: Option<Version>,
    pub(crate) needs_value: bool,
    pub(crate) needs_absence: bool,
    /// JSON Pointers, each with the JSON that its field must have. That is one line of text, so that numbers keep their digits.
    pub(crate) fields: Vec<(String, String)>,
}

impl Condition {
    /// The JSON of `if_fields` in a line.
    pub(crate) fn if_fields(&self) -> Option<String> {
        let members = Vec::from_iter(self.fields.iter().map(|(pointer, json)| format!("{}:{json}", json!(pointer))));
        (!members.is_empty()).then(|| format!("{{{}}}", members.join(",")))
    }

    /// The ETag for `If-Match`, without quotes.
    pub(crate) fn if_match(&self, verb: Verb) -> Option<&str> {
        if self.only_confirms_absence(verb) {
            return Some(NO_ETAG);
        }
        self.unchanged_since.as_ref().and_then(|seen| seen.etag.as_deref()).or(self.needs_value.then_some("*"))
    }

    pub(crate) fn if_none_match(&self, verb: Verb) -> Option<&'static str> {
        (self.expects_absence() && !self.only_confirms_absence(verb)).then_some("*")
    }

    /// Whether the write has no effect if its condition holds. A node refuses `If-None-Match` on such a write. So it gets
    /// [`NO_ETAG`], and a 412 without an ETag is its success.
    pub(crate) fn only_confirms_absence(&self, verb: Verb) -> bool {
        matches!(verb, Verb::Delete | Verb::Renew) && self.expects_absence() && !self.needs_value
    }

    fn expects_absence(&self) -> bool {
        self.needs_absence || self.unchanged_since.as_ref().is_some_and(|seen| seen.etag.is_none())
    }
}

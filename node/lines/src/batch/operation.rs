//! Checks that the fields of a line of a batch or a transaction fit its `op`, and builds the operation.
//!
//! The *version fields* (`version::FIELDS`) describe a value to store: `value`, `text` or `base64`, and its metadata.
//! `Fields::refuse` fails if the line has any of the listed fields, and its last argument completes the message.

use bytes::Bytes;
use rondo_api::json::{JSON_PATCH_TYPE, Json, MERGE_PATCH_TYPE};

use super::{Content, Line, LineError, SIBLINGS_MAX, Version, version};

/// The fields that are restricted to certain operations, each with the operations that allow it.
const OPS_OF_FIELDS: [(&str, &[&str]); 6] = [
    ("field", &["get", "add"]),
    ("keep_ttl", &["patch", "add"]),
    ("json_patch", &["patch"]),
    ("add", &["add"]),
    ("min", &["add"]),
    ("max", &["add"]),
];

/// What a line asks for.
#[derive(Debug)]
pub enum Operation {
    /// Reads the key.
    Get,

    /// Stores one version.
    Put(Content),

    /// Replaces all versions of the key with the `siblings` of a put, which are not parsed yet.
    Replace(Vec<Version>),

    /// Applies this JSON Merge Patch.
    Patch(Bytes),

    /// Applies this JSON Patch.
    JsonPatch(Bytes),

    /// Adds to a number.
    Add(Addition),

    /// Deletes the key.
    Delete,
}

/// The numbers of an addition, as the texts that were sent.
#[derive(Debug)]
pub struct Addition {
    /// The number to add.
    pub amount: String,

    /// The lowest sum that is allowed.
    pub min: Option<String>,

    /// The highest sum that is allowed.
    pub max: Option<String>,
}

impl Line {
    /// Refuses what a line cannot have in a transaction. A `check` line has no [`operation`](Self::operation), so this
    /// also refuses the fields that do not fit it.
    pub fn check_for_transaction(&self) -> Result<(), LineError> {
        const CONDITIONS: &[&str] = &["if_match", "if_none_match", "if_fields", "context"];
        let fields = &self.fields;

        // A put that was copied from a listing has an `etag`, which a batch ignores. In a transaction, the client would
        // expect it to act as a condition. Ignoring it would silently overwrite what others have written since.
        if let Some(etag) = &fields.ignored_etag {
            return Err(LineError::field("etag", etag, "if_match instead, which makes the write conditional"));
        }

        match &*rondo_text::word(&self.op) {
            "put" | "delete" | "patch" | "add" => fields.refuse(&[&["siblings"]], "in a batch only"),
            "get" => fields.refuse(&[CONDITIONS], "not on a get in a transaction"),
            "check" => {
                let fields_of_other_ops = OPS_OF_FIELDS.map(|(name, _)| name);
                fields.refuse(&[version::FIELDS, &fields_of_other_ops, &["siblings", "ttl"]], "not on a check")
            }
            _ => Err(LineError::field("op", &self.op, "put, delete, patch, add, check, get")),
        }
    }

    /// Checks that the fields fit the operation, and builds the value of a put.
    pub fn operation(&self, value_bytes_max: usize) -> Result<Operation, LineError> {
        let op = rondo_text::word(&self.op);
        let op: &str = &op;

        for (name, allowed_ops) in OPS_OF_FIELDS {
            if !allowed_ops.contains(&op) {
                self.fields.refuse(&[&[name]], &format!("not on a {op}"))?;
            }
        }

        match op {
            "get" => {
                self.refuse_put_fields()?;
                Ok(Operation::Get)
            }
            "delete" => {
                self.refuse_put_fields()?;
                Ok(Operation::Delete)
            }
            "put" => match self.fields.get("siblings") {
                Some(siblings) => self.replacement(siblings),
                None => self.put(value_bytes_max),
            },
            "patch" => self.patch(value_bytes_max),
            "add" => self.addition(),
            _ => Err(LineError::field("op", &self.op, "put, get, delete, patch, add")),
        }
    }

    fn refuse_put_fields(&self) -> Result<(), LineError> {
        self.fields.refuse(&[version::FIELDS, &["siblings"]], "on a put only")
    }

    fn put(&self, value_bytes_max: usize) -> Result<Operation, LineError> {
        if self.fields.get("expires").is_some() {
            self.fields.refuse(&[&["ttl"]], "or expires, not both")?;
        }

        Content::read(&self.fields, value_bytes_max).map(Operation::Put)
    }

    /// Builds a put that has a list of `siblings`.
    fn replacement(&self, siblings: &Json) -> Result<Operation, LineError> {
        const OPTIONS: &[&str] = &["ttl", "context", "if_match", "if_none_match", "if_fields"];
        self.fields.refuse(&[version::FIELDS, OPTIONS], "not together with siblings")?;

        let items =
            siblings.items(SIBLINGS_MAX).map_err(|error| LineError::unreadable("siblings", siblings, &error))?;
        if items.is_empty() {
            return Err(LineError::field("siblings", "0 versions", "1 or more versions"));
        }
        Ok(Operation::Replace(items.into_iter().map(Version).collect()))
    }

    fn addition(&self) -> Result<Operation, LineError> {
        self.refuse_put_fields()?;

        let amount = self.fields.get("add").ok_or_else(|| LineError::Malformed("missing field `add`".into()))?;
        let min = self.fields.get("min").map(Json::shown);
        let max = self.fields.get("max").map(Json::shown);
        // `shown` returns the text of a JSON value without quotes, so `5` and `"5"` give the same amount.
        Ok(Operation::Add(Addition { amount: amount.shown(), min, max }))
    }

    /// Builds a JSON Merge Patch from `value`, or a JSON Patch from `json_patch`.
    fn patch(&self, bytes_max: usize) -> Result<Operation, LineError> {
        const PUT_ONLY: &[&str] = &["text", "base64", "content_encoding", "meta", "expires", "siblings"];
        self.fields.refuse(&[PUT_ONLY], "on a put only")?;

        match (self.fields.get("value"), self.fields.get("json_patch")) {
            (Some(patch), None) => self.merge_patch(patch, bytes_max),
            (None, Some(patch)) => {
                self.check_patch(patch, JSON_PATCH_TYPE, bytes_max)?;
                Ok(Operation::JsonPatch(patch.to_bytes()))
            }
            (Some(value), Some(_)) => Err(LineError::field("value", &value.shown(), "value or json_patch, not both")),
            (None, None) => Err(LineError::Malformed("missing field `value` or `json_patch`".into())),
        }
    }

    fn merge_patch(&self, patch: &Json, bytes_max: usize) -> Result<Operation, LineError> {
        self.check_patch(patch, MERGE_PATCH_TYPE, bytes_max)?;

        // A JSON Patch is an array, and a merge patch that is an array replaces the whole value. So a client that sends
        // a JSON Patch in `value` has probably chosen the wrong field, unless it confirms that with the content type.
        let is_confirmed = self.fields.get("content_type").is_some();
        if !is_confirmed && patch.looks_like_json_patch() {
            let allowed = format!(
                "the operations of a JSON Patch as json_patch, or content_type {MERGE_PATCH_TYPE} to replace the \
                     value with the array"
            );
            return Err(LineError::field("value", &patch.shown(), allowed));
        }

        Ok(Operation::Patch(patch.to_bytes()))
    }

    /// Checks the size of a patch, and that `content_type` is `media_type` or absent.
    fn check_patch(&self, patch: &Json, media_type: &str, bytes_max: usize) -> Result<(), LineError> {
        let content_type = self.fields.text("content_type")?;

        if patch.raw().len() > bytes_max {
            return Err(LineError::ValueTooLarge(bytes_max));
        }
        if let Some(sent) = content_type
            && !sent.eq_ignore_ascii_case(media_type)
        {
            return Err(LineError::field("content_type", &sent, media_type));
        }
        Ok(())
    }
}

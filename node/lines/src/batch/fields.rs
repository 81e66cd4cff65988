//! Splits a JSON object into its fields, without parsing their values. The object is a line of a batch or a
//! transaction, or one of a line's `siblings`.
//!
//! Clients often store what they have read, so this also adapts the results of reads and listings to a put.

use rondo_api::json::{Json, TEXT_BYTES_MAX};

use super::LineError;

/// The fields in which `null` has a meaning. In all others it counts as absent.
const NULLABLE: [&str; 2] = ["value", "expires"];

/// Several lists of field names, which are treated as one.
type NameLists<'a> = &'a [&'a [&'static str]];

/// The fields of a JSON object.
#[derive(Debug)]
pub(super) struct Fields {
    /// The names and the unparsed values, in the order in which they were sent.
    all: Vec<(String, Json)>,

    /// The `etag` of a put that was copied from a listing. It is removed from `all`, together with the `context`, and
    /// kept here so that a transaction can refuse the line.
    pub(super) ignored_etag: Option<String>,
}

impl Fields {
    pub(super) fn read(object: &Json) -> Result<Self, LineError> {
        let mut all = object.fields().map_err(|error| LineError::Malformed(error.to_string()))?;

        // The result of a read calls this field `metadata`.
        for (name, _) in &mut all {
            if name == "metadata" {
                *name = "meta".into();
            }
        }

        // A *hit*, one entry in the result of a listing, has the form of a put with an `etag` and a `context`. If it is
        // sent back, it is stored as a plain put: the context would be wrong in another bucket, or at a later time.
        let ignored_etag = etag_of_listing_hit(&all);
        if ignored_etag.is_some() {
            all.retain(|(name, _)| name != "etag" && name != "context");
        }

        Ok(Self { all, ignored_etag })
    }

    /// Refuses a field that is unknown or repeated.
    pub(super) fn check_names(&self, known: NameLists<'_>) -> Result<(), LineError> {
        for (index, (name, _)) in self.all.iter().enumerate() {
            let is_known = known.iter().any(|names| names.contains(&name.as_str()));
            if !is_known {
                let known = known.concat().join(", ");
                return Err(LineError::Malformed(format!("unknown field `{name}`, expected one of {known}")));
            }

            let is_repeated = self.all[..index].iter().any(|(earlier, _)| earlier == name);
            if is_repeated {
                return Err(LineError::Malformed(format!("duplicate field `{name}`")));
            }
        }
        Ok(())
    }

    /// Fails if any of these fields was sent. In the error, `why` follows the field's name: "ttl or expires, not both".
    pub(super) fn refuse(&self, names: NameLists<'_>, why: &str) -> Result<(), LineError> {
        for name in names.iter().copied().flatten() {
            if let Some(json) = self.get(name) {
                return Err(LineError::field(name, &json.shown(), format!("{name} {why}")));
            }
        }
        Ok(())
    }

    /// Returns the value of a field. `null` counts as absent, unless the field is [`NULLABLE`].
    pub(super) fn get(&self, name: &str) -> Option<&Json> {
        let (_, json) = self.all.iter().find(|(sent, _)| sent == name)?;
        if json.is_null() && !NULLABLE.contains(&name) {
            return None;
        }
        Some(json)
    }

    /// Whether the field was sent as `null` or as an empty string.
    pub(super) fn is_blank(&self, name: &str) -> bool {
        self.all.iter().any(|(sent, json)| sent == name && matches!(json.raw(), b"null" | b"\"\""))
    }

    /// Reads a field that must be a string if it is present.
    pub(super) fn text(&self, name: &'static str) -> Result<Option<String>, LineError> {
        let Some(json) = self.get(name) else { return Ok(None) };
        let text = json.text(TEXT_BYTES_MAX).map_err(|error| LineError::unreadable(name, json, &error))?;
        Ok(Some(text))
    }

    /// Reads a field that must be present, and a string.
    pub(super) fn required_text(&self, name: &'static str) -> Result<String, LineError> {
        self.text(name)?.ok_or_else(|| LineError::Malformed(format!("missing field `{name}`")))
    }
}

/// Returns the `etag` if the fields are a hit of a listing: a put whose `etag` is a string.
fn etag_of_listing_hit(fields: &[(String, Json)]) -> Option<String> {
    let is_put = fields.iter().any(|(name, json)| name == "op" && json.raw().starts_with(b"\"put\""));
    if !is_put {
        return None;
    }

    let (_, etag) = fields.iter().find(|(name, json)| name == "etag" && json.raw().starts_with(b"\""))?;
    Some(etag.shown())
}

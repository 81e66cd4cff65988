//! The fields of a line or of a version, before their values are read.

use super::LineError;
use rondo_api::json::{Json, TEXT_BYTES_MAX};

/// The fields in which `null` has a meaning. In all others it counts as absent.
const NULLABLE: [&str; 2] = ["value", "expires"];

/// Lists of names.
type Names<'a> = &'a [&'a [&'static str]];

#[derive(Debug)]
pub(super) struct Fields {
    all: Vec<(String, Json)>,
    /// The `etag` of a put that is the hit of a listing. Neither this nor its `context` is among the others.
    pub(super) ignored_etag: Option<String>,
}

impl Fields {
    pub(super) fn read(object: &Json) -> Result<Self, LineError> {
        let mut fields = object.fields().map_err(|error| LineError::Malformed(error.to_string()))?;
        // The result of a read has this name.
        fields.iter_mut().filter(|(name, _)| name == "metadata").for_each(|(name, _)| *name = "meta".into());
        // The hit of a listing is stored like the line of a dump. Its context would fit neither another bucket nor a later time.
        let find = |wanted: &str, text: &[u8]| {
            fields.iter().find(|(name, json)| name == wanted && json.raw().starts_with(text))
        };
        let ignored_etag = find("op", b"\"put\"").and_then(|_| find("etag", b"\"")).map(|(_, etag)| etag.shown());
        if ignored_etag.is_some() {
            fields.retain(|(name, _)| name != "etag" && name != "context");
        }
        Ok(Self { all: fields, ignored_etag })
    }

    /// Refuses a field that is unknown or repeated.
    pub(super) fn check_names(&self, known: Names<'_>) -> Result<(), LineError> {
        for (index, (name, _)) in self.all.iter().enumerate() {
            if !known.iter().any(|names| names.contains(&name.as_str())) {
                let known = known.concat().join(", ");
                return Err(LineError::Malformed(format!("unknown field `{name}`, expected one of {known}")));
            }
            if self.all[..index].iter().any(|(earlier, _)| earlier == name) {
                return Err(LineError::Malformed(format!("duplicate field `{name}`")));
            }
        }
        Ok(())
    }

    /// Refuses the first of these fields that was sent.
    pub(super) fn refuse(&self, names: Names<'_>, why: &str) -> Result<(), LineError> {
        match names.iter().copied().flatten().find_map(|name| Some((name, self.get(name)?))) {
            Some((name, json)) => Err(LineError::field(name, &json.shown(), format!("{name} {why}"))),
            None => Ok(()),
        }
    }

    pub(super) fn get(&self, name: &str) -> Option<&Json> {
        let (_, json) = self.all.iter().find(|(sent, _)| sent == name)?;
        (!json.is_null() || NULLABLE.contains(&name)).then_some(json)
    }

    /// Whether the field was sent as `null` or as an empty string.
    pub(super) fn is_blank(&self, name: &str) -> bool {
        self.all.iter().any(|(sent, json)| sent == name && matches!(json.raw(), b"null" | b"\"\""))
    }

    pub(super) fn text(&self, name: &'static str) -> Result<Option<String>, LineError> {
        let read = |json: &Json| json.text(TEXT_BYTES_MAX).map_err(|error| LineError::unread(name, json, &error));
        self.get(name).map(read).transpose()
    }
}

//! Reads the options of a line of a batch or a transaction: quorums, TTL, context and conditions.
//!
//! Most options become the text that a plain request would have in a header, so that the node can parse both kinds of
//! request with the same code. `self.fields` holds the line's JSON fields, still unparsed. Its `refuse` fails if the
//! line has any of the listed fields, and the last argument completes the error message.

use rondo_api::json::TEXT_BYTES_MAX;
use rondo_storage::store::Condition;
use rondo_storage::versions::document::{FieldTest, PATH_BYTES_MAX};

use super::{Line, LineError};

/// Longest JSON Pointer in `if_fields`. An escape such as `~1` takes two bytes for one byte of the path.
const POINTER_BYTES_MAX: usize = 2 * PATH_BYTES_MAX;

/// The options of a line, each as the text of the header that it stands for.
#[derive(Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "docs/app/objects.md describes the headers")]
pub struct Options {
    pub r: Option<String>,
    pub w: Option<String>,
    pub ttl: Option<String>,
    pub context: Option<String>,
    pub if_match: Option<String>,
    pub if_none_match: Option<String>,
    pub if_fields: Vec<FieldTest>,
    /// The field inside a JSON value that a `get` reads, or that an `add` changes.
    pub field: Option<String>,
    pub keep_ttl: bool,
}

impl Line {
    /// Reads the options. Whether they are valid depends on the bucket.
    pub fn options(&self) -> Result<Options, LineError> {
        Ok(Options {
            r: self.string_or_number("r")?,
            w: self.string_or_number("w")?,
            ttl: self.string_or_number("ttl")?,
            context: self.visible_ascii("context")?.filter(|context| !context.is_empty()),
            if_match: self.visible_ascii("if_match")?.map(quote_etags),
            if_none_match: self.visible_ascii("if_none_match")?.map(quote_etags),
            if_fields: self.if_fields()?,
            field: self.fields.text("field")?,
            keep_ttl: self.keep_ttl()?,
        })
    }

    fn keep_ttl(&self) -> Result<bool, LineError> {
        let Some(flag) = self.fields.get("keep_ttl") else { return Ok(false) };
        match flag.raw() {
            b"true" => Ok(true),
            b"false" => Ok(false),
            _ => Err(LineError::field("keep_ttl", &flag.shown(), "true, false")),
        }
    }

    /// Reads `if_fields`, an object that maps JSON Pointers to the values that the stored JSON must have there.
    fn if_fields(&self) -> Result<Vec<FieldTest>, LineError> {
        let Some(json) = self.fields.get("if_fields") else { return Ok(Vec::new()) };
        if self.is_read() {
            self.fields.refuse(&[&["if_fields"]], "not on a get")?;
        }
        self.fields.refuse(&[&["if_match", "if_none_match"]], "or if_fields, not both")?;

        // Anything but an object within the limits gives no members, and so ends in the error below.
        let members = json.fields_within(Condition::FIELDS_MAX, POINTER_BYTES_MAX).unwrap_or_default();
        let tests: Option<Vec<_>> =
            members.iter().map(|(pointer, expected)| FieldTest::new(pointer, &[expected.raw()])).collect();

        // An empty object is refused too, because it would protect nothing.
        if let Some(tests) = tests
            && !tests.is_empty()
        {
            return Ok(tests);
        }

        let count_max = Condition::FIELDS_MAX;
        let bytes_max = FieldTest::VALUE_BYTES_MAX;
        let allowed = format!(
            "an object with 1 to {count_max} JSON Pointers such as /status, each with a value of up to {bytes_max} bytes"
        );
        Err(LineError::field("if_fields", &json.shown(), allowed))
    }

    /// Reads a quorum or a TTL. `2`, `2.0` and `"2"` give the same text.
    fn string_or_number(&self, name: &'static str) -> Result<Option<String>, LineError> {
        let Some(json) = self.fields.get(name) else { return Ok(None) };
        let raw = json.raw();

        let is_string = raw.starts_with(b"\"");
        if is_string {
            return self.fields.text(name);
        }

        if raw.len() <= TEXT_BYTES_MAX
            && let Ok(number) = serde_json::from_slice::<f64>(raw)
        {
            return Ok(Some(number.to_string()));
        }
        Err(LineError::field(name, &json.shown(), "a string or a number"))
    }

    /// Reads a field whose header allows only visible ASCII, spaces and tabs.
    fn visible_ascii(&self, name: &'static str) -> Result<Option<String>, LineError> {
        let Some(text) = self.fields.text(name)? else { return Ok(None) };

        let is_visible = |byte| matches!(byte, b'\t' | b' '..=b'~');
        if !text.bytes().all(is_visible) {
            return Err(LineError::field(name, &text, "visible ASCII"));
        }
        Ok(Some(text))
    }
}

/// Turns a comma-separated list of ETags into the text of a header. ETags have quotes in a header, but not in JSON.
pub(super) fn quote_etags(list: String) -> String {
    let is_quoted_already = list.trim_end_matches([',', ' ']).ends_with('"');
    if is_quoted_already {
        return list;
    }

    let quote = |etag: &str| if matches!(etag, "" | "*") { etag.to_owned() } else { format!("\"{etag}\"") };
    let etags: Vec<String> = list.split(',').map(str::trim).map(quote).collect();
    etags.join(",")
}

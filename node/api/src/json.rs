//! Reads untrusted JSON one level at a time, and checks a limit at each step before it allocates.
//!
//! Parsing a request with serde would be unsafe: a tree of `serde_json::Value` can take a hundred times the size of its
//! text, and serde's errors quote a wrong value in full. A [`Json`] is only a slice of the text. The caller splits it
//! with [`Json::fields`] or [`Json::items`] into smaller slices, and converts those that it needs.

use bytes::Bytes;
use rondo_text::Container;
use serde_json::value::RawValue;

/// The media type of a JSON Merge Patch (RFC 7396).
pub const MERGE_PATCH_TYPE: &str = "application/merge-patch+json";

/// The media type of a JSON Patch (RFC 6902).
pub const JSON_PATCH_TYPE: &str = "application/json-patch+json";

/// Longest string, in bytes, in a field that does not hold a stored value. It is also the default limit of a
/// request's head.
pub const TEXT_BYTES_MAX: usize = 16 << 10;

/// Maximum number of fields in an object.
pub const FIELDS_MAX: usize = 64;

/// Longest name of a field, in bytes.
pub const NAME_BYTES_MAX: usize = 255;

/// Maximum number of bytes of a value that an error message quotes.
const SHOWN_BYTES_MAX: usize = 100;

/// A part up to this size is copied, so that it does not keep a far larger text in memory.
const COPIED_BYTES_MAX: usize = 1 << 20;

/// The operations of a JSON Patch.
const PATCH_OPS: [&str; 6] = ["add", "remove", "replace", "move", "copy", "test"];

/// The unparsed text of a JSON value. Its syntax is known to be valid only if it was returned by
/// [`fields`](Self::fields) or [`items`](Self::items).
#[derive(Clone, Debug)]
pub struct Json(Bytes);

/// Why a value was not read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JsonError {
    /// The syntax is wrong.
    #[error("not JSON: {0}")]
    Syntax(String),

    /// The value has another type.
    #[error("expected {0}")]
    Type(&'static str),

    /// The value exceeds a limit, given as a number and what it counts.
    #[error("more than {0} {1}, which is the limit")]
    Limit(usize, &'static str),
}

impl Json {
    /// Wraps a text, without the white space around it. The syntax is not checked yet.
    pub fn new(text: &Bytes) -> Self {
        Self(text.slice_ref(text.trim_ascii()))
    }

    /// The value as it was written.
    pub fn raw(&self) -> &[u8] {
        &self.0
    }

    /// The beginning of the value, for an error message. A string loses its quotes, but is not unescaped.
    pub fn shown(&self) -> String {
        let text = match self.raw() {
            [b'"', unquoted @ .., b'"'] => unquoted,
            other => other,
        };

        let shown_bytes = text.len().min(SHOWN_BYTES_MAX);
        String::from_utf8_lossy(&text[..shown_bytes]).into_owned()
    }

    /// Whether the value is `null`.
    pub fn is_null(&self) -> bool {
        self.raw() == b"null"
    }

    /// Reads a string that has at most `bytes_max` bytes once it is unescaped.
    pub fn text(&self, bytes_max: usize) -> Result<String, JsonError> {
        let [b'"', escaped @ .., b'"'] = self.raw() else { return Err(JsonError::Type("a string")) };
        let too_long = JsonError::Limit(bytes_max, "bytes");

        // Refuse a string that is certainly too long before allocating memory for it.
        if escaped.len() > bytes_max && unescaped_bytes_min(escaped) > bytes_max {
            return Err(too_long);
        }

        let text: String = serde_json::from_slice(&self.0).map_err(syntax_error)?;
        if text.len() > bytes_max {
            return Err(too_long);
        }
        Ok(text)
    }

    /// The value as it was written, for a caller that keeps it longer than the text around it.
    pub fn to_bytes(&self) -> Bytes {
        self.copy_or_share(&self.0)
    }

    /// Like [`text`](Self::text), for a caller that keeps the string longer than the text around it. The syntax must be
    /// known to be valid, because a string without escapes is returned unchecked.
    pub fn text_bytes(&self, bytes_max: usize) -> Result<Bytes, JsonError> {
        if let [b'"', unquoted @ .., b'"'] = self.raw()
            && unquoted.len() <= bytes_max
            && !unquoted.contains(&b'\\')
        {
            return Ok(self.copy_or_share(unquoted));
        }

        self.text(bytes_max).map(Bytes::from)
    }

    /// Copies a small part of the text. A large one shares the text's memory, and so keeps all of it allocated.
    fn copy_or_share(&self, part: &[u8]) -> Bytes {
        if part.len() <= COPIED_BYTES_MAX { Bytes::copy_from_slice(part) } else { self.0.slice_ref(part) }
    }

    /// Reads an object within [`FIELDS_MAX`] and [`NAME_BYTES_MAX`]. A name may occur twice.
    pub fn fields(&self) -> Result<Vec<(String, Self)>, JsonError> {
        self.fields_within(FIELDS_MAX, NAME_BYTES_MAX)
    }

    /// Like [`fields`](Self::fields), with the caller's limits.
    pub fn fields_within(&self, count_max: usize, name_bytes_max: usize) -> Result<Vec<(String, Self)>, JsonError> {
        if !self.0.starts_with(b"{") {
            return Err(JsonError::Type("a JSON object"));
        }

        // Each field is two parts: its name and its value.
        let too_many = JsonError::Limit(count_max, "fields");
        let parts = self.split(Container::Object, 2 * count_max, &too_many)?;

        let (fields, _) = parts.as_chunks::<2>();
        fields.iter().map(|[name, value]| Ok((name.field_name(name_bytes_max)?, value.clone()))).collect()
    }

    /// Like [`text`](Self::text), but the error for a long string says that it is the name of a field.
    fn field_name(&self, bytes_max: usize) -> Result<String, JsonError> {
        match self.text(bytes_max) {
            Err(JsonError::Limit(..)) => Err(JsonError::Limit(bytes_max, "bytes in a field name")),
            result => result,
        }
    }

    /// Reads a list of at most `count_max` items.
    pub fn items(&self, count_max: usize) -> Result<Vec<Self>, JsonError> {
        if !self.0.starts_with(b"[") {
            return Err(JsonError::Type("a list"));
        }

        self.split(Container::Array, count_max, &JsonError::Limit(count_max, "items"))
    }

    /// Whether the value seems to be a JSON Patch (RFC 6902), valid or not. Only the first item is read.
    ///
    /// This detects a JSON Patch that was sent as a merge patch by mistake, where it would replace the whole value.
    pub fn looks_like_json_patch(&self) -> bool {
        if !self.0.starts_with(b"[") {
            return false;
        }

        // `each` visits the items until the visitor returns `Err`. To stop after the first item, `check_first` wraps
        // its answer in `Err`. The last argument turns wrong syntax into `Err(false)`.
        let mut reader = serde_json::Deserializer::from_slice(&self.0);
        let check_first = |_name: Option<&RawValue>, item: &RawValue| Err(self.slice(item).is_patch_step());
        match Container::Array.each(&mut reader, check_first, |_| false) {
            // The list is empty, which is the JSON Patch between two equal values.
            Ok(()) => true,
            Err(is_patch_step) => is_patch_step,
        }
    }

    /// Whether the value is an object with an `op` and a `path`, or with an `op` that JSON Patch defines.
    fn is_patch_step(&self) -> bool {
        let fields = self.fields().unwrap_or_default();
        let field = |wanted: &str| fields.iter().find(|(name, _)| name == wanted).map(|(_, value)| value);

        let Some(op) = field("op") else { return false };
        field("path").is_some() || PATCH_OPS.contains(&op.shown().as_str())
    }

    /// Splits a list into its items, or an object into alternating names and values. Stops with the error `too_many` as
    /// soon as there are more than `parts_max` parts.
    fn split<'a>(
        &'a self,
        container: Container,
        parts_max: usize,
        too_many: &JsonError,
    ) -> Result<Vec<Self>, JsonError> {
        let mut reader = serde_json::Deserializer::from_slice(&self.0);
        let mut parts = Vec::new();

        container.each(
            &mut reader,
            |name: Option<&'a RawValue>, value: &'a RawValue| {
                if let Some(name) = name {
                    parts.push(self.slice(name));
                }
                parts.push(self.slice(value));

                if parts.len() > parts_max { Err(too_many.clone()) } else { Ok(()) }
            },
            syntax_error,
        )?;

        // Nothing may follow the closing bracket.
        reader.end().map_err(syntax_error)?;
        Ok(parts)
    }

    /// Wraps a part that was read from this text, without copying it.
    fn slice(&self, part: &RawValue) -> Self {
        Self(self.0.slice_ref(part.get().as_bytes()))
    }
}

fn syntax_error(error: serde_json::Error) -> JsonError {
    JsonError::Syntax(error.to_string())
}

/// A lower bound for the length of a string once it is unescaped. It counts each escape as one byte.
fn unescaped_bytes_min(escaped: &[u8]) -> usize {
    let mut position = 0;
    let mut unescaped_bytes = 0;

    while position < escaped.len() {
        position += match escaped[position..] {
            // `\u` and four hex digits.
            [b'\\', b'u', ..] => 6,
            // A backslash and one character.
            [b'\\', ..] => 2,
            _ => 1,
        };
        unescaped_bytes += 1;
    }
    unescaped_bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    fn json(text: &'static str) -> Json {
        Json::new(&Bytes::from(text))
    }

    #[test]
    fn the_limit_of_a_text_counts_what_its_escapes_stand_for() {
        for (written, text) in [(r#""abc""#, "abc"), (r#""\u0000\n\\u""#, "\0\n\\u"), (r#""\ud83d\ude00é""#, "😀é")]
        {
            assert_eq!(json(written).text(text.len()).unwrap(), text);
            assert_eq!(json(written).text(text.len() - 1), Err(JsonError::Limit(text.len() - 1, "bytes")));
        }
        assert_eq!(json("7").text(9), Err(JsonError::Type("a string")));
    }

    #[test]
    fn only_a_large_text_shares_the_memory_around_it() {
        for (bytes, is_shared) in [(COPIED_BYTES_MAX, false), (COPIED_BYTES_MAX + 1, true)] {
            let written = Bytes::from(format!("\"{}\"", "x".repeat(bytes)));
            let text = Json::new(&written).text_bytes(bytes).unwrap();
            assert_eq!((text.len(), written.is_unique()), (bytes, !is_shared));
            assert_eq!(Json::new(&written).text_bytes(bytes - 1), Err(JsonError::Limit(bytes - 1, "bytes")));
        }
        assert_eq!(json(r#""a\nb""#).text_bytes(3).unwrap(), "a\nb");
    }

    #[test]
    fn the_steps_of_a_patch_are_told_from_other_lists() {
        for steps in [" [ ] ", r#"[{"path":"","\u006fp":"spam"},1]"#, r#"[{"op":"add","value":1}]"#] {
            assert!(json(steps).looks_like_json_patch(), "{steps}");
        }
        for other in ["", "[", "[1]", "[[]]", "[{}]", r#"[{"op":"sum"}]"#, r#"[{"path":"/"}]"#, r#"{"op":"add"}"#] {
            assert!(!json(other).looks_like_json_patch(), "{other}");
        }
    }

    #[test]
    fn parts_stay_as_written_and_are_counted() {
        let object = json(r#" {"\u0061b" : [1.10, {"x": []}] ,"c":null} "#);
        let fields = object.fields_within(2, 2).unwrap();
        assert_eq!((&*fields[0].0, fields[1].1.is_null()), ("ab", true));
        assert_eq!(fields[0].1.items(2).unwrap()[0].raw(), b"1.10");
        assert_eq!(fields[0].1.items(1).unwrap_err(), JsonError::Limit(1, "items"));
        assert_eq!(object.fields_within(1, 2).unwrap_err(), JsonError::Limit(1, "fields"));
        assert!(matches!(object.fields_within(2, 1), Err(JsonError::Limit(1, _))));
        for broken in ["{", "{}x", "{1:2}", r#"{"a":[1,]}"#, r#"{"\ud800":1}"#] {
            assert!(matches!(json(broken).fields(), Err(JsonError::Syntax(_))), "{broken}");
        }
    }
}

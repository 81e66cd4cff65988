//! JSON from outside, read one level at a time. Each step has a limit, which is checked before anything is built.
//!
//! A tree of `serde_json::Value` can take a hundred times the size of its text, and serde's errors quote a wrong value in
//! full. The parts of a [`Json`] only point into the text.

use bytes::Bytes;
use rondo_text::Container;
use serde_json::value::RawValue;

/// The media type of a JSON Merge Patch (RFC 7396).
pub const MERGE_PATCH_TYPE: &str = "application/merge-patch+json";
/// The media type of a JSON Patch (RFC 6902).
pub const JSON_PATCH_TYPE: &str = "application/json-patch+json";
/// Longest text in a field that is no value, in bytes. It is also the default limit of a request's head.
pub const TEXT_BYTES_MAX: usize = 16 << 10;
/// Maximum number of fields in an object.
pub const FIELDS_MAX: usize = 64;
/// Longest name of a field, in bytes.
pub const NAME_BYTES_MAX: usize = 255;
/// Number of bytes that a message quotes.
const SHOWN_BYTES_MAX: usize = 100;
/// A part up to this size is copied, so that it does not keep a far larger text in memory.
const COPIED_BYTES_MAX: usize = 1 << 20;
/// The operations of a JSON Patch.
const PATCH_OPS: [&str; 6] = ["add", "remove", "replace", "move", "copy", "test"];

/// The text of a JSON value. The parts that [`fields`](Self::fields) and [`items`](Self::items) return have valid syntax.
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
    /// Checks nothing yet.
    pub fn new(text: &Bytes) -> Self {
        Self(text.slice_ref(text.trim_ascii()))
    }

    /// The value as it was written.
    pub fn raw(&self) -> &[u8] {
        &self.0
    }

    /// The beginning of the value, for a message.
    pub fn shown(&self) -> String {
        let text = self.0.strip_prefix(b"\"").and_then(|text| text.strip_suffix(b"\"")).unwrap_or(&self.0);
        String::from_utf8_lossy(&text[..text.len().min(SHOWN_BYTES_MAX)]).into_owned()
    }

    /// Whether the value is `null`.
    pub fn is_null(&self) -> bool {
        self.raw() == b"null"
    }

    /// Reads a string of at most so many bytes.
    pub fn text(&self, bytes_max: usize) -> Result<String, JsonError> {
        let [b'"', inner @ .., b'"'] = self.raw() else { return Err(JsonError::Type("a string")) };
        let too_long = JsonError::Limit(bytes_max, "bytes");
        if inner.len() > bytes_max && unescaped_bytes_min(inner) > bytes_max {
            return Err(too_long);
        }
        let text: String = serde_json::from_slice(&self.0).map_err(|error| JsonError::Syntax(error.to_string()))?;
        if text.len() > bytes_max { Err(too_long) } else { Ok(text) }
    }

    /// The value as it was written, to be kept beyond the text around it.
    pub fn to_bytes(&self) -> Bytes {
        self.kept(&self.0)
    }

    /// Like [`text`](Self::text), for a part of valid JSON that is kept beyond the text around it.
    pub fn text_bytes(&self, bytes_max: usize) -> Result<Bytes, JsonError> {
        match self.raw() {
            [b'"', inner @ .., b'"'] if inner.len() <= bytes_max && !inner.contains(&b'\\') => Ok(self.kept(inner)),
            _ => self.text(bytes_max).map(Bytes::from),
        }
    }

    fn kept(&self, part: &[u8]) -> Bytes {
        if part.len() <= COPIED_BYTES_MAX { Bytes::copy_from_slice(part) } else { self.0.slice_ref(part) }
    }

    /// Reads an object with [`FIELDS_MAX`] and [`NAME_BYTES_MAX`]. A name may occur twice.
    pub fn fields(&self) -> Result<Vec<(String, Self)>, JsonError> {
        self.fields_within(FIELDS_MAX, NAME_BYTES_MAX)
    }

    /// Reads an object with other limits.
    pub fn fields_within(&self, count_max: usize, name_bytes_max: usize) -> Result<Vec<(String, Self)>, JsonError> {
        if !self.0.starts_with(b"{") {
            return Err(JsonError::Type("a JSON object"));
        }
        let parts = self.parts(Container::Object, 2 * count_max, &JsonError::Limit(count_max, "fields"))?;
        let field = |[name, value]: &[Self; 2]| match name.text(name_bytes_max) {
            Err(JsonError::Limit(..)) => Err(JsonError::Limit(name_bytes_max, "bytes in a field name")),
            name => Ok((name?, value.clone())),
        };
        parts.as_chunks().0.iter().map(field).collect()
    }

    /// Reads a list of at most so many items.
    pub fn items(&self, count_max: usize) -> Result<Vec<Self>, JsonError> {
        if !self.0.starts_with(b"[") {
            return Err(JsonError::Type("a list"));
        }
        self.parts(Container::Array, count_max, &JsonError::Limit(count_max, "items"))
    }

    /// Whether the value seems to be the steps of a JSON Patch (RFC 6902), valid or not. As a merge patch, they would replace
    /// the whole value. An empty list counts, because that is the JSON Patch between equal values. Reads only the first item.
    pub fn looks_like_json_patch(&self) -> bool {
        let mut reader = serde_json::Deserializer::from_slice(&self.0);
        let stop = |_: Option<&RawValue>, item: &RawValue| Err(Self(self.0.slice_ref(item.get().as_bytes())).is_step());
        self.0.starts_with(b"[") && matches!(Container::Array.each(&mut reader, stop, |_| false), Ok(()) | Err(true))
    }

    fn is_step(&self) -> bool {
        let fields = self.fields().unwrap_or_default();
        let field = |wanted: &str| fields.iter().find(|(name, _)| name == wanted).map(|(_, value)| value);
        field("op").is_some_and(|op| field("path").is_some() || PATCH_OPS.contains(&&*op.shown()))
    }

    /// The items of a list, or the names and values of an object in turn.
    fn parts<'a>(&'a self, of: Container, count_max: usize, too_many: &JsonError) -> Result<Vec<Self>, JsonError> {
        let (mut reader, mut parts) = (serde_json::Deserializer::from_slice(&self.0), Vec::new());
        let keep = |name: Option<&'a RawValue>, value| {
            parts.extend(name.into_iter().chain([value]).map(|part| Self(self.0.slice_ref(part.get().as_bytes()))));
            if parts.len() > count_max { Err(too_many.clone()) } else { Ok(()) }
        };
        let syntax = |error: serde_json::Error| JsonError::Syntax(error.to_string());
        of.each(&mut reader, keep, syntax)?;
        reader.end().map(|()| parts).map_err(syntax)
    }
}

/// The length of a string if each of its escapes stands for one byte.
fn unescaped_bytes_min(escaped: &[u8]) -> usize {
    let (mut at, mut bytes) = (0, 0);
    while at < escaped.len() {
        at += match escaped[at..] {
            [b'\\', b'u', ..] => 6,
            [b'\\', ..] => 2,
            _ => 1,
        };
        bytes += 1;
    }
    bytes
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

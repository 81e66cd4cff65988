//! A line of `POST /v1/batch`, with the rules that need no node. Nodes and `rondo load` read lines with this code.
//!
//! [`Line::parse`] builds only the operation and the names. So a node can check the access token before it builds the rest.

mod fields;
mod version;

use bytes::Bytes;
use rondo_storage::Key;
use rondo_storage::key::KeyError;
use rondo_storage::store::Condition;
use rondo_storage::versions::document::{FieldTest, PATH_BYTES_MAX};
use rondo_text::is_word;

use fields::Fields;
use rondo_api::json::{JSON_PATCH_TYPE, Json, JsonError, MERGE_PATCH_TYPE, TEXT_BYTES_MAX};
use rondo_api::metadata::{META_BYTES_MAX, META_FIELDS_MAX};
pub use version::{Content, Expiry, Version};

/// Maximum number of `siblings` in a line. No bucket allows more.
pub const SIBLINGS_MAX: usize = 1_000;

/// The fields of a line, beside those of a version.
const FIELDS: &[&str] = &[
    "op",
    "bucket",
    "key",
    "siblings",
    "context",
    "ttl",
    "if_match",
    "if_none_match",
    "if_fields",
    "r",
    "w",
    "field",
    "add",
    "min",
    "max",
    "json_patch",
    "keep_ttl",
];

/// The fields that only some operations have, each with these operations.
const OPS_OF_FIELDS: [(&str, &[&str]); 6] = [
    ("field", &["get", "add"]),
    ("keep_ttl", &["patch", "add"]),
    ("json_patch", &["patch"]),
    ("add", &["add"]),
    ("min", &["add"]),
    ("max", &["add"]),
];

/// Why a line is refused. Nothing of it was carried out.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum LineError {
    #[error("invalid operation: {0}")]
    Malformed(String),
    #[error("{field}: {value:?} is not allowed; allowed: {allowed}")]
    Field { field: &'static str, value: String, allowed: String },
    #[error(transparent)]
    Name(#[from] KeyError),
    #[error("a put needs one of value, text, base64")]
    NoValue,
    #[error("the value exceeds the limit of {0} bytes")]
    ValueTooLarge(usize),
    #[error("meta has more than {META_FIELDS_MAX} entries, or more than {META_BYTES_MAX} bytes of names and values")]
    TooMuchMetadata,
}

impl LineError {
    fn field(field: &'static str, value: &str, allowed: impl Into<String>) -> Self {
        Self::Field { field, value: value.chars().take(100).collect(), allowed: allowed.into() }
    }

    fn unread(field: &'static str, json: &Json, error: &JsonError) -> Self {
        match error {
            JsonError::Limit(count, unit) => Self::field(field, &json.shown(), format!("up to {count} {unit}")),
            _ => Self::Malformed(format!("{field}: {error}")),
        }
    }
}

/// An operation on one key.
#[derive(Debug)]
pub struct Line {
    /// The bucket as it was sent.
    pub bucket: String,
    /// The key as it was sent.
    pub key: String,
    op: String,
    fields: Fields,
}

/// What a line asks for.
#[derive(Debug)]
pub enum Operation {
    /// Reads the key.
    Get,
    /// Stores one version.
    Put(Content),
    /// Replaces all versions of the key. They are not checked yet.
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

/// The options of a line, each as the text of the header that it stands for.
#[derive(Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "docs/reference/api-batches.md describes the headers")]
pub struct Options {
    pub r: Option<String>,
    pub w: Option<String>,
    pub ttl: Option<String>,
    pub context: Option<String>,
    pub if_match: Option<String>,
    pub if_none_match: Option<String>,
    pub if_fields: Vec<FieldTest>,
    pub field: Option<String>,
    pub keep_ttl: bool,
}

impl Line {
    /// Returns `None` for the last line of a dump or a listing, which has no effect.
    pub fn parse(text: &Bytes) -> Result<Option<Self>, LineError> {
        let fields = Fields::read(&Json::new(text))?;
        if fields.get("end").is_some_and(|end| end.raw() == b"true") {
            return fields.check_names(&[&["end", "count", "next", "exact"]]).map(|()| None);
        }
        fields.check_names(&[FIELDS, version::FIELDS])?;
        let required = |name| fields.text(name)?.ok_or_else(|| LineError::Malformed(format!("missing field `{name}`")));
        let (op, bucket) = (required("op")?, required("bucket")?);
        let key = required("key").map_err(|error| match (error, fields.get("key")) {
            (LineError::Field { .. }, Some(long)) => KeyError::TooLong(long.raw().len() - 2).into(),
            (error, _) => error,
        })?;
        Ok(Some(Self { bucket, key, op, fields }))
    }

    /// Whether the line has this `op`, in any spelling.
    pub fn has_op(&self, op: &str) -> bool {
        is_word(&self.op, op)
    }

    /// Whether the line changes nothing.
    pub fn is_read(&self) -> bool {
        self.has_op("get")
    }

    /// Whether the line writes, and its result tells something of the stored value.
    pub fn reads_as_it_writes(&self) -> bool {
        self.has_op("add") || self.has_op("patch")
    }

    /// Whether the line puts one value, whatever the key has.
    pub fn is_blind_put(&self) -> bool {
        const DEPENDENT: [&str; 5] = ["siblings", "context", "if_match", "if_none_match", "if_fields"];
        self.has_op("put") && DEPENDENT.iter().all(|name| self.fields.get(name).is_none())
    }

    /// Whether the line only has a condition. Only a transaction takes such a line.
    pub fn is_check(&self) -> bool {
        self.has_op("check")
    }

    /// Whether this field was sent as `null` or as an empty string.
    pub fn has_blank(&self, field: &str) -> bool {
        self.fields.is_blank(field)
    }

    /// Refuses what a line cannot have in a transaction. A check has no [`operation`](Self::operation), so this is all for it.
    pub fn check_for_transaction(&self) -> Result<(), LineError> {
        const CONDITIONS: &[&str] = &["if_match", "if_none_match", "if_fields", "context"];
        let fields = &self.fields;
        // A client that sends back what it has read expects a condition. Without one, the put would replace the writes of others.
        if let Some(etag) = &fields.ignored_etag {
            return Err(LineError::field("etag", etag, "if_match instead, which makes the write conditional"));
        }
        match &*rondo_text::word(&self.op) {
            "put" | "delete" | "patch" | "add" => fields.refuse(&[&["siblings"]], "in a batch only"),
            "get" => fields.refuse(&[CONDITIONS], "not on a get in a transaction"),
            "check" => {
                let others = OPS_OF_FIELDS.map(|(name, _)| name);
                fields.refuse(&[version::FIELDS, &others, &["siblings", "ttl"]], "not on a check")
            }
            _ => Err(LineError::field("op", &self.op, "put, delete, patch, add, check, get")),
        }
    }

    /// Checks that the fields fit the operation, and builds the value of a put.
    pub fn operation(&self, value_bytes_max: usize) -> Result<Operation, LineError> {
        let fields = &self.fields;
        let op = rondo_text::word(&self.op);
        for (name, ops) in OPS_OF_FIELDS {
            if !ops.contains(&&*op) {
                fields.refuse(&[&[name]], &format!("not on a {op}"))?;
            }
        }
        match (&*op, fields.get("siblings")) {
            ("patch", _) => self.patch(value_bytes_max),
            ("add", _) => {
                fields.refuse(&[version::FIELDS, &["siblings"]], "on a put only")?;
                let number = fields.get("add").ok_or_else(|| LineError::Malformed("missing field `add`".into()))?;
                let [min, max] = ["min", "max"].map(|name| fields.get(name).map(Json::shown));
                Ok(Operation::Add(Addition { amount: number.shown(), min, max }))
            }
            ("put", None) => {
                if fields.get("expires").is_some() {
                    fields.refuse(&[&["ttl"]], "or expires, not both")?;
                }
                Content::read(fields, value_bytes_max).map(Operation::Put)
            }
            ("put", Some(list)) => {
                let options = &["ttl", "context", "if_match", "if_none_match", "if_fields"];
                fields.refuse(&[version::FIELDS, options], "not together with siblings")?;
                let versions = list.items(SIBLINGS_MAX).map_err(|error| LineError::unread("siblings", list, &error))?;
                if versions.is_empty() {
                    return Err(LineError::field("siblings", "0 versions", "1 or more versions"));
                }
                Ok(Operation::Replace(versions.into_iter().map(Version).collect()))
            }
            ("get" | "delete", _) => {
                fields.refuse(&[version::FIELDS, &["siblings"]], "on a put only")?;
                Ok(if self.is_read() { Operation::Get } else { Operation::Delete })
            }
            _ => Err(LineError::field("op", &self.op, "put, get, delete, patch, add")),
        }
    }

    fn patch(&self, bytes_max: usize) -> Result<Operation, LineError> {
        let fields = &self.fields;
        fields.refuse(&[&["text", "base64", "content_encoding", "meta", "expires", "siblings"]], "on a put only")?;
        let (patch, operation, own_type): (_, fn(Bytes) -> Operation, _) =
            match (fields.get("value"), fields.get("json_patch")) {
                (Some(patch), None) => (patch, Operation::Patch, MERGE_PATCH_TYPE),
                (None, Some(patch)) => (patch, Operation::JsonPatch, JSON_PATCH_TYPE),
                (Some(value), Some(_)) => {
                    return Err(LineError::field("value", &value.shown(), "value or json_patch, not both"));
                }
                (None, None) => return Err(LineError::Malformed("missing field `value` or `json_patch`".into())),
            };
        match fields.text("content_type")? {
            _ if patch.raw().len() > bytes_max => Err(LineError::ValueTooLarge(bytes_max)),
            Some(sent) if !sent.eq_ignore_ascii_case(own_type) => {
                Err(LineError::field("content_type", &sent, own_type))
            }
            None if own_type == MERGE_PATCH_TYPE && patch.looks_like_json_patch() => {
                let allowed = format!(
                    "the operations of a JSON Patch as json_patch, or content_type {MERGE_PATCH_TYPE} to replace the \
                     value with the array"
                );
                Err(LineError::field("value", &patch.shown(), allowed))
            }
            _ => Ok(operation(patch.to_bytes())),
        }
    }

    /// Reads the options. Whether they are valid depends on the bucket.
    pub fn options(&self) -> Result<Options, LineError> {
        Ok(Options {
            r: self.word_or_number("r")?,
            w: self.word_or_number("w")?,
            ttl: self.word_or_number("ttl")?,
            context: self.visible("context")?.filter(|context| !context.is_empty()),
            if_match: self.visible("if_match")?.map(quoted),
            if_none_match: self.visible("if_none_match")?.map(quoted),
            if_fields: self.if_fields()?,
            field: self.fields.text("field")?,
            keep_ttl: match self.fields.get("keep_ttl") {
                Some(flag) if flag.raw() == b"true" => true,
                Some(flag) if flag.raw() != b"false" => {
                    return Err(LineError::field("keep_ttl", &flag.shown(), "true, false"));
                }
                _ => false,
            },
        })
    }

    /// Reads an object with the expected value for each pointer. An empty one is refused, because it would protect nothing.
    fn if_fields(&self) -> Result<Vec<FieldTest>, LineError> {
        let Some(json) = self.fields.get("if_fields") else { return Ok(Vec::new()) };
        if self.is_read() {
            self.fields.refuse(&[&["if_fields"]], "not on a get")?;
        }
        self.fields.refuse(&[&["if_match", "if_none_match"]], "or if_fields, not both")?;
        let (count_max, bytes_max) = (Condition::FIELDS_MAX, FieldTest::VALUE_BYTES_MAX);
        let members = json.fields_within(count_max, 2 * PATH_BYTES_MAX).unwrap_or_default();
        let tests: Option<Vec<_>> = members.iter().map(|(pointer, it)| FieldTest::new(pointer, &[it.raw()])).collect();
        tests.filter(|tests| !tests.is_empty()).ok_or_else(|| {
            let allowed = format!(
                "an object with 1 to {count_max} JSON Pointers such as /status, each with a value of up to {bytes_max} bytes"
            );
            LineError::field("if_fields", &json.shown(), allowed)
        })
    }

    /// Reads a level or a TTL. `2`, `2.0` and `"2"` give the same text.
    fn word_or_number(&self, name: &'static str) -> Result<Option<String>, LineError> {
        let Some(json) = self.fields.get(name).filter(|json| !json.raw().starts_with(b"\"")) else {
            return self.fields.text(name);
        };
        let short = Some(json.raw()).filter(|raw| raw.len() <= TEXT_BYTES_MAX);
        match short.and_then(|raw| serde_json::from_slice::<f64>(raw).ok()) {
            Some(number) => Ok(Some(number.to_string())),
            None => Err(LineError::field(name, &json.shown(), "a string or a number")),
        }
    }

    /// Reads a field whose header has visible ASCII only.
    fn visible(&self, name: &'static str) -> Result<Option<String>, LineError> {
        let is_visible = |byte| matches!(byte, b'\t' | b' '..=b'~');
        match self.fields.text(name)? {
            Some(text) if !text.bytes().all(is_visible) => Err(LineError::field(name, &text, "visible ASCII")),
            text => Ok(text),
        }
    }
}

/// Adds the quotes that ETags do not have in JSON. A list that has some is taken as the header.
fn quoted(list: String) -> String {
    if list.trim_end_matches([',', ' ']).ends_with('"') {
        return list;
    }
    let quote = |etag: &str| if matches!(etag, "" | "*") { etag.to_owned() } else { format!("\"{etag}\"") };
    list.split(',').map(str::trim).map(quote).collect::<Vec<_>>().join(",")
}

/// A value that [`check_put`] has accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckedValue {
    /// Its size.
    pub bytes: u64,
    /// Whether it has expired, so that a node would not store it.
    pub has_expired: bool,
}

/// Checks a line that stores a key, as far as that is possible without a node. Returns its values.
pub fn check_put(line: &[u8], now_us: u64) -> Result<Vec<CheckedValue>, LineError> {
    let Some(line) = Line::parse(&Bytes::copy_from_slice(line))? else { return Ok(Vec::new()) };
    Key::new(&line.bucket, &line.key)?;
    line.options()?;
    let check = |Content { value, expiry, .. }| {
        let has_expired = expiry.has_passed(now_us);
        if !has_expired {
            expiry.expiration(None, now_us)?;
        }
        Ok(CheckedValue { bytes: value.len() as u64, has_expired })
    };
    match line.operation(usize::MAX)? {
        Operation::Put(content) => Ok(vec![check(content)?]),
        Operation::Replace(versions) => {
            versions.iter().map(|version| version.content(usize::MAX).and_then(check)).collect()
        }
        _ => Err(LineError::field("op", &line.op, "put")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_put_is_blind_unless_it_depends_on_what_the_key_has() {
        for (fields, expected) in [
            (r#""op":"put","text":"x","w":3,"ttl":60"#, true),
            (r#""op":"delete""#, false),
            (r#""op":"get""#, false),
            (r#""op":"patch","value":{}"#, false),
            (r#""op":"put","siblings":[{"text":"x"}]"#, false),
            (r#""op":"put","text":"x","context":"c""#, false),
            (r#""op":"put","text":"x","if_none_match":"*""#, false),
            (r#""op":"put","text":"x","if_match":"*""#, false),
        ] {
            let line = Line::parse(&format!(r#"{{"bucket":"b","key":"k",{fields}}}"#).into()).unwrap().unwrap();
            assert_eq!(line.is_blind_put(), expected, "{fields}");
        }
    }

    fn parse(line: &str) -> Result<Option<Line>, LineError> {
        Line::parse(&Bytes::copy_from_slice(line.as_bytes()))
    }

    #[test]
    fn a_line_has_the_options_of_a_request() {
        let line = r#"{"op":"PUT","bucket":"b","key":"a/é","value":{"x": 1.10},"r":1.0,"w":"all","ttl":"1h",
            "context":"C","if_match":"a-1"}"#;
        let line = parse(line).unwrap().unwrap();
        let Ok(Operation::Put(content)) = line.operation(11) else { panic!("not a put") };
        assert_eq!((&*line.bucket, &*line.key, &content.value[..]), ("b", "a/é", &br#"{"x": 1.10}"#[..]));
        let [r, w, ttl, context, if_match] = ["1", "all", "1h", "C", "\"a-1\""].map(|text| Some(text.to_owned()));
        assert_eq!(line.options(), Ok(Options { r, w, ttl, context, if_match, ..Options::default() }));
        let blank = parse(r#"{"op":"get","bucket":"b","key":"k","r":null,"context":""}"#).unwrap().unwrap();
        assert_eq!(blank.options(), Ok(Options::default()));
    }

    #[test]
    fn each_etag_of_a_list_gets_its_quotes() {
        for (sent, header) in [("a-1, b-2,", r#""a-1","b-2","#), (r#""a-1","#, r#""a-1","#), ("*", "*"), ("", "")] {
            assert_eq!(quoted(sent.into()), header);
        }
    }

    #[test]
    fn the_end_of_a_dump_is_a_line_without_effect() {
        for end in [r#"{"end":true,"count":7}"#, r#"{"end":true,"count":7,"next":"x","exact":false}"#] {
            assert!(parse(end).unwrap().is_none(), "{end}");
        }
        for other in [r#"{"end":false}"#, r#"{"error":{}}"#, "{}", r#"{"end":true,"key":"k"}"#] {
            assert!(parse(other).is_err(), "{other}");
        }
        assert!(parse(r#"{"op":"put","bucket":"end","key":"end","text":"end"}"#).unwrap().is_some());
    }

    #[test]
    fn a_check_reads_every_version() {
        let check =
            |fields: &str| check_put(format!(r#"{{"op":"put","bucket":"b","key":"k",{fields}}}"#).as_bytes(), 5);
        let values = [(2, false), (1, true)].map(|(bytes, has_expired)| CheckedValue { bytes, has_expired });
        let siblings = r#""siblings":[{"text":"é"},{"base64":"/w==","expires":"1970-01-01T00:00:00.000001Z"}]"#;
        assert_eq!(check(siblings), Ok(values.into()));
        assert_eq!(check(r#""siblings":[{"text":""},{}]"#), Err(LineError::NoValue));
        assert!(check(r#""text":"","expires":"2999-01-01T00:00:00Z""#).is_err());
        let twice = check(r#""text":"","meta":{},"metadata":{}"#);
        assert_eq!(twice, Err(LineError::Malformed("duplicate field `meta`".into())));
    }
}

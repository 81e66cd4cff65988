//! Writes a key and its versions as a line of a dump: a `put` operation in JSON, which `POST /v1/batch` can load.
//!
//! Watches, lists of siblings and restores write their versions with the same functions. A value goes into one of three
//! fields: `value` if it is JSON, `text` if it is other text, and otherwise `base64`.

use std::collections::BTreeMap;

use rondo_api::{DEFAULT_TYPE, HeaderText, ValueForm, push, rfc3339};
use rondo_storage::Key;
use rondo_storage::store::BlindPut;
use rondo_storage::versions::{Conflict, Metadata, Object, Sibling};

/// How to write a JSON value that cannot be embedded in a line as it is, because it has line breaks or surrounding
/// white space.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JsonSpelling {
    /// As a string in `text`, which preserves every byte.
    Exact,

    /// As JSON in `value`, without that white space.
    Readable,

    /// As JSON in `value`, and with the exact bytes in `base64`. All released client libraries prefer `base64`.
    Both,
}

impl JsonSpelling {
    /// Appends the field or fields with a value.
    fn push(self, out: &mut Vec<u8>, value: &[u8], content_type: &str) {
        // A `ValueForm` is the value in one of the three fields. `exact` picks a field that preserves every byte, and
        // `readable` picks `value` for JSON even if that loses white space.
        let exact = ValueForm::exact(value, content_type);
        let is_readable_already = matches!(exact, ValueForm::Json(_));
        if self == Self::Exact || is_readable_already {
            exact.push(out);
            return;
        }

        // A value that is not JSON is the same in every spelling.
        let readable = ValueForm::readable(value, content_type);
        if !matches!(readable, ValueForm::Json(_)) {
            exact.push(out);
            return;
        }

        readable.push(out);
        if self == Self::Both {
            out.push(b',');
            ValueForm::Base64(value).push(out);
        }
    }
}

/// Returns a `put` line with the versions that a read of the key would get, or no bytes if there are none.
///
/// Two properties of the key's bucket matter. `conflict` says whether a read gets all siblings or one version, and
/// `blind_put` whether a put without a context overwrites the key or adds a sibling.
pub fn dump_line(
    key: &Key,
    object: &Object,
    conflict: Conflict,
    blind_put: BlindPut,
    now_us: u64,
    spelling: JsonSpelling,
) -> Vec<u8> {
    let live: Vec<&Sibling> = object.shown(now_us, conflict).collect();
    if live.is_empty() {
        return Vec::new();
    }

    let mut out = Vec::new();
    out.extend_from_slice(br#"{"op":"put","#);
    push(&mut out, "bucket", &key.bucket());
    out.push(b',');
    push(&mut out, "key", &key.key());
    out.push(b',');

    // Loading the line must replace what the key has. A line with `siblings` always does. The shorter plain put does so
    // only if the bucket lets blind writes overwrite.
    match live[..] {
        [only] if blind_put == BlindPut::Overwrite => push_version(&mut out, only, spelling),
        _ => push_siblings(&mut out, &live, spelling),
    }

    out.extend_from_slice(b"}\n");
    out
}

/// Estimates how many bytes to reserve for a JSON object with these versions. Only text with many escapes needs more.
///
/// Reserving matters for large values: while a buffer grows, its old and its new allocation both take memory.
pub fn text_capacity(versions: &[&Sibling]) -> usize {
    /// The allowance for the other fields of each version, and of the object around them.
    const OTHER_FIELDS_BYTES: usize = 1 << 10;

    let values = versions.iter().filter_map(|version| version.value.as_ref());
    let values_bytes: usize = values.map(|value| value.len()).sum();

    // Half as much again covers base64, which adds a third.
    let encoded_bytes = values_bytes / 2 * 3;
    encoded_bytes + OTHER_FIELDS_BYTES * (versions.len() + 1)
}

/// Appends the field `siblings`.
pub fn push_siblings(out: &mut Vec<u8>, versions: &[&Sibling], spelling: JsonSpelling) {
    out.reserve(text_capacity(versions));

    out.extend_from_slice(b"\"siblings\":[");
    for (index, version) in versions.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        out.push(b'{');
        push_version(out, version, spelling);
        out.push(b'}');
    }
    out.push(b']');
}

/// Appends the fields of a version. `content_encoding` and `meta` are left out if they are empty.
pub fn push_version(out: &mut Vec<u8>, version: &Sibling, spelling: JsonSpelling) {
    let metadata = &version.metadata;
    let value = version.value.as_deref().unwrap_or_default();
    spelling.push(out, value, &content_type(metadata));

    // `HeaderText` becomes a JSON string, or `{"base64":…}` if the bytes are not UTF-8.
    let type_bytes = if metadata.content_type.is_empty() { DEFAULT_TYPE.as_bytes() } else { &metadata.content_type };
    out.push(b',');
    push(out, "content_type", &HeaderText::new(type_bytes));

    if !metadata.content_encoding.is_empty() {
        out.push(b',');
        push(out, "content_encoding", &HeaderText::new(&metadata.content_encoding));
    }

    if !metadata.user.is_empty() {
        out.push(b',');
        push_user_metadata(out, metadata);
    }

    // A version without a TTL has `null`. Without the field, it would get the TTL of the bucket that loads it.
    let has_ttl = metadata.expires_us != 0;
    let expires = has_ttl.then(|| rfc3339(metadata.expires_us));
    out.push(b',');
    push(out, "expires", &expires);
}

/// Appends the field `meta`.
fn push_user_metadata(out: &mut Vec<u8>, metadata: &Metadata) {
    // Headers with the same name are one comma-separated list (RFC 9110, section 5.3).
    let mut lists: BTreeMap<_, Vec<u8>> = BTreeMap::new();
    for (name, value) in &metadata.user {
        let list = lists.entry(String::from_utf8_lossy(name)).or_default();
        if !list.is_empty() {
            list.extend_from_slice(b", ");
        }
        list.extend_from_slice(value);
    }

    let fields: BTreeMap<_, _> = lists.iter().map(|(name, list)| (name, HeaderText::new(list))).collect();
    push(out, "meta", &fields);
}

/// The content type as it was sent, or the default.
pub fn content_type(metadata: &Metadata) -> String {
    match metadata.content_type.as_ref() {
        b"" => DEFAULT_TYPE.to_owned(),
        sent => String::from_utf8_lossy(sent).into_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use rondo_storage::versions::{ActorId, CausalContext, Dot};
    use serde_json::{Value, json};
    use smallvec::SmallVec;

    fn written(object: &mut Object, counter: u64, value: &[u8], metadata: Metadata) {
        let dot = Dot { actor: ActorId(counter), counter };
        object.update(&CausalContext::default(), Sibling { dot, value: Some(Bytes::copy_from_slice(value)), metadata });
    }

    fn shown(object: &Object, blind_put: BlindPut) -> Value {
        let text = dump_line(
            &Key::new("b", "a\n\u{e9}").unwrap(),
            object,
            Conflict::Siblings,
            blind_put,
            5,
            JsonSpelling::Exact,
        );
        assert!(text.iter().filter(|&&byte| byte == b'\n').count() == 1 && text.ends_with(b"\n"));
        serde_json::from_slice(&text).unwrap()
    }

    #[test]
    fn a_line_has_what_was_stored_and_nothing_else() {
        let (mut object, replaces) = (Object::default(), BlindPut::Overwrite);
        assert!(
            dump_line(&Key::new("b", "k").unwrap(), &object, Conflict::Siblings, replaces, 5, JsonSpelling::Exact)
                .is_empty()
        );
        written(&mut object, 1, b"", Metadata::default());
        let expected = json!({"op":"put","bucket":"b","key":"a\n\u{e9}","text":"",
            "content_type":DEFAULT_TYPE,"expires":null});
        assert_eq!(shown(&object, replaces), expected);

        let user = vec![
            (Bytes::from("a"), Bytes::from("1")),
            (Bytes::from("a"), Bytes::from("2")),
            (Bytes::from("b"), Bytes::from_static(b"caf\xe9")),
        ];
        let metadata = Metadata {
            content_type: Bytes::from("text/x"),
            content_encoding: Bytes::from("br"),
            user: SmallVec::from(user),
            expires_us: 1_000_002,
            ..Metadata::default()
        };
        written(&mut object, 2, b"\xff", metadata);
        let line = shown(&object, replaces);
        let second = json!({"base64":"/w==","content_type":"text/x","content_encoding":"br",
            "meta":{"a":"1, 2","b":{"base64":"Y2Fm6Q=="}},"expires":"1970-01-01T00:00:01.000002Z"});
        assert_eq!(line["siblings"], json!([{"text":"","content_type":DEFAULT_TYPE,"expires":null}, second]));
        assert!(line.get("text").is_none() && line.get("content_type").is_none());
    }

    #[test]
    fn a_version_replaces_what_is_there_whatever_the_bucket_does_with_blind_writes() {
        let mut object = Object::default();
        written(&mut object, 1, b"v", Metadata::default());
        let beside = shown(&object, BlindPut::Sibling);
        assert_eq!(beside["siblings"].as_array().map(Vec::len), Some(1), "{beside}");
    }

    #[test]
    fn readable_json_stays_json_and_on_its_line() {
        let field = |value: &[u8]| {
            let mut out = Vec::new();
            JsonSpelling::Readable.push(&mut out, value, "application/json");
            String::from_utf8(out).unwrap()
        };
        assert_eq!(field(b"{\r\n \"a\": 1.10\n}\n"), r#""value":{ "a": 1.10}"#);
        assert_eq!(field(b"{broken\n"), r#""text":"{broken\n""#);
        assert!(field(&[0; 100]).starts_with("\"base64\""));
    }

    #[test]
    fn a_value_comes_back_byte_for_byte() {
        let field = |value: &[u8], content_type: &str| {
            let mut out = vec![b'{'];
            ValueForm::exact(value, content_type).push(&mut out);
            out.push(b'}');
            String::from_utf8(out).unwrap()
        };
        let json = "application/json";
        let exact = r#"{"big":123456789012345678901234567890, "x":1.10,"x":"\u00e9"}"#;
        assert_eq!(field(exact.as_bytes(), json), format!("{{\"value\":{exact}}}"));
        for text in ["{\n}", " 1", "1 ", "", "{broken", "1\r"] {
            assert_eq!(serde_json::from_str::<Value>(&field(text.as_bytes(), json)).unwrap(), json!({"text": text}));
        }
        assert_eq!(field(b"7", "text/plain"), r#"{"text":"7"}"#);
        assert_eq!(field(b"\"\xff\"", json), r#"{"base64":"Iv8i"}"#);
        assert!(field(&[0; 1_000], "x/y").len() < 1_400, "control characters are no text for people");
    }
}

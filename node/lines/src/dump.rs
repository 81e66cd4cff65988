//! A key with its versions as a line of a dump. `POST /v1/batch` takes it back.

use std::collections::BTreeMap;

use rondo_api::{DEFAULT_TYPE, HeaderText, ValueForm, push, rfc3339};
use rondo_storage::Key;
use rondo_storage::store::BlindPut;
use rondo_storage::versions::{Conflict, Metadata, Object, Sibling};

/// How a line has a value that is JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Spelling {
    /// Byte for byte. JSON with a line end, or with white space around it, is a text then.
    Exact,
    /// Always as JSON, without those bytes.
    Readable,
    /// Readable, with `base64` beside a `value` that lacks bytes. All released libraries take `base64` if it is there.
    Both,
}

impl Spelling {
    fn push(self, out: &mut Vec<u8>, value: &[u8], content_type: &str) {
        let exact = ValueForm::exact(value, content_type);
        if self == Self::Exact || matches!(exact, ValueForm::Json(_)) {
            return exact.push(out);
        }
        let json @ ValueForm::Json(_) = ValueForm::readable(value, content_type) else { return exact.push(out) };
        json.push(out);
        if self == Self::Both {
            out.push(b',');
            ValueForm::Base64(value).push(out);
        }
    }
}

/// Writes the line that stores the versions of a key again. Empty if there is none. `conflict` and `blind_put` are
/// properties of the key's bucket.
pub fn dump_line(
    key: &Key,
    object: &Object,
    conflict: Conflict,
    blind_put: BlindPut,
    now_us: u64,
    spelling: Spelling,
) -> Vec<u8> {
    let live: Vec<&Sibling> = object.shown(now_us, conflict).collect();
    let mut out = Vec::new();
    if live.is_empty() {
        return out;
    }
    out.extend_from_slice(br#"{"op":"put","#);
    push(&mut out, "bucket", &key.bucket());
    out.push(b',');
    push(&mut out, "key", &key.key());
    out.push(b',');
    match live[..] {
        // Without `siblings`, a write into such a bucket would be a sibling of what is there.
        [one] if blind_put == BlindPut::Overwrite => push_version(&mut out, one, spelling),
        _ => push_siblings(&mut out, &live, spelling),
    }
    out.extend_from_slice(b"}\n");
    out
}

/// The capacity for the text of these versions and of what surrounds them. A buffer that had to grow would exist twice for a
/// moment. Only text with many escapes needs more.
pub fn text_capacity(versions: &[&Sibling]) -> usize {
    const MEMBERS_BYTES: usize = 1 << 10;
    let values_bytes: usize =
        versions.iter().filter_map(|version| version.value.as_ref()).map(|value| value.len()).sum();
    values_bytes / 2 * 3 + MEMBERS_BYTES * (versions.len() + 1)
}

/// Appends the field `siblings`.
pub fn push_siblings(out: &mut Vec<u8>, versions: &[&Sibling], spelling: Spelling) {
    out.reserve(text_capacity(versions));
    out.extend_from_slice(b"\"siblings\":[");
    for (index, version) in versions.iter().enumerate() {
        out.extend_from_slice(if index == 0 { b"{" } else { b",{" });
        push_version(out, version, spelling);
        out.push(b'}');
    }
    out.push(b']');
}

/// Appends the fields of a version. Only those that it has, except for the content type.
pub fn push_version(out: &mut Vec<u8>, version: &Sibling, spelling: Spelling) {
    let Metadata { content_encoding, user, expires_us, .. } = &version.metadata;
    spelling.push(out, version.value.as_deref().unwrap_or_default(), &content_type(&version.metadata));
    out.push(b',');
    let stored_type: &[u8] = &version.metadata.content_type;
    push(
        out,
        "content_type",
        &HeaderText::new(if stored_type.is_empty() { DEFAULT_TYPE.as_bytes() } else { stored_type }),
    );
    if !content_encoding.is_empty() {
        out.push(b',');
        push(out, "content_encoding", &HeaderText::new(content_encoding));
    }
    if !user.is_empty() {
        // Fields with the same name are one list (RFC 9110, section 5.3).
        let mut fields: BTreeMap<_, Vec<u8>> = BTreeMap::new();
        for (name, value) in user {
            let field = fields.entry(String::from_utf8_lossy(name)).or_default();
            field.extend_from_slice(if field.is_empty() { b"" } else { b", " });
            field.extend_from_slice(value);
        }
        let fields: BTreeMap<_, _> = fields.iter().map(|(name, value)| (name, HeaderText::new(value))).collect();
        out.push(b',');
        push(out, "meta", &fields);
    }
    // Without the field, the version would get the TTL of the bucket into which it is loaded.
    out.push(b',');
    push(out, "expires", &(*expires_us != 0).then(|| rfc3339(*expires_us)));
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
        let text =
            dump_line(&Key::new("b", "a\n\u{e9}").unwrap(), object, Conflict::Siblings, blind_put, 5, Spelling::Exact);
        assert!(text.iter().filter(|&&byte| byte == b'\n').count() == 1 && text.ends_with(b"\n"));
        serde_json::from_slice(&text).unwrap()
    }

    #[test]
    fn a_line_has_what_was_stored_and_nothing_else() {
        let (mut object, replaces) = (Object::default(), BlindPut::Overwrite);
        assert!(
            dump_line(&Key::new("b", "k").unwrap(), &object, Conflict::Siblings, replaces, 5, Spelling::Exact)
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
            Spelling::Readable.push(&mut out, value, "application/json");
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

//! Encodes the versions of a key as JSON, for a GET that asks for a list and for the 409 of a key with siblings.
//!
//! The JSON is written by hand, one member at a time, because a stored JSON value must be returned unchanged except for
//! line ends. Parsing it would change numbers that do not fit a double. `push(out, name, value)` appends one member,
//! `"name":value`, and the caller adds the commas and braces.

use std::collections::BTreeMap;

use bytes::Bytes;
use rondo_api::ValueForm;
pub(crate) use rondo_api::{DEFAULT_TYPE, push, rfc3339};
pub(crate) use rondo_lines::content_type;
use rondo_storage::versions::{ETag, Metadata, Sibling};

/// Content type of a list.
pub(crate) const LIST_TYPE: &str = "application/vnd.rondo.siblings+json";

/// Returns `"context":…,"siblings":[…]` without the braces around it, so that an error response can include it.
pub(crate) fn list_members(context: &str, siblings: &[&Sibling]) -> Vec<u8> {
    let mut out = Vec::with_capacity(rondo_lines::text_capacity(siblings));
    push(&mut out, "context", &context);

    out.extend_from_slice(b",\"siblings\":[");
    for (index, sibling) in siblings.iter().enumerate() {
        if index > 0 {
            out.push(b',');
        }
        push_sibling(&mut out, sibling);
    }
    out.push(b']');

    out
}

/// Appends one version as a JSON object.
fn push_sibling(out: &mut Vec<u8>, sibling: &Sibling) {
    out.push(b'{');
    push(out, "etag", &etag(sibling));

    if sibling.metadata.expires_us != 0 {
        out.push(b',');
        push(out, "expires", &rfc3339(sibling.metadata.expires_us));
    }

    push_rest(out, sibling);
    out.push(b'}');
}

/// Returns `{"context":…,"siblings":[…]}`.
pub(crate) fn list(context: &str, siblings: &[&Sibling]) -> Bytes {
    let mut out = list_members(context, siblings);
    out.insert(0, b'{');
    out.push(b'}');
    out.into()
}

/// The ETag of one version.
pub(crate) fn etag(sibling: &Sibling) -> String {
    ETag::of([sibling.name()]).map(|etag| etag.to_string()).unwrap_or_default()
}

/// Appends the members of a version that follow its ETag, each after a comma: the content type, the time, the metadata
/// and, unless the version is a tombstone, the size and the value.
pub(crate) fn push_rest(out: &mut Vec<u8>, sibling: &Sibling) {
    let Metadata { modified_us, content_encoding, .. } = &sibling.metadata;
    let content_type = content_type(&sibling.metadata);

    out.push(b',');
    push(out, "content_type", &content_type);
    out.push(b',');
    push(out, "modified", &rfc3339(*modified_us));

    if !content_encoding.is_empty() {
        out.push(b',');
        push(out, "content_encoding", &String::from_utf8_lossy(content_encoding));
    }

    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    push_metadata(out, sibling.metadata.user.iter().map(|(name, value)| (text(name), text(value))));

    if let Some(value) = &sibling.value {
        out.push(b',');
        push(out, "bytes", &value.len());
        out.push(b',');
        push_value(out, value, &content_type);
    }
}

/// Appends `,"metadata":{…}` with the `Rondo-Meta-…` headers of the write, if it had any.
pub(crate) fn push_metadata(out: &mut Vec<u8>, metadata: impl Iterator<Item = (String, String)>) {
    let metadata: BTreeMap<_, _> = metadata.collect();
    if !metadata.is_empty() {
        out.push(b',');
        push(out, "metadata", &metadata);
    }
}

/// Appends `"value":…` for valid JSON, `"text":…` for other UTF-8, and `"base64":…` for anything else.
pub(crate) fn push_value(out: &mut Vec<u8>, value: &Bytes, content_type: &str) {
    ValueForm::readable(value, content_type).push(out);
}

#[cfg(test)]
mod tests {
    use super::*;
    use rondo_storage::versions::{ActorId, Dot};
    use serde_json::{Value, json};

    fn sibling(counter: u64, value: &'static [u8], content_type: &'static str) -> Sibling {
        let metadata = Metadata {
            content_type: Bytes::from_static(content_type.as_bytes()),
            modified_us: 1_500_000,
            ..Metadata::default()
        };
        Sibling { dot: Dot { actor: ActorId(0xa), counter }, value: Some(Bytes::from_static(value)), metadata }
    }

    fn listed(siblings: &[Sibling]) -> Value {
        serde_json::from_slice(&list("token", &Vec::from_iter(siblings))).unwrap()
    }

    #[test]
    fn the_list_has_the_public_shape() {
        let shown = listed(&[sibling(1, b"{\"a\": 1}", "application/json"), sibling(2, b"hi\n", "text/plain")]);
        let expected = json!({"context":"token","siblings":[
            {"etag":"a-1","content_type":"application/json","modified":"1970-01-01T00:00:01.5Z","bytes":8,"value":{"a":1}},
            {"etag":"a-2","content_type":"text/plain","modified":"1970-01-01T00:00:01.5Z","bytes":3,"text":"hi\n"}]});
        assert_eq!(shown, expected);
    }

    #[test]
    fn json_goes_out_byte_for_byte() {
        let exact = br#"{"big":123456789012345678901234567890,"x":1.10,"x":2}"#;
        let body = list("t", &[&sibling(1, exact, "application/vnd.x+JSON; charset=utf-8")]);
        assert!(body.windows(exact.len()).any(|window| window == exact));
    }

    #[test]
    fn what_is_no_json_is_text_and_what_is_no_text_is_base64() {
        let shown = listed(&[
            sibling(1, b"{broken", "application/json"),
            sibling(2, b"\xff\x00", "application/json"),
            sibling(3, b"\"\xff\"", "application/json"),
            sibling(4, b"7", ""),
        ]);
        let siblings = shown["siblings"].as_array().unwrap();
        assert_eq!(siblings[0]["text"], "{broken");
        assert_eq!(siblings[1]["base64"], "/wA=");
        assert!(siblings[2]["base64"].is_string());
        assert_eq!((&siblings[3]["text"], &siblings[3]["content_type"]), (&json!("7"), &json!(DEFAULT_TYPE)));
    }

    #[test]
    fn an_empty_list_is_json_too() {
        assert_eq!(listed(&[]), json!({"context":"token","siblings":[]}));
    }

    #[test]
    fn a_time_beyond_the_calendar_does_no_harm() {
        assert!(rfc3339(u64::MAX).starts_with("9999-"));
    }
}

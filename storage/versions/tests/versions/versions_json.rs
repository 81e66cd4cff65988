//! The readers of JSON against `serde_json`, whatever the spelling, the order and the retries of members.

use proptest::prelude::*;
use rondo_storage_versions::document::{Action, DEPTH_MAX, DocumentError, Edit, Fields, Path, select, select_each};
use serde_json::Value;

/// Some are the same name. Others have the characters that end a value.
const NAMES: [&str; 7] = [r#""a""#, r#""\u0061""#, r#""b""#, r#""0""#, r#""""#, r#""\"}""#, r#""\\""#];
const PLAIN: [&str; 9] = ["null", "true", "0", "-12", "1.5", r#""""#, r#""],\"{""#, r#""\\""#, r#""\u00e9 é""#];

fn any_json() -> impl Strategy<Value = String> {
    let space = || proptest::sample::select(&["", "", " ", "\r\n\t"][..]);
    let plain = proptest::sample::select(&PLAIN[..]).prop_map(String::from);
    let value = plain.prop_recursive(4, 24, 4, move |inner| {
        let item = (space(), inner, space()).prop_map(|(before, json, after)| format!("{before}{json}{after}"));
        let member = (space(), proptest::sample::select(&NAMES[..]), space(), item.clone())
            .prop_map(|(before, name, after, item)| format!("{before}{name}{after}:{item}"));
        let (items, members) = (proptest::collection::vec(item, 0..4), proptest::collection::vec(member, 0..5));
        prop_oneof![
            (items, space()).prop_map(|(all, end)| format!("[{}{end}]", all.join(","))),
            (members, space()).prop_map(|(all, end)| format!("{{{}{end}}}", all.join(","))),
        ]
    });
    (space(), value, space()).prop_map(|(before, json, after)| format!("{before}{json}{after}"))
}

fn names(pointer: &str) -> Vec<String> {
    Path::names_of(pointer).unwrap()
}

fn stored(json: &str) -> Result<String, DocumentError> {
    let (text, _) = Edit::new(Action::Replace(Fields::of_document(json.as_bytes())?)).applied_to(None)?;
    Ok(String::from_utf8(text.into()).unwrap())
}

proptest! {
    #[test]
    fn pointers_that_are_followed_together_find_what_each_would(json in any_json()) {
        let pointers = ["", "/a", "/a/a", "/a/0", "/0", "/1/b", "/01", "/", "/\"}/\\", "/a", "/b/0/a"];
        let (whole, all): (Value, _) = (serde_json::from_str(&json).unwrap(), pointers.map(names));
        let found = select_each(json.as_bytes(), &all.each_ref().map(Vec::as_slice)).unwrap();
        for (pointer, part) in pointers.into_iter().zip(found) {
            let part = part.unwrap().inspect(|part| assert_eq!(part.trim_ascii(), *part));
            let part = part.map(|part| serde_json::from_slice::<Value>(part).unwrap());
            prop_assert_eq!(part.as_ref(), whole.pointer(pointer), "{}", pointer);
        }
    }

    #[test]
    fn a_document_is_stored_compact_and_sorted(json in any_json()) {
        let mut whole: Value = serde_json::from_str(&json).unwrap();
        whole.sort_all_objects();
        prop_assert_eq!(stored(&json).unwrap(), whole.to_string());
    }
}

/// Entries of indexes that are on a disk depend on this.
#[test]
fn a_name_that_is_no_text_fails_only_the_pointers_through_its_object() {
    let json = br#"{"bad":{"a":1,"\ud800":2},"good":{"a":1e999},"twice":{"\ud800":1},"twice":{"a":3}}"#;
    let all = ["/bad/a", "/good/a", "/twice/a"].map(names);
    let found = select_each(json, &all.each_ref().map(Vec::as_slice)).unwrap();
    assert_eq!(*found, [Err(DocumentError::StoredNotJson), Ok(Some(&b"1e999"[..])), Ok(Some(b"3"))]);
}

#[test]
fn only_a_document_has_a_limit_of_depth() {
    let nested = |depth| format!("{{\"a\":{}{}}}", "[".repeat(depth - 1), "]".repeat(depth - 1));
    assert_eq!(stored(&nested(DEPTH_MAX)), Ok(nested(DEPTH_MAX)));
    assert_eq!(stored(&nested(DEPTH_MAX + 1)), Err(DocumentError::TooDeep));
    let deep = nested(100_000);
    assert_eq!(select(deep.as_bytes(), &names("/a/0")).unwrap().map(<[u8]>::len), Some(2 * 99_998));
}

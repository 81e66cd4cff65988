//! JSON Patches, and what they make of a stored value.

use rondo_storage::versions::document::{Action, Edit, JsonPatch};

const VALUE_BYTES_MAX: u32 = 4_096;

/// A patch in the first line, and the stored value in the rest. Without a second line, the key has no value.
pub fn json_patch(bytes: &[u8]) {
    let mut lines = bytes.splitn(2, |byte| *byte == b'\n');
    let (patch, stored) = (lines.next().unwrap_or_default(), lines.next());
    let edit = |patch| Edit { bytes_max: VALUE_BYTES_MAX, ..Edit::new(Action::JsonPatch(patch)) };
    let Ok((result, _)) = JsonPatch::parse(patch).and_then(|patch| edit(patch).applied_to(stored)) else { return };
    assert!(result.len() <= bytes.len().max(VALUE_BYTES_MAX as usize), "the value has grown beyond its limit");
    let test = [&br#"[{"op":"test","path":"","value":"#[..], &result, b"}]"].concat();
    let tested = JsonPatch::parse(&test).and_then(|test| edit(test).applied_to(Some(&result[..])));
    assert_eq!(tested, Ok((result, None)), "a result equals itself, and a test leaves it as it is");
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let patches = [
        r#"[{"op":"test","path":"/a/0","value":1.5},{"op":"replace","path":"/b~1","value":"\u00e9"}]"#,
        r#"[{"op":"copy","from":"","path":"/a/-"},{"op":"move","from":"/b~1","path":"/a/1/c"}]"#,
        r#"[{"op":"remove","path":"/a/0"},{"op":"add","path":"/a/0","value":[1e400]}]"#,
    ];
    patches.map(|patch| [patch, r#"{"a":[1.50,{}],"b/":null}"#].join("\n").into_bytes()).into()
}

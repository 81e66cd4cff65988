//! JSON Patch (RFC 6902) on the text of a register.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use rondo_storage_versions::document::{Action, DocumentError, Edit, JsonPatch, Mismatch};

/// `steps` are operations between semicolons: the `op`, the `path`, and the `value` or `from`. `.` is the empty pointer.
fn apply(stored: Option<&str>, steps: &str) -> Result<String, DocumentError> {
    let operations = steps.split_terminator("; ").map(|step| {
        let mut words = step.splitn(3, ' ').map(|word| if word == "." { "" } else { word });
        let (op, path, last) = (words.next().unwrap(), words.next().unwrap(), words.next().unwrap_or("0"));
        let last =
            if matches!(op, "move" | "copy") { format!(r#""from":"{last}""#) } else { format!(r#""value":{last}"#) };
        format!(r#"{{"op":"{op}","path":"{path}",{last},"unknown":1}}"#)
    });
    let patch = JsonPatch::parse(format!("[{}]", Vec::from_iter(operations).join(",")).as_bytes())?;
    let edit = Edit { bytes_max: 1 << 20, ..Edit::new(Action::JsonPatch(patch)) };
    Ok(String::from_utf8(edit.applied_to(stored.map(str::as_bytes))?.0.into()).unwrap())
}

#[test]
fn each_operation_does_what_the_rfc_says() {
    for [before, steps, after] in [
        [r#"{"b":1}"#, "add /a null; add /b [2]; add / 3", r#"{"":3,"a":null,"b":[2]}"#],
        ["[1]", "add /0 0; add /2 2; add /- [3]", "[0,1,2,[3]]"],
        ["{}", "add /- 1; add /01 2; add /~01~1 3", r#"{"-":1,"01":2,"~1/":3}"#],
        [r#"{"a":[1,2,3],"b":1}"#, "remove /a/1; remove /b", r#"{"a":[1,3]}"#],
        ["[1,2]", "replace /0 3; replace /1 4", "[3,4]"],
        ["1", "replace . {}; add /a 1", r#"{"a":1}"#],
        ["[0,1,2,3]", "move /3 /1; move /0 /0; move . .", "[0,2,3,1]"],
        [r#"{"a":{"b":1},"ab":{}}"#, "move /ab/c /a; move . /ab", r#"{"c":{"b":1}}"#],
        [r#"{"a":[1]}"#, "copy /b /a; add /b/- 2; copy /a/0 /a", r#"{"a":[[1],1],"b":[1,2]}"#],
        [r#"{"b":"é", "a":[10.0]}"#, r#"test /a/0 1e1; test . {"b":"\u00e9","a":[ 10 ]}"#, r#"{"a":[10.0],"b":"é"}"#],
        ["[1.10,1e400]", "copy /- /0; add /- 123456789012345678901", "[1.10,1e400,1.10,123456789012345678901]"],
    ] {
        assert_eq!(apply(Some(before), steps).as_deref(), Ok(after), "{steps}");
    }
    assert_eq!(apply(None, "add . []; add /- 1").as_deref(), Ok("[1]"));
}

#[test]
fn a_failure_names_its_operation_and_its_cause() {
    let stored = Some(r#"{"a":[1],"n":123456789012345678901}"#);
    for (why, steps) in [
        (Mismatch::Test, r#"test /a/0 "1"; test /a/0 true; test /n 123456789012345678902; test /a [1,1]"#),
        (Mismatch::Path, "test /b null; add /b/c 1; add /a/2 1; add /a/00 1; add /a/+0 1; add /n/0 1; add /a/x 1"),
        (Mismatch::Path, "remove /a/-; remove /a/1; replace /b 1; replace /a/- 1; move /a/1 /a/0"),
        (Mismatch::From, "move /c /b; copy /c /a/-; move /b /b"),
    ] {
        for step in steps.split("; ") {
            assert_eq!(apply(stored, &format!("add /z 1; {step}")), Err(DocumentError::PatchFailed(1, why)), "{step}");
        }
    }
    for steps in ["", "add /a 1", "test . null", "replace . 1"] {
        assert_eq!(apply(None, steps), Err(DocumentError::PatchFailed(0, Mismatch::NoValue)), "{steps}");
    }
    assert_eq!(apply(Some("tea"), "add /a 1"), Err(DocumentError::StoredNotJson));
}

#[test]
fn a_patch_that_fits_no_value_is_invalid() {
    for (patch, cause) in [
        ("{}", "an array"),
        ("[[]]", "an object"),
        (r#"[{"op":"ADD","path":"","value":1}]"#, "`op`"),
        (r#"[{"op":"add","path":"/a"}]"#, "`value`"),
        (r#"[{"op":"remove","path":"a"}]"#, "`path`"),
        (r#"[{"op":"copy","path":"/a","from":"/~"}]"#, "`from`"),
        (r#"[{"op":"test","op":"remove","path":"/a"}]"#, "twice"),
        (r#"[{"op":"remove","path":""}]"#, "delete the key"),
        (r#"[{"op":"move","path":"/a/b","from":"/a"}]"#, "into itself"),
    ] {
        let error = JsonPatch::parse(patch.as_bytes()).unwrap_err();
        assert!(matches!(&error, DocumentError::BadPatch(why) if why.contains(cause)), "{patch}: {error}");
    }
}

#[test]
fn no_patch_outgrows_the_limits() {
    let (long, wide) = (format!(r#"["{}"]"#, "x".repeat(600_000)), format!("[{}0]", "0,".repeat(100_000)));
    let nest = format!("add /b {}{}; move /b{} /a; move /a /b; ", "[".repeat(30), "]".repeat(30), "/0".repeat(30));
    for (stored, steps, error) in [
        ("[]", "copy /- .; ".repeat(1_000), DocumentError::PatchTooLarge),
        ("[]", "add /- 1; ".repeat(1_001), DocumentError::PatchTooLarge),
        (&long, "copy /1 /0; remove /1; ".repeat(500), DocumentError::PatchTooLarge),
        (&long, "copy /1 /0".into(), DocumentError::TooLarge),
        (&wide, "add /0 1".into(), DocumentError::PatchTooLarge),
        (r#"{"a":1}"#, nest.repeat(250), DocumentError::TooDeep),
        ("{}", (0..14).map(|name| format!("copy /{name} .; ")).collect(), DocumentError::TooManyFields),
    ] {
        assert_eq!(apply(Some(stored), &steps), Err(error), "{steps:.50}");
    }
}

/// Applies one extension with these members to `{"n":STORED}`, and returns the JSON at `/n`.
fn compute(stored: &str, op: &str, members: &str) -> Result<String, DocumentError> {
    let patch = JsonPatch::parse(format!(r#"[{{"op":"rondo-{op}","path":"/n",{members}}}]"#).as_bytes())?;
    assert!(patch.has_extensions());
    let (json, _) = Edit::new(Action::JsonPatch(patch)).applied_to(Some(format!(r#"{{"n":{stored}}}"#).as_bytes()))?;
    Ok(String::from_utf8(json[5..json.len() - 1].into()).unwrap())
}

#[test]
fn sums_and_maxima_are_exact() {
    let most = "9".repeat(38);
    for [stored, op, value, result] in [
        ["0.1", "add", "0.2", "0.3"],
        ["19.90", "add", "-20", "-0.10"],
        ["-0.5", "add", "0.5", "0.0"],
        ["1e2", "add", "25E-3", "100.025"],
        ["9007199254740992", "add", "1", "9007199254740993"],
        ["9223372036854775807", "add", "1", "9223372036854775808"],
        [&most, "add", "-0", &most],
        ["9007199254740992", "max", "9007199254740993", "9007199254740993"],
        ["10", "max", "9.99", "10"],
        ["1.50", "max", "1.5", "1.50"],
        ["-1.2", "max", "-1.10", "-1.10"],
        ["-0.5", "max", "1e-38", "1e-38"],
        [&most, "max", "1e-38", &most],
    ] {
        assert_eq!(compute(stored, op, &format!(r#""value":{value}"#)).as_deref(), Ok(result), "{stored} {op} {value}");
    }
    assert_eq!(compute("1", "add", r#""value":-1,"min":0.0,"max":0"#).as_deref(), Ok("0"));
    for (stored, members, why) in [
        ("0.1", r#""value":-0.11,"min":0"#, Mismatch::BelowMin),
        ("9007199254740992", r#""value":1,"max":9007199254740992,"min":null"#, Mismatch::AboveMax),
        (&most, r#""value":1"#, Mismatch::TooManyDigits),
        (&most, r#""value":0.1"#, Mismatch::TooManyDigits),
        ("1e400", r#""value":1"#, Mismatch::TooManyDigits),
        ("1e-99999999999", r#""value":1"#, Mismatch::TooManyDigits),
        (r#""1""#, r#""value":1"#, Mismatch::NotANumber),
        ("null", r#""value":1"#, Mismatch::NotANumber),
    ] {
        assert_eq!(compute(stored, "add", members), Err(DocumentError::PatchFailed(0, why)), "{stored} {members}");
    }
}

#[test]
fn an_extension_creates_a_missing_number_but_no_item() {
    let apply = |stored: Option<&str>, op: &str, path: &str| {
        let patch = JsonPatch::parse(format!(r#"[{{"op":"rondo-{op}","path":"{path}","value":-2}}]"#).as_bytes())?;
        let (json, _) = Edit::new(Action::JsonPatch(patch)).applied_to(stored.map(str::as_bytes))?;
        Ok::<_, DocumentError>(String::from_utf8(json.into()).unwrap())
    };
    for op in ["add", "max"] {
        assert_eq!(apply(None, op, "").as_deref(), Ok("-2"));
        assert_eq!(apply(None, op, "/a/b").as_deref(), Ok(r#"{"a":{"b":-2}}"#));
        assert_eq!(apply(Some("[{}]"), op, "/0/a/b").as_deref(), Ok(r#"[{"a":{"b":-2}}]"#));
        for path in ["/1", "/-", "/1/a", "/0/a"] {
            assert_eq!(apply(Some("[1]"), op, path), Err(DocumentError::PatchFailed(0, Mismatch::Path)), "{path}");
        }
    }
    assert_eq!(apply(Some("[1,5,3]"), "add", "/1").as_deref(), Ok("[1,3,3]"));
}

#[test]
fn an_extension_ignores_no_member() {
    for (op, members, cause) in [
        ("add", r#""value":1,"minimum":0"#, "only have"),
        ("add", r#""value":1,"min":0,"min":-9"#, "each once"),
        ("max", r#""value":1,"max":9"#, "only have"),
        ("add", r#""value":"1""#, "`value`"),
        ("max", r#""value":1e38"#, "38 digits"),
        ("add", r#""value":1,"min":"0""#, "`min`"),
        ("add", r#""value":1,"min":1,"max":0"#, "above its `max`"),
    ] {
        let error = compute("1", op, members).unwrap_err();
        assert!(matches!(&error, DocumentError::BadPatch(why) if why.contains(cause)), "{members}: {error}");
    }
}

//! The keys of all settings. They are taken from the default settings, so there is no second list to maintain.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use crate::settings::Settings;

/// Returns the path and value of every setting, with `null` for a setting without a value.
pub(crate) fn defaults(settings: &Settings) -> BTreeMap<String, Value> {
    leaves(&serde_json::to_value(settings).expect("settings are maps of plain values"))
}

/// Returns the paths and values in a tree. An array is one value.
pub(crate) fn leaves(tree: &Value) -> BTreeMap<String, Value> {
    let mut found = BTreeMap::new();
    if let Value::Object(table) = tree {
        collect("", table, &mut found);
    }
    found
}

fn collect(prefix: &str, table: &Map<String, Value>, found: &mut BTreeMap<String, Value>) {
    for (key, value) in table {
        let path = if prefix.is_empty() { key.clone() } else { format!("{prefix}.{key}") };
        match value {
            Value::Object(inner) if !inner.is_empty() => collect(&path, inner, found),
            value => drop(found.insert(path, value.clone())),
        }
    }
}

/// Converts paths and values to settings, or returns serde's error.
pub(crate) fn settings(leaves: &BTreeMap<String, Value>) -> Result<Settings, serde_json::Error> {
    let mut tree = Map::new();
    for (path, value) in leaves {
        let (section, key) = path.rsplit_once('.').unwrap_or(("", path));
        let mut table = &mut tree;
        for name in section.split('.').filter(|name| !name.is_empty()) {
            let inner = table.entry(name).or_insert_with(|| Value::Object(Map::new()));
            table = inner.as_object_mut().expect("a path of the schema is either a section or a setting");
        }
        table.insert(key.into(), value.clone());
    }
    serde_json::from_value(Value::Object(tree))
}

/// Returns true if the path is that of a section.
pub(crate) fn is_section(schema: &BTreeMap<String, Value>, path: &str) -> bool {
    schema.keys().any(|key| key.strip_prefix(path).is_some_and(|rest| rest.starts_with('.')))
}

/// Returns the key that was probably meant: one with a similar spelling in any case, or one with the same last part in
/// another section.
pub(crate) fn nearest(schema: &BTreeMap<String, Value>, path: &str) -> Option<String> {
    let path = path.to_lowercase();
    let distance = |key: &&String| strsim::damerau_levenshtein(key, &path);
    let near = schema.keys().min_by_key(distance).filter(|key| distance(key) <= 2.max(path.len() / 4));
    let word = path.rsplit('.').next().unwrap_or(&path);
    let elsewhere = || schema.keys().find(|key| key.rsplit('.').next() == Some(word));
    near.or_else(elsewhere).cloned()
}

/// Translates what serde expected into what an operator may write.
pub(crate) fn allowed(message: &str) -> String {
    let expected = message.rsplit_once("expected ").map_or(message, |(_, expected)| expected);
    let whole = |max: u64| format!("expected an integer from 0 to {max}");
    match expected {
        "u8" => whole(u8::MAX.into()),
        "u16" => whole(u16::MAX.into()),
        "u32" => whole(u32::MAX.into()),
        "u64" | "usize" => whole(i64::MAX as u64),
        "a boolean" => "expected true or false".into(),
        "a string" | "path string" => "expected a string".into(),
        "a sequence" => "expected a list of strings".into(),
        text if text.contains("socket address") => "expected an IP address with a port, such as 127.0.0.1:7700".into(),
        text if message.contains("expected") => format!("expected {text}"),
        text => text.into(),
    }
}

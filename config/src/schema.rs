//! Converts between [`Settings`] and a flat map from paths, such as `storage.cache_bytes`, to JSON values.
//!
//! `layers.rs` works on the flat form, in which it can set one value at a time. The flat form of the default settings
//! is the *schema*: its keys are all the settings that exist, so there is no second list to maintain. This file also
//! helps to word the errors about unknown keys and values of the wrong type.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use crate::settings::Settings;

/// The value of each setting, by its path. A setting without a value is `null`, and an array is one value.
pub(crate) type FlatSettings = BTreeMap<String, Value>;

pub(crate) fn flatten(settings: &Settings) -> FlatSettings {
    let tree = serde_json::to_value(settings).expect("settings are maps of plain values");

    let mut flat = FlatSettings::new();
    if let Value::Object(table) = &tree {
        flatten_section("", table, &mut flat);
    }
    flat
}

/// Adds the values of one section and its subsections. `prefix` is the section's path, which is empty at the top level.
fn flatten_section(prefix: &str, table: &Map<String, Value>, flat: &mut FlatSettings) {
    for (key, value) in table {
        let path = if prefix.is_empty() { key.clone() } else { format!("{prefix}.{key}") };
        if let Value::Object(section) = value
            && !section.is_empty()
        {
            flatten_section(&path, section, flat);
        } else {
            flat.insert(path, value.clone());
        }
    }
}

/// The inverse of [`flatten`]. Returns serde's error if a setting does not accept its value.
pub(crate) fn unflatten(flat: &FlatSettings) -> Result<Settings, serde_json::Error> {
    let mut tree = Map::new();
    for (path, value) in flat {
        let (section, key) = path.rsplit_once('.').unwrap_or(("", path));

        // Descend to the section's table, creating the tables on the way.
        let mut table = &mut tree;
        for name in section.split('.').filter(|name| !name.is_empty()) {
            let inner = table.entry(name).or_insert_with(|| Value::Object(Map::new()));
            table = inner.as_object_mut().expect("a path of the schema is either a section or a setting");
        }
        table.insert(key.into(), value.clone());
    }

    serde_json::from_value(Value::Object(tree))
}

/// Whether the path names a section, such as `storage`.
pub(crate) fn is_section(schema: &FlatSettings, path: &str) -> bool {
    schema.keys().any(|key| key.strip_prefix(path).is_some_and(|rest| rest.starts_with('.')))
}

/// Returns the key that was probably meant by an unknown path.
pub(crate) fn suggest_key(schema: &FlatSettings, path: &str) -> Option<String> {
    let path = path.to_lowercase();

    // The path may have typing errors: two, or up to a quarter of its length if that is more.
    let distance_to = |key: &str| strsim::damerau_levenshtein(key, &path);
    let distance_max = 2.max(path.len() / 4);
    if let Some(closest) = schema.keys().min_by_key(|key| distance_to(key))
        && distance_to(closest) <= distance_max
    {
        return Some(closest.clone());
    }

    // Or it may have the right name in the wrong section.
    schema.keys().find(|key| without_section(key) == without_section(&path)).cloned()
}

fn without_section(path: &str) -> &str {
    path.rsplit_once('.').map_or(path, |(_, name)| name)
}

/// Rewrites serde's error message to say what an operator may write. For example, "invalid value: integer `70000`,
/// expected u16" becomes "expected an integer from 0 to 65535". A message without "expected" stays as it is.
pub(crate) fn describe_allowed(message: &str) -> String {
    let expected = message.rsplit_once("expected ").map_or(message, |(_, expected)| expected);
    let integer_up_to = |max: u64| format!("expected an integer from 0 to {max}");

    match expected {
        "u8" => integer_up_to(u8::MAX.into()),
        "u16" => integer_up_to(u16::MAX.into()),
        "u32" => integer_up_to(u32::MAX.into()),
        // The configuration file is TOML, whose integers are signed 64-bit numbers.
        "u64" | "usize" => integer_up_to(i64::MAX as u64),
        "a boolean" => "expected true or false".into(),
        "a string" | "path string" => "expected a string".into(),
        "a sequence" => "expected a list of strings".into(),
        text if text.contains("socket address") => "expected an IP address with a port, such as 127.0.0.1:7700".into(),
        text if message.contains("expected") => format!("expected {text}"),
        text => text.into(),
    }
}

//! Interprets a text, such as the value of a variable or a flag, as the value of a setting.
//!
//! A text has no type: `1` could be a name, a number or `true`. So this file lists every value that the text could
//! mean, and `layers.rs` takes the first one that the setting accepts. Numbers may have units, as in `1h30m` or
//! `64MiB`. The setting's name says which unit to convert them to.

use std::path::Path;
use std::time::Duration;

use rondo_text::{boolean, duration_in, size, trim, whole, word};
use serde_json::Value;

/// The suffixes of settings that are durations, each with its unit in milliseconds.
const DURATION_SUFFIXES: [(&str, u64); 3] = [("_ms", 1), ("_s", 1_000), ("_days", 86_400_000)];
/// The suffixes of settings that are paths.
const PATH_SUFFIXES: [&str; 3] = ["_dir", "_file", "_target"];

/// What a numeric setting measures.
enum Quantity {
    Duration { unit_ms: u64 },
    Bytes,
    Count,
}

impl Quantity {
    fn of_setting(key: &str) -> Self {
        for (suffix, unit_ms) in DURATION_SUFFIXES {
            if key.ends_with(suffix) {
                return Self::Duration { unit_ms };
            }
        }
        if key.contains("_bytes") { Self::Bytes } else { Self::Count }
    }
}

/// Returns the values that a text could mean for the setting `key`, in the order in which to try them: a string, a
/// keyword such as `json`, a boolean and a number.
pub(crate) fn candidate_values(key: &str, text: &str) -> Vec<Value> {
    // `word` normalises the spelling of a keyword, so that `JSON` matches `json`.
    let mut candidates = vec![as_string(key, text).into(), word(text).into()];
    if let Some(flag) = boolean(text) {
        candidates.push(Value::from(flag));
    }
    if let Some(number) = as_number(key, text) {
        candidates.push(Value::from(number));
    }
    candidates
}

fn as_string(key: &str, text: &str) -> String {
    if key == "log.level" {
        let directives: Vec<_> = text.split(',').map(trim).collect();
        return directives.join(",").to_ascii_lowercase();
    }

    let is_path = PATH_SUFFIXES.iter().any(|suffix| key.ends_with(suffix));
    if is_path { typed_path(text).into() } else { trim(text).into() }
}

/// Removes a trailing line ending from a path. A variable has one if it comes from a file that was saved on Windows.
///
/// If the path exists with the line ending, it is returned unchanged, because a node may have its data there.
pub fn typed_path(text: &str) -> &str {
    let is_absent = Path::new(text).try_exists().is_ok_and(|exists| !exists);
    if is_absent { text.trim_end_matches(['\r', '\n']) } else { text }
}

/// Parses a number, and converts it to the setting's unit.
fn as_number(key: &str, text: &str) -> Option<u64> {
    let unsigned = text.strip_prefix('+').unwrap_or(text);
    let text = unsigned.replace('_', "");

    match Quantity::of_setting(key) {
        Quantity::Duration { unit_ms } => {
            let duration = duration_in(&text, Duration::from_millis(unit_ms))?;
            let ms = u64::try_from(duration.as_millis()).ok()?;

            // A duration is not rounded to the setting's unit, so `1500ms` is not valid for a setting in seconds.
            ms.is_multiple_of(unit_ms).then_some(ms / unit_ms)
        }
        Quantity::Bytes => size(&text),
        Quantity::Count => whole(&text),
    }
}

/// Returns the end of an error message about this setting, which says whether it accepts units.
pub(crate) fn units_hint(key: &str) -> &'static str {
    match Quantity::of_setting(key) {
        Quantity::Duration { .. } => "; units are accepted, as in 1h30m",
        Quantity::Bytes => "; units are accepted, as in 64MiB or 1GB",
        Quantity::Count => "",
    }
}

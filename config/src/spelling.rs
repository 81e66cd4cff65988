//! What a text can mean as the value of a setting. The end of a setting's name tells its unit.

use std::path::Path;
use std::time::Duration;

use rondo_text::{boolean, duration_in, size, trim, whole, word};
use serde_json::Value;

/// Units of time in the names of settings, in milliseconds.
const UNITS: [(&str, u64); 3] = [("_ms", 1), ("_s", 1_000), ("_days", 86_400_000)];

/// Returns the meanings of a text. The setting takes the first one that has its type.
pub(crate) fn meanings(key: &str, text: &str) -> Vec<Value> {
    let as_text = match key {
        "log.level" => text.split(',').map(trim).collect::<Vec<_>>().join(",").to_ascii_lowercase(),
        _ if ["_dir", "_file", "_target"].iter().any(|end| key.ends_with(end)) => typed_path(text).into(),
        _ => trim(text).into(),
    };
    let mut meanings = vec![as_text.into(), word(text).into()];
    meanings.extend(boolean(text).map(Value::from));
    meanings.extend(number(key, text).map(Value::from));
    meanings
}

/// Removes the line end that a variable has if its file was saved on Windows. A path that exists with it keeps it: a node
/// may have its data there.
pub fn typed_path(text: &str) -> &str {
    let is_absent = Path::new(text).try_exists().is_ok_and(|exists| !exists);
    if is_absent { text.trim_end_matches(['\r', '\n']) } else { text }
}

fn number(key: &str, text: &str) -> Option<u64> {
    let text = &text.strip_prefix('+').unwrap_or(text).replace('_', "");
    match UNITS.iter().find(|(end, _)| key.ends_with(end)) {
        Some(&(_, unit)) => {
            let ms = u64::try_from(duration_in(text, Duration::from_millis(unit))?.as_millis()).ok()?;
            ms.is_multiple_of(unit).then_some(ms / unit)
        }
        None if key.contains("_bytes") => size(text),
        None => whole(text),
    }
}

/// What a message adds to the numbers that a setting allows.
pub(crate) fn units(key: &str) -> &'static str {
    match UNITS.iter().any(|(end, _)| key.ends_with(end)) {
        true => "; units are accepted, as in 1h30m",
        false if key.contains("_bytes") => "; units are accepted, as in 64MiB or 1GB",
        false => "",
    }
}

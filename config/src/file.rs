//! Reads the TOML configuration file into a flat list of keys and values.
//!
//! Each entry has its line number, so that an error can say where a value was set. This file knows nothing about the
//! settings: `layers.rs` checks the entries.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value;
use toml::de::{DeTable, DeValue};

use crate::error::ConfigError;

/// Largest configuration file in bytes.
const BYTES_MAX: u64 = 1 << 20;

/// One `key = value` of the file.
#[derive(Debug)]
pub(crate) struct FileEntry {
    /// Section and key, joined with dots.
    pub(crate) path: String,
    /// The value as JSON, or `None` for a section without keys.
    pub(crate) value: Option<Value>,
    /// Line number, counted from 1.
    pub(crate) line: usize,
}

/// Reads all entries of the file, in the order of their lines.
pub(crate) fn read(path: &Path) -> Result<Vec<FileEntry>, ConfigError> {
    let text = rondo_text::read_file(path, BYTES_MAX)
        .map_err(|error| ConfigError::Unreadable { path: path.into(), reason: error.to_string() })?;
    parse(&text).map_err(|reason| ConfigError::Syntax { path: path.into(), reason })
}

/// Returns the entries of a TOML text, or the parser's error message.
fn parse(text: &str) -> Result<Vec<FileEntry>, String> {
    // The text is parsed twice: once for the values as JSON, and once for the positions (spans) of the keys.
    let values: BTreeMap<String, Value> = toml::from_str(text).map_err(|e| e.to_string().trim_end().to_string())?;
    let values = Value::Object(values.into_iter().collect());
    let spans = DeTable::parse(text).map_err(|e| e.to_string())?;

    let mut entries = Vec::new();
    collect_entries("", spans.get_ref(), &values, text, &mut entries);
    entries.sort_by_key(|entry| entry.line);
    Ok(entries)
}

/// Adds the entries of one section and its subsections. `spans` and `values` are the two parsed forms of the section,
/// and `prefix` is its path, which is empty at the top level.
fn collect_entries(prefix: &str, spans: &DeTable<'_>, values: &Value, text: &str, entries: &mut Vec<FileEntry>) {
    for (key, spanned) in spans {
        let name = key.get_ref();
        let path = if prefix.is_empty() { name.to_string() } else { format!("{prefix}.{name}") };
        let value = &values[name.as_ref()];

        let entry_value = match spanned.get_ref() {
            // An empty section gets an entry too, so that a misspelt section name is reported.
            DeValue::Table(table) if table.is_empty() => None,
            DeValue::Table(table) => {
                collect_entries(&path, table, value, text, entries);
                continue;
            }
            _ => Some(value.clone()),
        };

        let line = 1 + text[..key.span().start].matches('\n').count();
        entries.push(FileEntry { path, value: entry_value, line });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn every_key_has_its_path_value_and_line() {
        let entries = parse("name = 'n1'\n\n[storage]\n# more\ncache_bytes = 5\n[log]\n").unwrap();
        let flat: Vec<_> = entries.into_iter().map(|e| (e.path, e.value, e.line)).collect();
        let expected = [
            ("name".to_string(), Some(json!("n1")), 1),
            ("storage.cache_bytes".to_string(), Some(json!(5)), 5),
            ("log".to_string(), None, 6),
        ];
        assert_eq!(flat, expected);
    }

    #[test]
    fn what_is_not_toml_is_refused_with_its_place() {
        let reason = parse("name = n1\n").unwrap_err();
        assert!(reason.contains("line 1"), "{reason}");
    }
}

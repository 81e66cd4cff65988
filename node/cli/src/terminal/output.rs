//! Writes results to stdout and messages to stderr, and formats tables and JSON.
//!
//! Keys and values come from the cluster's users. Their control characters are escaped, so that a terminal shows them
//! instead of executing them.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, IsTerminal, Write};

use clap::ValueEnum;
use comfy_table::{ContentArrangement, Table, presets};
use rondo_text::{printable, printable_lines};
use serde::{Serialize, Serializer};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::terminal::failure::Failure;

/// JSON that is nested more deeply is not reformatted, because each level of nesting parses its text again.
const REFORMAT_DEPTH_MAX: u8 = 32;

/// Format of a result on stdout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// Human-readable text.
    #[default]
    Table,

    /// Machine-readable JSON.
    Json,
}

/// Writes data to stdout. A file or a pipe gets it byte for byte, and a terminal gets it escaped.
pub(crate) fn print_bytes(bytes: &[u8]) -> Result<(), Failure> {
    if io::stdout().is_terminal() {
        let text = String::from_utf8_lossy(bytes);
        return print_raw(printable_lines(&text).as_bytes());
    }

    print_raw(bytes)
}

/// Writes to stdout without escaping. A closed pipe ends the command without an error, as in `rondo members | head -1`.
pub(crate) fn print_raw(bytes: &[u8]) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes).map_err(stdout_failure)?;
    stdout.flush().map_err(stdout_failure)
}

fn stdout_failure(e: io::Error) -> Failure {
    match e.kind() {
        ErrorKind::BrokenPipe => Failure::ClosedPipe,
        _ => Failure::Failed(format!("the result cannot be written to stdout: {e}")),
    }
}

/// Writes a text to stdout, with exactly one line break at its end.
pub(crate) fn print(text: &str) -> Result<(), Failure> {
    let escaped = printable_lines(text.trim_end_matches('\n'));
    print_raw(format!("{}\n", escaped).as_bytes())
}

/// Writes one JSON value with indentation.
pub(crate) fn print_json(value: &Value) -> Result<(), Failure> {
    print(&format!("{value:#}"))
}

/// Like [`print_json`], for JSON that contains users' values. Parsing it into a [`Value`] would round their numbers.
pub(crate) fn print_exact(json: &RawValue) -> Result<(), Failure> {
    let exact = ExactJson { json, depth: 0 };
    print(&serde_json::to_string_pretty(&exact).expect("the parts of JSON are JSON"))
}

/// Returns a user's JSON without white space.
pub(crate) fn compact(json: &RawValue) -> String {
    let exact = ExactJson { json, depth: 0 };
    serde_json::to_string(&exact).expect("the parts of JSON are JSON")
}

/// JSON that serializes with sorted members and the serializer's layout, but keeps its numbers and strings as written.
struct ExactJson<'a> {
    json: &'a RawValue,

    /// The number of objects and arrays around this value.
    depth: u8,
}

impl Serialize for ExactJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let text = self.json.get();

        if self.depth < REFORMAT_DEPTH_MAX && text.starts_with(['{', '[']) {
            let nested = |json| ExactJson { json, depth: self.depth + 1 };

            if let Ok(members) = serde_json::from_str::<BTreeMap<String, &RawValue>>(text) {
                return serializer.collect_map(members.into_iter().map(|(name, member)| (name, nested(member))));
            }
            if let Ok(items) = serde_json::from_str::<Vec<&RawValue>>(text) {
                return serializer.collect_seq(items.into_iter().map(nested));
            }
        }

        self.json.serialize(serializer)
    }
}

/// Writes a line to stderr. An error is ignored, because there is no other place to report it.
pub(crate) fn say(line: &str) {
    let _ = writeln!(io::stderr(), "{}", printable_lines(line));
}

/// Quotes a word for the shell if necessary.
pub(crate) fn shell_word(text: &str) -> String {
    let is_plain = !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "-._/:%,".contains(c));
    if is_plain { text.into() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

/// Formats a table with an upper-case header. It has no borders, so that `awk` can read it as well.
pub(crate) fn table(header: &[&str], rows: &[Vec<String>]) -> String {
    let header = header.iter().map(|name| name.to_uppercase()).collect();

    let escape_row = |row: &Vec<String>| row.iter().map(|cell| printable(cell).into_owned()).collect();
    let rows: Vec<_> = rows.iter().map(escape_row).collect();

    table_as_named(header, &rows)
}

/// Like [`table`], but keeps the case of the header, and allows several lines in a cell. The caller must therefore
/// escape the line breaks in keys and values.
pub(crate) fn table_as_named(header: Vec<String>, rows: &[Vec<String>]) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_content_arrangement(ContentArrangement::Disabled);

    table.set_header(header);
    for row in rows {
        table.add_row(row.iter().map(|cell| printable_lines(cell)));
    }

    // No space to the left of a cell, and two to its right.
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }

    table.trim_fmt()
}

/// Formats a size, such as `1.50 MiB`.
pub(crate) fn bytes(count: u64) -> String {
    indicatif::BinaryBytes(count).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_are_as_wide_as_their_widest_cell() {
        let rows = [vec!["n1".to_string(), "up".to_string()], vec!["a-long-name".to_string(), "down".to_string()]];
        let expected = "NAME         STATE\nn1           up\na-long-name  down";
        assert_eq!(table(&["name", "state"], &rows), expected);
        assert_eq!(table(&["name"], &[]), "NAME");
    }

    #[test]
    fn sizes_are_short() {
        assert_eq!((bytes(5), bytes(3 << 19)), ("5 B".into(), "1.50 MiB".into()));
    }
}

//! Writes results to stdout and messages to stderr. Control characters in them reach a terminal as text.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, IsTerminal, Write};

use clap::ValueEnum;
use comfy_table::{ContentArrangement, Table, presets};
use rondo_text::{printable, printable_lines};
use serde::{Serialize, Serializer};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::terminal::failure::Failure;

/// JSON below this depth is shown as it was written. Each level reads its text again.
const LEVELS_MAX: u8 = 32;

/// Format of a result on stdout.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Output {
    /// Human-readable text.
    #[default]
    Table,
    /// Machine-readable JSON.
    Json,
}

/// Writes data. A file or a pipe gets it byte for byte.
pub(crate) fn print_bytes(bytes: &[u8]) -> Result<(), Failure> {
    if io::stdout().is_terminal() {
        return print_raw(printable_lines(&String::from_utf8_lossy(bytes)).as_bytes());
    }
    print_raw(bytes)
}

/// Writes to stdout without escaping. A closed pipe ends the command without an error, as in `rondo members | head -1`.
pub(crate) fn print_raw(bytes: &[u8]) -> Result<(), Failure> {
    let mut stdout = io::stdout().lock();
    match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
        Err(e) if e.kind() == ErrorKind::BrokenPipe => Err(Failure::ClosedPipe),
        Err(e) => Err(Failure::Failed(format!("the result cannot be written to stdout: {e}"))),
        Ok(()) => Ok(()),
    }
}

/// Writes a text that ends with one line break.
pub(crate) fn print(text: &str) -> Result<(), Failure> {
    print_raw(format!("{}\n", printable_lines(text.trim_end_matches('\n'))).as_bytes())
}

/// Writes one JSON value with indentation.
pub(crate) fn print_json(value: &Value) -> Result<(), Failure> {
    print(&format!("{value:#}"))
}

/// The same for JSON with values of users. A [`Value`] would round their numbers.
pub(crate) fn print_exact(json: &RawValue) -> Result<(), Failure> {
    print(&serde_json::to_string_pretty(&Exact(json, 0)).expect("the parts of JSON are JSON"))
}

/// JSON at a depth. It gets sorted members and the layout of its serializer, and keeps its numbers and strings as written.
struct Exact<'a>(&'a RawValue, u8);

impl Serialize for Exact<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let text = Some(self.0.get()).filter(|text| self.1 < LEVELS_MAX && text.starts_with(['{', '[']));
        if let Some(Ok(members)) = text.map(serde_json::from_str::<BTreeMap<String, &RawValue>>) {
            serializer.collect_map(members.into_iter().map(|(name, member)| (name, Exact(member, self.1 + 1))))
        } else if let Some(Ok(items)) = text.map(serde_json::from_str::<Vec<&RawValue>>) {
            serializer.collect_seq(items.into_iter().map(|item| Exact(item, self.1 + 1)))
        } else {
            self.0.serialize(serializer)
        }
    }
}

/// Returns the JSON of a user without white space.
pub(crate) fn compact(json: &RawValue) -> String {
    serde_json::to_string(&Exact(json, 0)).expect("the parts of JSON are JSON")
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

/// Formats a table without borders, so that `awk` can read it as well.
pub(crate) fn table(header: &[&str], rows: &[Vec<String>]) -> String {
    let rows: Vec<_> = rows.iter().map(|row| row.iter().map(|cell| printable(cell).into_owned()).collect()).collect();
    table_as_named(header.iter().map(|name| name.to_uppercase()).collect(), &rows)
}

/// Like [`table`], for a header with names whose case matters. A cell can have several lines, so the caller escapes the
/// line ends in texts of users.
pub(crate) fn table_as_named(header: Vec<String>, rows: &[Vec<String>]) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(header);
    for row in rows {
        table.add_row(row.iter().map(|cell| printable_lines(cell)));
    }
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

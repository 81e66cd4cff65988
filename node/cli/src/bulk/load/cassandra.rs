//! Parses the CSV rows that `COPY … TO` in cqlsh writes, for Cassandra and ScyllaDB. No CSV library reads them.
//!
//! A text is escaped twice:
//!
//! 1. cqlsh writes a backslash as `\\`, and a control character as `\n`, `\r`, `\t` or `\x00` (`format_value_text` in
//!    its `formatting.py`). So a row is always one line.
//! 2. Python's CSV writer puts a backslash before each quote. From Python 3.10 on, it also doubles every backslash.
//!    Earlier versions put quotes around a cell with a backslash instead.
//!
//! So there are two *dialects* of the file:
//!
//! ```text
//! text               after step 1    from Python 3.10 on    before
//! a, line end, b     a\nb            a\\nb                  "a\nb"
//! a, backslash, b    a\\b            a\\\\b                 "a\\b"
//! a, quote, b        a"b             a\"b                   a\"b
//! ```
//!
//! In both, a cell that contains the delimiter has quotes around it.

use csv::StringRecord;

use super::arguments::Format;

/// The way in which cqlsh escapes its rows, which depends on the version of Python that runs it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CqlshDialect {
    SincePython3_10,
    BeforePython3_10,
}

impl CqlshDialect {
    /// Returns the dialect that `--format` selects, if any.
    pub(super) fn of(format: Option<Format>) -> Option<Self> {
        match format? {
            Format::Cassandra => Some(Self::SincePython3_10),
            Format::CassandraOld => Some(Self::BeforePython3_10),
            _ => None,
        }
    }

    pub(super) fn format(self) -> Format {
        match self {
            Self::SincePython3_10 => Format::Cassandra,
            Self::BeforePython3_10 => Format::CassandraOld,
        }
    }

    /// Returns how a backslash that cqlsh wrote in the first step appears in the file.
    fn backslash(self) -> &'static str {
        match self {
            Self::SincePython3_10 => r"\\",
            Self::BeforePython3_10 => r"\",
        }
    }

    /// Returns the unescaped cells of a row, or `None` if this dialect cannot have produced the row.
    pub(super) fn parse_row(self, row: &str, delimiter: u8) -> Option<StringRecord> {
        let delimiter = char::from(delimiter);
        let mut rest = row.trim_end_matches(['\r', '\n']);
        let mut cells = StringRecord::new();

        loop {
            let cell = self.take_cell(&mut rest, delimiter)?;
            cells.push_field(&cell);

            if rest.is_empty() {
                return Some(cells);
            }
            rest = rest.strip_prefix(delimiter)?;
        }
    }

    /// Removes one cell from the start of `rest`, and returns it with both steps of escaping undone. Returns `None` if
    /// this dialect cannot have produced it.
    fn take_cell(self, rest: &mut &str, delimiter: char) -> Option<String> {
        let is_quoted = take_prefix(rest, "\"");
        let mut text = String::new();
        // Only escapes from step 1 count here, not `\"`.
        let mut has_escapes = false;
        let mut has_delimiter = false;

        loop {
            let plain_length = rest.find(['\\', '"', delimiter]).unwrap_or(rest.len());
            text.push_str(&rest[..plain_length]);
            *rest = &rest[plain_length..];

            // What follows is an escaped quote, an escape from step 1, a delimiter within quotes, or the cell's end.
            if take_prefix(rest, "\\\"") {
                text.push('"');
            } else if take_prefix(rest, self.backslash()) {
                text.push(self.take_escaped(rest)?);
                has_escapes = true;
            } else if is_quoted && let Some(after) = rest.strip_prefix(delimiter) {
                text.push(delimiter);
                *rest = after;
                has_delimiter = true;
            } else {
                break;
            }
        }

        if is_quoted && !take_prefix(rest, "\"") {
            return None;
        }

        // `a\\nb` means a, line end, b in the newer dialect, but a, backslash, n, b in the older one. Only the quotes
        // tell the two apart. The older dialect quotes every cell with escapes, and the newer one only if the cell also
        // has a delimiter. A cell that is quoted differently is not of this dialect.
        let needs_quotes = has_delimiter || self == Self::BeforePython3_10;
        if has_escapes && is_quoted != needs_quotes {
            return None;
        }

        Some(text)
    }

    /// Removes the part of an escape that follows its backslash, and returns the character that it stands for.
    fn take_escaped(self, rest: &mut &str) -> Option<char> {
        // The first entry is for `\\` from step 1, whose second backslash appears in the file just like its first.
        for (name, character) in [(self.backslash(), '\\'), ("n", '\n'), ("r", '\r'), ("t", '\t')] {
            if take_prefix(rest, name) {
                return Some(character);
            }
        }

        let (hex_digits, after) = rest.strip_prefix('x')?.split_at_checked(2)?;
        *rest = after;

        let mut code = 0;
        for digit in hex_digits.chars() {
            code = 16 * code + digit.to_digit(16)?;
        }
        char::from_u32(code)
    }
}

/// Removes `prefix` from the start of `rest`, and returns whether it was there.
fn take_prefix(rest: &mut &str, prefix: &str) -> bool {
    let Some(after) = rest.strip_prefix(prefix) else { return false };

    *rest = after;
    true
}

/// Finds out from the backslashes in a table whether cqlsh can have written it.
#[derive(Default)]
pub(super) struct CqlshDetector {
    /// The dialects that can parse every row with a backslash, newest first. `None` before the first backslash.
    possible: Option<Vec<CqlshDialect>>,

    /// Whether a dialect is still possible, and a row had a backslash before a quote. No other common CSV writer
    /// escapes quotes like that.
    pub(super) has_escaped_quote: bool,
}

impl CqlshDetector {
    /// Rules out the dialects that cannot have produced this row.
    pub(super) fn observe(&mut self, row: &[u8], delimiter: u8) {
        if !row.contains(&b'\\') {
            return;
        }

        let row = String::from_utf8_lossy(row);
        let all_dialects = || vec![CqlshDialect::SincePython3_10, CqlshDialect::BeforePython3_10];
        let possible = self.possible.get_or_insert_with(all_dialects);
        possible.retain(|dialect| dialect.parse_row(&row, delimiter).is_some());

        // In both dialects, a parsed cell can contain a quote only if the row had `\"`.
        match possible.first().and_then(|dialect| dialect.parse_row(&row, delimiter)) {
            Some(cells) => self.has_escaped_quote |= cells.as_slice().contains('"'),
            None => self.has_escaped_quote = false,
        }
    }

    /// Returns the newest dialect that explains every backslash. `None` if none does, or there were no backslashes.
    pub(super) fn dialect(&self) -> Option<CqlshDialect> {
        self.possible.as_ref()?.first().copied()
    }
}

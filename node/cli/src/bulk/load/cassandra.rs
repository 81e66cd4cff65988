//! The rows that `COPY … TO` of cqlsh writes, for Cassandra and ScyllaDB.
//!
//! A text is escaped twice. First cqlsh writes a backslash as `\\`, and a control character as `\n`, `\r`, `\t` or `\x00`
//! (`format_value_text` in its `formatting.py`). So a row is one line. Then Python's CSV writer puts a backslash before each
//! quote. From Python 3.10 on, it also doubles every backslash; before, it put quotes around such a cell. No CSV library
//! reads either form.

use csv::StringRecord;

use super::arguments::Format;

/// The version of Python that has run cqlsh.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Python {
    Since3_10,
    Before3_10,
}

impl Python {
    pub(super) fn of(format: Option<Format>) -> Option<Self> {
        [Self::Since3_10, Self::Before3_10].into_iter().find(|python| Some(python.format()) == format)
    }

    pub(super) fn format(self) -> Format {
        match self {
            Self::Since3_10 => Format::Cassandra,
            Self::Before3_10 => Format::CassandraOld,
        }
    }

    /// What a backslash of cqlsh's own has become in the file.
    fn escape(self) -> &'static str {
        match self {
            Self::Since3_10 => r"\\",
            Self::Before3_10 => r"\",
        }
    }

    /// Returns the texts of a row as they were in the table, or `None` if this version cannot have written it.
    pub(super) fn cells(self, row: &str, delimiter: u8) -> Option<StringRecord> {
        let (mut rest, mut cells) = (row.trim_end_matches(['\r', '\n']), StringRecord::new());
        loop {
            cells.push_field(&self.take_cell(&mut rest, delimiter.into())?);
            if rest.is_empty() {
                return Some(cells);
            }
            rest = rest.strip_prefix(char::from(delimiter))?;
        }
    }

    fn take_cell(self, rest: &mut &str, delimiter: char) -> Option<String> {
        let is_quoted = take(rest, "\"");
        let (mut text, mut has_escapes, mut has_delimiter) = (String::new(), false, false);
        loop {
            let (plain, special) = rest.split_at(rest.find(['\\', '"', delimiter]).unwrap_or(rest.len()));
            text.push_str(plain);
            *rest = special;
            if take(rest, "\\\"") {
                text.push('"');
            } else if take(rest, self.escape()) {
                text.push(self.take_escaped(rest)?);
                has_escapes = true;
            } else if let Some(after) = rest.strip_prefix(delimiter).filter(|_| is_quoted) {
                text.push(delimiter);
                (*rest, has_delimiter) = (after, true);
            } else {
                break;
            }
        }
        // Only its quotes tell whether `a\\nb` has a line end or a backslash.
        let needs_quotes = has_delimiter || self == Self::Before3_10;
        let is_closed = !is_quoted || take(rest, "\"");
        (is_closed && (!has_escapes || is_quoted == needs_quotes)).then_some(text)
    }

    fn take_escaped(self, rest: &mut &str) -> Option<char> {
        let named = [(self.escape(), '\\'), ("n", '\n'), ("r", '\r'), ("t", '\t')];
        if let Some((_, character)) = named.into_iter().find(|(name, _)| take(rest, name)) {
            return Some(character);
        }
        let (digits, after) = rest.strip_prefix('x')?.split_at_checked(2)?;
        *rest = after;
        digits.chars().try_fold(0, |code, digit| Some(16 * code + digit.to_digit(16)?)).and_then(char::from_u32)
    }
}

fn take(rest: &mut &str, start: &str) -> bool {
    rest.strip_prefix(start).map(|after| *rest = after).is_some()
}

/// Which versions of cqlsh can have written the backslashes of a table.
#[derive(Default)]
pub(super) struct Signs {
    /// `None` before the first backslash.
    possible: Option<Vec<Python>>,
    /// Whether they explain a backslash before a quote, which no other usual writer puts there.
    pub(super) has_escaped_quote: bool,
}

impl Signs {
    pub(super) fn see(&mut self, row: &[u8], delimiter: u8) {
        if row.contains(&b'\\') {
            let row = String::from_utf8_lossy(row);
            let possible = self.possible.get_or_insert_with(|| vec![Python::Since3_10, Python::Before3_10]);
            possible.retain(|python| python.cells(&row, delimiter).is_some());
            let cells = possible.first().and_then(|python| python.cells(&row, delimiter));
            let has_quote = |cells: StringRecord| cells.as_slice().contains('"');
            self.has_escaped_quote = cells.is_some_and(|cells| self.has_escaped_quote || has_quote(cells));
        }
    }

    /// The latest version that explains every backslash, if there was one.
    pub(super) fn writer(&self) -> Option<Python> {
        self.possible.as_ref()?.first().copied()
    }
}

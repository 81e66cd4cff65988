//! Splits a CSV or TSV file into rows of cells, and rejects rows with broken quoting.
//!
//! The crate `csv` does the splitting, but it accepts any quoting and rows of any length. Given `1,"Ann` without a
//! closing quote, it would return the rest of the file as one cell. So a `RowBuffer` between the file and that crate
//! limits the size of a row and keeps its raw bytes, with which the parsed cells are then compared.
//!
//! cqlsh, Cassandra's shell, writes a CSV that escapes with backslashes, in two *dialects* that `--format` selects. Its
//! rows are always single lines. For those the crate `csv` only finds the ends of the rows, and
//! `CqlshDialect::parse_row` gets the cells from the raw bytes.

use std::collections::VecDeque;
use std::io::{self, Read};

use csv::{ByteRecord, ReaderBuilder, StringRecord};

use super::arguments::ReadOptions;
use super::cassandra::{CqlshDetector, CqlshDialect};
use super::record::{NOT_UTF8, RECORD_BYTES_MAX};
use crate::bulk::input::FatalReadError;

/// The number of bytes that a row may have in addition to its value.
const AROUND_VALUE_BYTES_MAX: u64 = 1 << 20;

/// The longest way to write one byte of a value in CSV is `""`.
const CSV_ESCAPE_BYTES_MAX: u64 = 2;

/// The longest way in which cqlsh writes one byte of a value is `\\x00`.
const CQLSH_ESCAPE_BYTES_MAX: u64 = 5;

const BAD_QUOTES: &str = "a cell has an opening quote but no closing quote: the file is cut off, or a quote inside \
     the cell is not doubled; --no-quotes treats quotes as ordinary characters";

const ESCAPED_QUOTE: &str = "a quote is preceded by a backslash, as in a Cassandra export; --format cassandra \
     removes such backslashes, and --format csv keeps them";

const WRONG_DIALECT: &str = "the quotes or backslashes do not match this --format; cassandra is for cqlsh on Python \
     3.10 or later, and cassandra-old for earlier versions";

/// One row of a table.
pub(super) struct Row {
    /// The line on which the row begins, counted from 1.
    pub(super) line: u64,

    /// The cells, or what is wrong with them.
    pub(super) cells: Result<StringRecord, String>,
}

/// Reads the rows of a table, one at a time.
pub(super) struct Rows<R> {
    reader: csv::Reader<RowBuffer<R>>,

    delimiter: u8,

    quoting: Quoting,

    /// Watches for signs that cqlsh wrote the table. `None` if the user has given `--format` or `--no-quotes`.
    cqlsh_detector: Option<CqlshDetector>,

    /// The current line, counted from 1.
    line: u64,

    /// The last byte that was checked for a line end. The crate `csv` ends a row between CR and LF, and the two must
    /// still count as one line end.
    previous_byte: u8,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Quoting {
    /// Quotes are ordinary characters.
    None,

    Rfc4180,

    Cqlsh(CqlshDialect),
}

impl<R: Read> Rows<R> {
    pub(super) fn new(source: R, delimiter: u8, options: &ReadOptions) -> Self {
        let quoting = match CqlshDialect::of(options.format) {
            Some(dialect) => Quoting::Cqlsh(dialect),
            None if options.no_quotes => Quoting::None,
            None => Quoting::Rfc4180,
        };

        let is_quoting_assumed = options.format.is_none() && !options.no_quotes;
        let cqlsh_detector = is_quoting_assumed.then(CqlshDetector::default);

        let escape_bytes_max = match quoting {
            Quoting::Cqlsh(_) => CQLSH_ESCAPE_BYTES_MAX,
            Quoting::None | Quoting::Rfc4180 => CSV_ESCAPE_BYTES_MAX,
        };
        let cells_bytes_max = options.value_bytes_max.saturating_mul(escape_bytes_max).min(RECORD_BYTES_MAX as u64);
        let buffer = RowBuffer { source, bytes: VecDeque::new(), bytes_max: cells_bytes_max + AROUND_VALUE_BYTES_MAX };

        let reader = ReaderBuilder::new()
            .has_headers(false)
            .flexible(true)
            .delimiter(delimiter)
            .quoting(quoting == Quoting::Rfc4180)
            .from_reader(buffer);

        Self { reader, delimiter, quoting, cqlsh_detector, line: 1, previous_byte: 0 }
    }

    /// Returns a dialect of cqlsh that can parse all rows so far that had a backslash. The file is being read as
    /// ordinary CSV, so this suggests that the user has forgotten `--format`. `None` if there was no backslash.
    pub(super) fn suspected_dialect(&self) -> Option<CqlshDialect> {
        self.cqlsh_detector.as_ref()?.dialect()
    }

    /// Returns the next row that is not blank, or `None` at the end of the file.
    pub(super) fn next(&mut self) -> Result<Option<Row>, FatalReadError> {
        loop {
            let start = self.reader.position().byte();
            let mut csv_cells = ByteRecord::new();
            let read = self.reader.read_byte_record(&mut csv_cells);
            let has_row = read.map_err(|error| FatalReadError::unreadable(self.line, error))?;
            if !has_row {
                return Ok(None);
            }

            // Take the raw bytes of this row from the `RowBuffer`, to check its quotes and to count its lines.
            let length = (self.reader.position().byte() - start) as usize;
            let bytes: Vec<u8> = self.reader.get_mut().bytes.drain(..length).collect();

            // The bytes begin with any empty lines that the crate `csv` has skipped.
            let row_start = bytes.iter().take_while(|byte| b"\r\n".contains(byte)).count();
            let (empty_lines, row) = bytes.split_at(row_start);
            self.count_lines(empty_lines);
            let line = self.line;
            self.count_lines(row);

            let cells = self.checked_cells(row, csv_cells);
            let is_blank = cells.as_ref().is_ok_and(|cells| cells.as_slice().trim_ascii().is_empty());
            if !is_blank {
                return Ok(Some(Row { line, cells: cells.map_err(String::from) }));
            }
        }
    }

    /// Checks the quoting and the encoding of a row, and returns its cells. `csv_cells` is what the crate `csv` has
    /// parsed from the bytes in `row`.
    fn checked_cells(&mut self, row: &[u8], csv_cells: ByteRecord) -> Result<StringRecord, &'static str> {
        if let Some(detector) = &mut self.cqlsh_detector {
            detector.observe(row, self.delimiter);
            // `has_escaped_quote` means that the file so far is valid for cqlsh, and uses `\"` for a quote. If this row
            // has that pair, cqlsh would mean a quote, but ordinary CSV keeps the backslash. So the user must choose.
            if detector.has_escaped_quote && row.windows(2).any(|pair| pair == b"\\\"") {
                return Err(ESCAPED_QUOTE);
            }
        }

        match self.quoting {
            Quoting::Cqlsh(dialect) => {
                let row = std::str::from_utf8(row).map_err(|_| NOT_UTF8)?;
                dialect.parse_row(row, self.delimiter).ok_or(WRONG_DIALECT)
            }
            Quoting::Rfc4180 if !is_well_quoted(row, &csv_cells) => Err(BAD_QUOTES),
            Quoting::Rfc4180 | Quoting::None => StringRecord::from_byte_record(csv_cells).map_err(|_| NOT_UTF8),
        }
    }

    /// Advances the line number past these bytes. A line ends with CR, LF or both.
    fn count_lines(&mut self, bytes: &[u8]) {
        for &byte in bytes {
            if byte == b'\r' || (byte == b'\n' && self.previous_byte != b'\r') {
                self.line += 1;
            }
            self.previous_byte = byte;
        }
    }
}

/// Whether each cell that begins with a quote is written as RFC 4180 says.
///
/// This walks through the raw bytes of the row, and checks that they are the correct spelling of the parsed cells. For
/// example, the crate `csv` parses both `"ab"` and `"a"b` as `ab`, but only the first passes.
fn is_well_quoted(row: &[u8], cells: &ByteRecord) -> bool {
    let mut row = row.iter().copied().peekable();

    for cell in cells {
        let is_quoted = row.next_if_eq(&b'"').is_some();

        for &byte in cell {
            if row.next() != Some(byte) {
                return false;
            }

            // A quote inside a quoted cell must be doubled.
            if is_quoted && byte == b'"' && row.next() != Some(b'"') {
                return false;
            }
        }

        // A quoted cell must be closed.
        if is_quoted && row.next() != Some(b'"') {
            return false;
        }

        let _delimiter = row.next();
    }

    true
}

/// Sits between the source and the crate `csv`. It keeps the bytes of the current row and those that were read ahead,
/// and fails if they exceed a limit.
struct RowBuffer<R> {
    source: R,
    bytes: VecDeque<u8>,
    bytes_max: u64,
}

impl<R: Read> Read for RowBuffer<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.bytes.len() as u64 > self.bytes_max {
            let max = self.bytes_max;
            return Err(io::Error::other(format!("a row has more than {max} bytes; is a closing quote missing?")));
        }

        let length = self.source.read(buffer)?;
        self.bytes.extend(&buffer[..length]);

        Ok(length)
    }
}

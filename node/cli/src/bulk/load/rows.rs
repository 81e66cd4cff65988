//! The rows of a CSV or TSV file. The crate `csv` accepts any quoting and any length, so each row is also compared with its
//! bytes. Otherwise one stray quote would turn the rest of the file into a value.

use std::collections::VecDeque;
use std::io::{self, Read};

use csv::{ByteRecord, ReaderBuilder, StringRecord};

use super::arguments::ReadOptions;
use super::cassandra::{Python, Signs};
use super::record::{NOT_UTF8, RECORD_BYTES_MAX};
use crate::bulk::input::Broken;

/// Bytes that a row may have in addition to its value.
const AROUND_VALUE_BYTES_MAX: u64 = 1 << 20;
const BAD_QUOTES: &str = "a cell has an opening quote but no closing quote: the file is cut off, or a quote inside \
     the cell is not doubled; --no-quotes treats quotes as ordinary characters";
const ESCAPED_QUOTE: &str = "a quote is preceded by a backslash, as in a Cassandra export; --format cassandra \
     removes such backslashes, and --format csv keeps them";
const NOT_OF_CQLSH: &str = "the quotes or backslashes do not match this --format; cassandra is for cqlsh on Python \
     3.10 or later, and cassandra-old for earlier versions";

/// The first line of a row, and its cells or what is wrong with them.
pub(super) type Row = (u64, Result<StringRecord, String>);

pub(super) struct Rows<R> {
    reader: csv::Reader<Recorder<R>>,
    delimiter: u8,
    quoting: Quoting,
    /// `None` if the user has said how the table is written.
    signs: Option<Signs>,
    line: u64,
    /// The last byte of the row before. A row ends between CR and LF.
    previous: u8,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Quoting {
    None,
    Rfc4180,
    Cqlsh(Python),
}

impl<R: Read> Rows<R> {
    pub(super) fn new(source: R, delimiter: u8, options: &ReadOptions) -> Self {
        let plain = if options.no_quotes { Quoting::None } else { Quoting::Rfc4180 };
        let quoting = Python::of(options.format).map_or(plain, Quoting::Cqlsh);
        let signs = (options.format.is_none() && !options.no_quotes).then(Signs::default);
        // The longest way to write one byte is `\\x00` or `""`.
        let growth = if matches!(quoting, Quoting::Cqlsh(_)) { 5 } else { 2 };
        let cells_bytes_max = options.value_bytes_max.saturating_mul(growth).min(RECORD_BYTES_MAX as u64);
        let recorder = Recorder { source, bytes: VecDeque::new(), bytes_max: cells_bytes_max + AROUND_VALUE_BYTES_MAX };
        let mut builder = ReaderBuilder::new();
        builder.has_headers(false).flexible(true).delimiter(delimiter).quoting(quoting == Quoting::Rfc4180);
        Self { reader: builder.from_reader(recorder), delimiter, quoting, signs, line: 1, previous: 0 }
    }

    /// The cqlsh that can have written the backslashes which the rows so far have kept.
    pub(super) fn suspected_writer(&self) -> Option<Python> {
        self.signs.as_ref()?.writer()
    }

    /// Returns the next row that is not empty.
    pub(super) fn next(&mut self) -> Result<Option<Row>, Broken> {
        loop {
            let mut cells = ByteRecord::new();
            let begin = self.reader.position().byte();
            if !self.reader.read_byte_record(&mut cells).map_err(|error| Broken::unreadable(self.line, error))? {
                return Ok(None);
            }
            let length = (self.reader.position().byte() - begin) as usize;
            let bytes: Vec<u8> = self.reader.get_mut().bytes.drain(..length).collect();
            let (empty_lines, row) = bytes.split_at(bytes.iter().take_while(|byte| b"\r\n".contains(byte)).count());
            let line = self.count_lines(empty_lines);
            self.count_lines(row);
            let texts = self.texts(row, cells);
            if !texts.as_ref().is_ok_and(|texts| texts.as_slice().trim_ascii().is_empty()) {
                return Ok(Some((line, texts.map_err(String::from))));
            }
        }
    }

    /// `cells` are what the crate `csv` has made of the row.
    fn texts(&mut self, row: &[u8], cells: ByteRecord) -> Result<StringRecord, &'static str> {
        if let Some(signs) = &mut self.signs {
            signs.see(row, self.delimiter);
            if signs.has_escaped_quote && row.windows(2).any(|pair| pair == b"\\\"") {
                return Err(ESCAPED_QUOTE);
            }
        }
        match self.quoting {
            Quoting::Cqlsh(python) => {
                let row = std::str::from_utf8(row).map_err(|_| NOT_UTF8)?;
                python.cells(row, self.delimiter).ok_or(NOT_OF_CQLSH)
            }
            Quoting::Rfc4180 if !is_well_quoted(row, &cells) => Err(BAD_QUOTES),
            Quoting::Rfc4180 | Quoting::None => StringRecord::from_byte_record(cells).map_err(|_| NOT_UTF8),
        }
    }

    /// Returns the line after these bytes.
    fn count_lines(&mut self, bytes: &[u8]) -> u64 {
        for &byte in bytes {
            self.line += u64::from(byte == b'\r' || (byte == b'\n' && self.previous != b'\r'));
            self.previous = byte;
        }
        self.line
    }
}

/// Whether each cell that begins with a quote is written as RFC 4180 says.
fn is_well_quoted(row: &[u8], cells: &ByteRecord) -> bool {
    let mut row = row.iter().peekable();
    cells.iter().all(|cell| {
        let is_quoted = row.next_if_eq(&&b'"').is_some();
        let mut follows = |byte: &u8| row.next() == Some(byte);
        let is_same = cell.iter().all(|byte| follows(byte) && (!is_quoted || *byte != b'"' || follows(byte)));
        let is_closed = !is_quoted || follows(&b'"');
        let _delimiter = row.next();
        is_same && is_closed
    })
}

/// Keeps the bytes of the current row, and those that were read ahead.
struct Recorder<R> {
    source: R,
    bytes: VecDeque<u8>,
    bytes_max: u64,
}

impl<R: Read> Read for Recorder<R> {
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

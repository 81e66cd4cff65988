//! Reads and checks the records of an input file of `rondo load`, in any format.
//!
//! A *record* is one key with its value. Despite its name, [`Lines`] iterates over records, which need not be one per
//! line. It picks the reader for JSON or for *tables* (CSV and TSV) by the file's first characters, and checks each
//! record that the reader returns. After an invalid record, reading continues. A `FatalReadError` ends it.
//!
//! `rondo load` reads a file twice, first to check the records (`check`) and then to send them. The fields of
//! `ReadOptions` are its flags: `key` names the columns or fields that form the key, `records` is a JSON Pointer to the
//! records within a larger document, and `columns` names the columns of a table without a header.

use std::collections::HashSet;
use std::io::{self, BufRead, Cursor, Read};

use rondo_text::counted;
use xxhash_rust::xxh3::xxh3_64;

use super::arguments::{Format, ReadOptions};
use super::json::JsonReader;
use super::key_parts::KeyParts;
use super::record::{Interpretation, ParsedLine, RawRecord, Record};
use super::sample::Recording;
use super::table::TableReader;
use crate::bulk::input::{self, FatalReadError, Text};
use crate::terminal::failure::Failure;

/// The number of bad lines that are reported. Further ones are only counted.
const REPORTED_LINES_MAX: usize = 20;

/// The number of keys that are remembered to detect duplicates. Their hashes take 9 MiB.
const REMEMBERED_KEYS_MAX: usize = 900_000;

/// The limit for the white space before the first record.
const SPACE_BYTES_MAX: u64 = 1 << 20;

/// A number of records, and the total size of their values in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Totals {
    pub(crate) records: u64,
    pub(crate) bytes: u64,
}

impl Totals {
    pub(super) fn add(&mut self, record: &Record) {
        self.records += 1;
        self.bytes += record.bytes;
    }
}

/// An invalid record, or the place at which a file became unreadable.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("{file}:{line}: {what}{}", .record.map(|number| format!(" (record {number})")).unwrap_or_default())]
pub(crate) struct BadLine {
    file: String,

    line: u64,

    /// The number of the record in the file, if an earlier record begins on the same line.
    record: Option<u64>,

    /// What is wrong, and what is allowed.
    pub(super) what: String,
}

enum Reader {
    Json(Box<JsonReader>),

    Table(Box<TableReader>),

    /// The file cannot be read any further.
    Stopped {
        /// The reason, until the iterator has returned it.
        unreported: Option<FatalReadError>,
        format: Format,
    },
}

/// Iterates over the records of a file, in their order.
pub(crate) struct Lines {
    /// The name of the file in error messages.
    name: String,

    options: ReadOptions,

    reader: Reader,

    /// A copy of the start of the file, which fills as the reader reads. If the file is rejected, the caller tries
    /// other flags on this copy, to suggest some that work.
    recording: Recording,

    /// The number of records so far, including invalid ones.
    records_read: u64,

    /// The line on which the last record began.
    last_line: u64,

    /// The hashes of the first keys, to detect duplicates.
    key_hashes: HashSet<u64>,

    /// The expired records that [`check`](Self::check) has found.
    pub(super) expired: Totals,
}

impl Lines {
    /// Reads a source that may be compressed, or in UTF-16.
    pub(super) fn open(name: &str, source: impl Read + Send + 'static, options: ReadOptions) -> io::Result<Self> {
        let text = input::text(source)?;
        Ok(Self::from_text(name, text, options))
    }

    /// Reads a text that is already decoded. If it cannot be read at all, the iterator's only item says why.
    pub(super) fn from_text(name: &str, text: Text, options: ReadOptions) -> Self {
        let recording = Recording::default();
        let reader = match Reader::open(recording.attach(text), &options) {
            Ok(reader) => reader,
            Err(error) => Reader::Stopped { unreported: Some(error), format: Format::Json },
        };

        Self {
            name: name.into(),
            options,
            reader,
            recording,
            records_read: 0,
            last_line: 0,
            key_hashes: HashSet::new(),
            expired: Totals::default(),
        }
    }

    /// Reads JSON records in Rondo's own format. `bucket` replaces the buckets that they name.
    pub(crate) fn from_native_json(
        name: &str,
        source: Box<dyn Read + Send>,
        bucket: Option<&str>,
        value_bytes_max: u64,
    ) -> io::Result<Self> {
        let options = ReadOptions {
            bucket: bucket.map(String::from),
            format: Some(Format::Json),
            value_bytes_max,
            ..ReadOptions::default()
        };

        Self::open(name, source, options)
    }

    /// Returns the reason why a dump or an export is incomplete. Call it after the last record.
    pub(crate) fn incomplete(&self) -> Option<String> {
        let Reader::Json(reader) = &self.reader else { return None };
        reader.incomplete()
    }

    /// Returns the format and the notes for the user, judging by the records so far.
    pub(super) fn interpretation(&self) -> Interpretation {
        match &self.reader {
            Reader::Json(reader) => reader.interpretation(),
            Reader::Table(reader) => reader.interpretation(&self.options),
            Reader::Stopped { format, .. } => Interpretation { format: *format, notes: Vec::new() },
        }
    }

    pub(super) fn recording(&self) -> Recording {
        self.recording.clone()
    }

    /// Returns the first record of a JSON file, once it has been read.
    pub(super) fn first_record(&self) -> Option<&str> {
        let Reader::Json(reader) = &self.reader else { return None };
        reader.first_record.as_deref()
    }

    /// Reads to the end and checks every record. The totals include expired records, which are also counted in
    /// `expired`. The error names the first line for each cause.
    pub(crate) fn check(&mut self) -> Result<Totals, Failure> {
        let mut totals = Totals::default();
        let mut bad_lines = BadLines::default();

        while let Some(result) = self.next() {
            match result {
                Ok(record) => {
                    totals.add(&record);
                    if record.has_expired {
                        self.expired.add(&record);
                    }
                }
                Err(bad_line) => bad_lines.add(bad_line),
            }
        }

        if bad_lines.count > 0 {
            return Err(Failure::Failed(bad_lines.message(totals.records)));
        }

        Ok(totals)
    }

    fn check_record(&mut self, line: u64, raw: RawRecord) -> Result<Record, String> {
        // This applies `--bucket` and `--ttl`, and checks the key and the value as a node would.
        let record = raw.check(line, &self.options)?;
        if self.rejects_duplicates() {
            self.check_key_is_new(&record.key)?;
        }

        Ok(record)
    }

    /// Whether a second record with the same key is an error.
    fn rejects_duplicates(&self) -> bool {
        if self.options.allow_duplicates {
            return false;
        }

        // With `--key` or `--records`, the user has said where the keys come from. A duplicate then most likely means
        // that this choice does not identify a record, as with a last name alone. The second record would overwrite the
        // first.
        if !self.options.key.is_empty() || self.options.records.is_some() {
            return true;
        }

        match &self.reader {
            // JSON records that name their own key may repeat it. But in a Consul export with namespaces, equal keys
            // are different entries, and one would overwrite the other.
            Reader::Json(reader) => reader.has_namespaces,
            // The rows of a table are expected to have distinct keys.
            Reader::Table(_) | Reader::Stopped { .. } => true,
        }
    }

    fn check_key_is_new(&mut self, key: &str) -> Result<(), String> {
        let hash = xxh3_64(key.as_bytes());
        if self.key_hashes.contains(&hash) {
            let advice = "use --key A,B to build the key from several parts, or --allow-duplicates to write both \
                 records in order";
            return Err(format!("an earlier record has the same key; {advice}"));
        }

        if self.key_hashes.len() < REMEMBERED_KEYS_MAX {
            self.key_hashes.insert(hash);
        }

        Ok(())
    }
}

impl Iterator for Lines {
    type Item = Result<Record, BadLine>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = match &mut self.reader {
            Reader::Json(reader) => reader.next(&self.options),
            Reader::Table(reader) => reader.next(&self.options),
            Reader::Stopped { unreported, .. } => Err(unreported.take()?),
        };

        let ParsedLine { line, record } = match next {
            Ok(Some(parsed)) => parsed,
            Ok(None) => return None,
            Err(FatalReadError { line, what }) => {
                self.reader = Reader::Stopped { unreported: None, format: self.interpretation().format };
                return Some(Err(BadLine { file: self.name.clone(), line, record: None, what }));
            }
        };

        self.records_read += 1;
        // If several records are on one line, an error also gives the record's number.
        let shares_line = line == self.last_line;
        self.last_line = line;
        let number = shares_line.then_some(self.records_read);

        let checked = record.and_then(|raw| self.check_record(line, raw));
        Some(checked.map_err(|what| BadLine { file: self.name.clone(), line, record: number, what }))
    }
}

/// The bad lines that a check has found.
#[derive(Default)]
struct BadLines {
    count: usize,

    /// The first line for each distinct error message.
    reported: Vec<BadLine>,
}

impl BadLines {
    fn add(&mut self, bad_line: BadLine) {
        self.count += 1;

        let has_room = self.reported.len() < REPORTED_LINES_MAX;
        if has_room && self.reported.iter().all(|earlier| earlier.what != bad_line.what) {
            self.reported.push(bad_line);
        }
    }

    fn message(&self, good_records: u64) -> String {
        let mut message: Vec<_> = self.reported.iter().map(BadLine::to_string).collect();

        let unreported = self.count - self.reported.len();
        if unreported > 0 {
            message.push(format!("… and {unreported} more"));
        }

        let bad = counted(self.count, "bad line", "bad lines");
        let good = counted(good_records, "good one", "good ones");
        message.push(format!("nothing was written: {bad}, {good}"));

        message.join("\n")
    }
}

impl Reader {
    /// Chooses the reader. It looks only at the first characters, so that JSON lines from a slow pipe can be stored as
    /// they arrive.
    fn open(mut text: Text, options: &ReadOptions) -> Result<Self, FatalReadError> {
        let start = read_start(&mut text).map_err(|error| FatalReadError::unreadable(1, error))?;

        // The command that wrote an empty file has usually failed. Success would look as if everything had been loaded.
        if start.trim_ascii().is_empty() {
            return Err(FatalReadError { line: 1, what: "the file is empty: there are no lines".into() });
        }

        let is_table = is_table(start.trim_ascii(), options);
        if (is_table && options.records.is_some()) || (!is_table && !options.columns.is_empty()) {
            return Err(FatalReadError {
                line: 1,
                what: "--records is only for JSON, and --columns only for tables".into(),
            });
        }
        if !is_table && !options.types.is_empty() {
            return Err(FatalReadError { line: 1, what: "--types is only for tables; JSON has its own types".into() });
        }

        // `KeyParts` builds a record's key from the columns or fields that `--key` names.
        let key_parts = KeyParts::new(options).map_err(|what| FatalReadError { line: 1, what })?;
        // Put the bytes that `read_start` has consumed back in front of the rest.
        let text = Box::new(Cursor::new(start).chain(text));

        if !is_table {
            return Ok(Self::Json(Box::new(JsonReader::new(text, key_parts, options))));
        }

        match TableReader::open(text, key_parts, options) {
            Ok(reader) => Ok(Self::Table(Box::new(reader))),
            // The advice for a rejected file depends on its format, so remember that this one is a table.
            Err(error) => Ok(Self::Stopped { unreported: Some(error), format: Format::Csv }),
        }
    }
}

/// Whether a file is a table and not JSON. `start` is the result of [`read_start`], without surrounding white space.
fn is_table(start: &[u8], options: &ReadOptions) -> bool {
    if let Some(format) = options.format {
        return format.is_table();
    }

    if options.records.is_some() {
        return false;
    }

    if !options.columns.is_empty() || options.delimiter.is_some() {
        return true;
    }

    // JSON begins with `{`, or with a `[` that is followed by `{`, `[`, `]`, `"` or nothing. The `..` is the white
    // space in between. After any other character, the `[` begins a table with a title such as `[Draft] Prices`.
    let looks_like_json = matches!(start, [b'{' | b'['] | [b'[', .., b'{' | b'[' | b']' | b'"']);
    !looks_like_json
}

/// Reads up to and including the first character that is not white space. After a `[`, it reads one more.
fn read_start(text: &mut Text) -> io::Result<Vec<u8>> {
    let mut start = read_through_next_character(&mut *text)?;
    if start.ends_with(b"[") {
        start.extend(read_through_next_character(text)?);
    }

    Ok(start)
}

/// Reads white space and the byte after it.
fn read_through_next_character(text: impl BufRead) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();

    for byte in text.take(SPACE_BYTES_MAX).bytes() {
        let byte = byte?;
        bytes.push(byte);
        if !byte.is_ascii_whitespace() {
            break;
        }
    }

    Ok(bytes)
}

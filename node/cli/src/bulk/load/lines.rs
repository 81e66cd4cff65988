//! Reads and checks the records of a file in any format. `--check`, the load and a restore all read through [`Lines`].

use std::collections::HashSet;
use std::io::{self, BufRead, Cursor, Read};

use rondo_text::counted;
use xxhash_rust::xxh3::xxh3_64;

use super::arguments::{Format, ReadOptions};
use super::json::Objects;
use super::key_parts::KeyParts;
use super::record::{Reading, Record};
use super::sample::Recording;
use super::table::Table;
use crate::bulk::input::{self, Broken, Text};
use crate::terminal::failure::Failure;

/// Number of bad lines that are reported. Further ones are only counted.
const NAMED_MAX: usize = 20;
/// Number of keys that later ones are compared with. Their hashes take 9 MiB.
const REMEMBERED_MAX: usize = 900_000;
/// Most bytes of white space before the first record.
const SPACE_BYTES_MAX: u64 = 1 << 20;

/// Number of records, and total size of their values in bytes.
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

/// An invalid line: what is wrong with it, and what is allowed.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
#[error("{file}:{line}: {what}{}", .record.map(|number| format!(" (record {number})")).unwrap_or_default())]
pub(crate) struct BadLine {
    file: String,
    line: u64,
    /// The number of the record in the file, if its line has several.
    record: Option<u64>,
    pub(super) what: String,
}

enum Reader {
    Json(Box<Objects>),
    Table(Box<Table>),
    /// With the error that is still to be reported.
    Stopped(Option<Broken>, Format),
}

/// Iterates over the records of a file in their order.
pub(crate) struct Lines {
    name: String,
    options: ReadOptions,
    reader: Reader,
    recording: Recording,
    /// Number of records so far, and the line of the last one.
    count: u64,
    line: u64,
    key_hashes: HashSet<u64>,
    /// The part of the checked records that has expired.
    pub(super) expired: Totals,
}

impl Lines {
    pub(super) fn open(name: &str, source: impl Read + Send + 'static, options: ReadOptions) -> io::Result<Self> {
        Ok(Self::of_text(name, input::text(source)?, options))
    }

    pub(super) fn of_text(name: &str, text: Text, options: ReadOptions) -> Self {
        let recording = Recording::default();
        let reader = Reader::open(recording.of(text), &options);
        let reader = reader.unwrap_or_else(|why| Reader::Stopped(Some(why), Format::Json));
        let (key_hashes, expired) = Default::default();
        Self { name: name.into(), options, reader, recording, count: 0, line: 0, key_hashes, expired }
    }

    /// Reads lines that Rondo has written. `bucket` replaces the buckets in them.
    pub(crate) fn over(
        name: &str,
        source: Box<dyn Read + Send>,
        bucket: Option<&str>,
        value_bytes_max: u64,
    ) -> io::Result<Self> {
        let (bucket, format) = (bucket.map(String::from), Some(Format::Json));
        Self::open(name, source, ReadOptions { bucket, format, value_bytes_max, ..ReadOptions::default() })
    }

    /// Says why records of a dump or an export are missing. Call it after the last one was read.
    pub(crate) fn incomplete(&self) -> Option<String> {
        if let Reader::Json(objects) = &self.reader { objects.incomplete() } else { None }
    }

    /// Says what the file was taken for, by the records so far.
    pub(super) fn reading(&self) -> Reading {
        match &self.reader {
            Reader::Json(objects) => objects.reading(),
            Reader::Table(table) => table.reading(&self.options),
            Reader::Stopped(_, format) => Reading { format: *format, notes: Vec::new() },
        }
    }

    pub(super) fn recording(&self) -> Recording {
        self.recording.clone()
    }

    /// The first record of a JSON file, once it was read.
    pub(super) fn first_record(&self) -> Option<&str> {
        if let Reader::Json(objects) = &self.reader { objects.first.as_deref() } else { None }
    }

    /// Reads to the end and checks every record. The error names the first line for each cause.
    pub(crate) fn check(&mut self) -> Result<Totals, Failure> {
        let (mut totals, mut bad, mut named) = (Totals::default(), 0usize, Vec::<BadLine>::new());
        while let Some(line) = self.next() {
            match line {
                Ok(record) => {
                    totals.add(&record);
                    if record.has_expired {
                        self.expired.add(&record);
                    }
                }
                Err(error) => {
                    bad += 1;
                    if named.len() < NAMED_MAX && named.iter().all(|earlier| earlier.what != error.what) {
                        named.push(error);
                    }
                }
            }
        }
        if bad == 0 {
            return Ok(totals);
        }
        let mut message: Vec<_> = named.iter().map(BadLine::to_string).collect();
        if bad > named.len() {
            message.push(format!("… and {} more", bad - named.len()));
        }
        message.push(format!(
            "nothing was written: {bad}, {}",
            counted(totals.records, "good one", "good ones"),
            bad = counted(bad, "bad line", "bad lines")
        ));
        Err(Failure::Failed(message.join("\n")))
    }

    /// Refuses a second row with the same key. Most likely a part of the key is missing, and a row would be lost.
    fn unique(&mut self, record: Record) -> Result<Record, String> {
        let is_named = !self.options.key.is_empty() || self.options.records.is_some();
        let has_rows = is_named || !matches!(&self.reader, Reader::Json(objects) if !objects.has_namespaces);
        if !has_rows || self.options.allow_duplicates {
            return Ok(record);
        }
        let hash = xxh3_64(record.key.as_bytes());
        if self.key_hashes.contains(&hash) {
            let advice = "use --key A,B to build the key from several parts, or --allow-duplicates to write both \
                 records in order";
            return Err(format!("an earlier record has the same key; {advice}"));
        }
        if self.key_hashes.len() < REMEMBERED_MAX {
            self.key_hashes.insert(hash);
        }
        Ok(record)
    }
}

impl Iterator for Lines {
    type Item = Result<Record, BadLine>;

    fn next(&mut self) -> Option<Self::Item> {
        let found = match &mut self.reader {
            Reader::Json(objects) => objects.next(&self.options),
            Reader::Table(table) => table.next(&self.options),
            Reader::Stopped(why, _) => Err(why.take()?),
        };
        let is_last = found.is_err();
        if is_last {
            self.reader = Reader::Stopped(None, self.reading().format);
        }
        let (line, entry) = found.transpose()?.unwrap_or_else(|Broken { line, what }| (line, Err(what)));
        self.count += 1;
        let record = (std::mem::replace(&mut self.line, line) == line && !is_last).then_some(self.count);
        let checked = entry.and_then(|entry| entry.check(line, &self.options)).and_then(|record| self.unique(record));
        Some(checked.map_err(|what| BadLine { file: self.name.clone(), line, record, what }))
    }
}

impl Reader {
    /// Chooses by the first characters. Lines of JSON from a slow pipe are then stored as they come.
    fn open(mut text: Text, options: &ReadOptions) -> Result<Self, Broken> {
        let mut next = || up_to_first_character(&mut text).map_err(|error| Broken::unreadable(1, error));
        let mut start = next()?;
        if start.ends_with(b"[") {
            start.extend(next()?);
        }
        let is_table = match (start.trim_ascii(), options.format) {
            // The command that wrote the file has failed. Success would look as if everything was loaded.
            ([], _) => return Err(Broken { line: 1, what: "the file is empty: there are no lines".into() }),
            (_, Some(format)) => format.is_table(),
            _ if options.records.is_some() => false,
            _ if !options.columns.is_empty() => true,
            // An array begins with a record, unlike the title `[Draft] Prices`.
            ([b'{' | b'['] | [b'[', .., b'{' | b'[' | b']' | b'"'], None) => options.delimiter.is_some(),
            (_, None) => true,
        };
        if (is_table && options.records.is_some()) || (!is_table && !options.columns.is_empty()) {
            return Err(Broken { line: 1, what: "--records is only for JSON, and --columns only for tables".into() });
        }
        if !is_table && !options.types.is_empty() {
            return Err(Broken { line: 1, what: "--types is only for tables; JSON has its own types".into() });
        }
        let key_parts = KeyParts::new(options).map_err(|what| Broken { line: 1, what })?;
        let text = Box::new(Cursor::new(start).chain(text));
        Ok(if is_table {
            let table = Table::open(text, key_parts, options);
            table.map_or_else(|why| Self::Stopped(Some(why), Format::Csv), |table| Self::Table(table.into()))
        } else {
            Self::Json(Objects::new(text, key_parts, options).into())
        })
    }
}

fn up_to_first_character(text: impl BufRead) -> io::Result<Vec<u8>> {
    let (mut start, mut bytes) = (Vec::new(), text.take(SPACE_BYTES_MAX).bytes());
    while start.last().is_none_or(u8::is_ascii_whitespace) {
        let Some(byte) = bytes.next() else { break };
        start.push(byte?);
    }
    Ok(start)
}

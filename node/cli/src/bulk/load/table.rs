//! Finds the header of a table, and turns the rows below it into records.

use std::collections::BTreeSet;
use std::io::{Cursor, Read};

use csv::StringRecord;
use rondo_text::{counted, is_word, trim};
use serde::de::IgnoredAny;

use super::arguments::{Format, ReadOptions};
use super::cassandra::Python;
use super::key_parts::KeyParts;
use super::numbers::{self, Decimal};
use super::record::{EMPTY_KEY, Entry, Found, Reading};
use super::rows::Rows;
use super::types::{self, Column};
use crate::bulk::input::fields::{listed, object, position, quoted, short};
use crate::bulk::input::{Broken, Text};

pub(super) const DELIMITERS: [u8; 4] = *b",;\t|";
/// The header is within this many bytes, and this many rows that are not empty.
const START_BYTES_MAX: u64 = 256 << 10;
const START_ROWS_MAX: usize = 20;
const ROW_NUMBERS: &str =
    "the unnamed column is assumed to hold row numbers and is left out; name it in the header to keep it";

pub(super) struct Table {
    rows: Rows<Text>,
    header: Header,
    keys: Vec<usize>,
    key_parts: KeyParts,
    /// The columns that are stored.
    columns: Vec<Column>,
    /// Whether the value is an object of these columns, or the cell of the only one.
    is_object: bool,
}

/// A row that may be the header.
#[derive(Clone)]
struct Header {
    line: u64,
    delimiter: u8,
    names: StringRecord,
    /// Whether a space follows each delimiter, as in `key, value`.
    is_padded: bool,
    /// The number of columns before the first one that the file names. pandas and R write their index there.
    unnamed: usize,
    /// The column that only numbers the rows.
    row_numbers: Option<usize>,
}

/// Returns the delimiter and the names of the row that is most likely the header, whatever the key is.
pub(super) fn likely_header(start: &[u8], options: &ReadOptions) -> (Option<u8>, Vec<String>) {
    let start = &start[..start.len().min(START_BYTES_MAX as usize)];
    let delimiters = [&DELIMITERS[..], options.delimiter.as_slice()].concat();
    let rows = Header::all_rows(start, &Vec::from_iter(BTreeSet::from_iter(delimiters)), options);
    let header = Header::choose(start, options).ok().or_else(|| Header::likely(&rows));
    header.map(|header| (Some(header.delimiter), header.named().map(String::from).collect())).unwrap_or_default()
}

fn is_row_number(cell: &str) -> bool {
    trim(cell).bytes().all(|byte| byte.is_ascii_digit())
}

/// Reads a cell to be padded like any other number of its table, in which `1.234` may be a whole one.
fn number_of_key(column: &str, cell: &str, decimal: Decimal) -> Result<String, String> {
    numbers::json(trim(cell), decimal).map_err(|what| format!("--pad: {column:?} is {:?}, {what}", short(cell)))
}

impl Table {
    pub(super) fn open(mut text: Text, key_parts: KeyParts, options: &ReadOptions) -> Result<Self, Broken> {
        let mut start = Vec::new();
        text.by_ref().take(START_BYTES_MAX).read_to_end(&mut start).map_err(|error| Broken::unreadable(1, error))?;
        let header = Header::choose(&start, options)?;
        let refused = |what| Broken { line: header.line.max(1), what };
        let keys: Result<Vec<_>, _> =
            options.key_names().iter().map(|key| position(header.names.iter(), key)).collect();
        let keys = keys.map_err(refused)?;
        let value = header.value_column(&keys, options).map_err(refused)?;
        let mut columns = Column::all(header.names.iter(), options).map_err(refused)?;
        columns.retain(|column| value.map_or(!column.name.is_empty(), |at| at == column.at));
        let whole: Text = Box::new(Cursor::new(start).chain(text));
        Ok(Self {
            rows: Rows::new(whole, header.delimiter, options),
            header,
            keys,
            key_parts,
            columns,
            is_object: value.is_none(),
        })
    }

    pub(super) fn reading(&self, options: &ReadOptions) -> Reading {
        let plain = if self.header.delimiter == b'\t' { Format::Tsv } else { Format::Csv };
        let backslashes = self.rows.suspected_writer().map(|python| {
            let format = python.format().name();
            format!("the backslashes are kept; if they come from Cassandra's COPY TO, add --format {format}")
        });
        // An id is a name, even if it is made of digits.
        let numbers = types::note(self.columns.iter().filter(|column| self.keys != [column.at]));
        let notes = [self.header.row_numbers.map(|_| ROW_NUMBERS.into()), backslashes, numbers];
        let format = Python::of(options.format).map_or(plain, Python::format);
        Reading { format, notes: notes.into_iter().flatten().chain(self.key_parts.notes()).collect() }
    }

    pub(super) fn next(&mut self, options: &ReadOptions) -> Result<Option<Found>, Broken> {
        while let Some((line, cells)) = self.rows.next()? {
            if line > self.header.line {
                return Ok(Some((line, cells.and_then(|cells| self.entry(cells, options)))));
            }
        }
        Ok(None)
    }

    fn entry(&mut self, mut cells: StringRecord, options: &ReadOptions) -> Result<Entry, String> {
        self.header.check_spaces(&cells, options)?;
        self.header.check(&cells, options)?;
        if options.trim {
            cells.trim();
        }
        let cell = |at: usize| cells.get(at).unwrap_or_default();
        let decimal = Decimal::of(options.decimal, self.header.delimiter);
        let parts = self.keys.iter().zip(self.key_parts.are_padded()).map(|(&at, is_padded)| {
            if is_padded { number_of_key(&self.header.names[at], cell(at), decimal) } else { Ok(cell(at).into()) }
        });
        let key = self.key_parts.join(&parts.collect::<Result<Vec<_>, _>>()?)?;
        if key.is_empty() {
            let column = listed(self.keys.iter().map(|at| &self.header.names[*at]));
            return Err(format!("{EMPTY_KEY}; fill in the cell in {column}, or remove the row"));
        }
        let mut fields = Vec::new();
        for column in &mut self.columns {
            let text = cell(column.at);
            match (column.read(text, decimal)?, self.is_object) {
                (None, false) => return Ok(Entry::bytes(key, text.as_bytes())),
                (Some(json), false) => return Ok(Entry::json(key, json)),
                (json, true) => fields.push((column.name.as_str(), json.unwrap_or_else(|| quoted(text)))),
            }
        }
        Ok(Entry::json(key, object(fields)))
    }
}

impl Header {
    fn new(line: u64, delimiter: u8, cells: &StringRecord) -> Self {
        let is_padded = cells.iter().skip(1).all(|cell| cell.starts_with(' '));
        let names: StringRecord = cells.iter().map(trim).collect();
        let unnamed = names.iter().take_while(|name| name.is_empty()).count();
        Self { line, delimiter, names, is_padded, unnamed, row_numbers: None }
    }

    fn choose(start: &[u8], options: &ReadOptions) -> Result<Self, Broken> {
        let given = options.delimiter.or((options.format == Some(Format::Tsv)).then_some(b'\t'));
        let rows = Self::all_rows(start, if given.is_some() { given.as_slice() } else { &DELIMITERS }, options);
        if !options.columns.is_empty() {
            return Self::of_columns(&options.columns, &rows);
        }
        let has_key = |row: &Self| row.named().count() > 1 && options.key_names().iter().all(|key| row.has(key));
        // The key can be the index, whose name is not in the file.
        let indexed = Self::likely(&rows).filter(|row| has_key(row) && !rows.iter().any(has_key));
        let header = indexed.map_or_else(|| Self::find(start, &rows, options).map(|row| row.with_index(&rows)), Ok)?;
        Ok(header.without_row_numbers(&rows, options))
    }

    /// Makes the header for a table that has none. It stands before the first line.
    fn of_columns(names: &[String], rows: &[Self]) -> Result<Self, Broken> {
        let mut fitting = rows.iter().filter(|row| row.line == rows[0].line && row.names.len() == names.len());
        let (Some(row), None) = (fitting.next(), fitting.next()) else {
            let what = format!(
                "no single delimiter gives the first row {}; check --columns, or add --delimiter",
                counted(names.len(), "cell", "cells")
            );
            return Err(Broken { line: 1, what });
        };
        Ok(Self { is_padded: false, ..Self::new(0, row.delimiter, &names.iter().collect()) })
    }

    /// Returns the first row that is as wide as most rows.
    fn likely(rows: &[Self]) -> Option<Self> {
        let width = |row: &Self| row.unnamed + row.named().count();
        let shapes: Vec<_> = rows.iter().map(|row| (row.delimiter, width(row))).collect();
        let count = |shape: &(u8, usize)| shapes.iter().filter(|other| *other == shape).count();
        let &(delimiter, usual) = shapes.iter().max_by_key(|shape| (shape.1 > 1, count(shape), shape.1))?;
        rows.iter()
            .find(|row| row.delimiter == delimiter && width(row) >= usual)
            .map(|row| row.clone().with_index(rows))
    }

    /// The first cells of a column below this row, without the empty ones.
    fn cells<'a>(&'a self, column: usize, rows: &'a [Self]) -> impl Iterator<Item = &'a str> {
        let below = rows.iter().filter(|row| row.delimiter == self.delimiter && row.line > self.line);
        below.filter_map(move |row| row.names.get(column)).filter(|cell| !cell.is_empty())
    }

    fn index_columns(&self, rows: &[Self]) -> Vec<usize> {
        (0..self.unnamed).filter(|column| self.cells(*column, rows).next().is_some()).collect()
    }

    /// Names the columns of an index as `reset_index` of pandas does.
    fn with_index(self, rows: &[Self]) -> Self {
        let columns = self.index_columns(rows);
        let name = |(column, name): (usize, &str)| match columns.binary_search(&column) {
            Ok(_) if columns.len() == 1 && !self.has("index") => "index".into(),
            Ok(level) => format!("level_{level}"),
            Err(_) => name.into(),
        };
        Self { names: self.names.iter().enumerate().map(name).collect(), ..self }
    }

    /// Leaves out an index of numbers, unless the user asks for it.
    fn without_row_numbers(self, rows: &[Self], options: &ReadOptions) -> Self {
        let [column] = self.index_columns(rows)[..] else { return self };
        let is_key = options.key.iter().any(|key| is_word(key, &self.names[column]));
        if is_key || options.value.is_some() || !self.cells(column, rows).all(is_row_number) {
            return self;
        }
        let names = self.names.iter().enumerate().map(|(at, name)| if at == column { "" } else { name }).collect();
        Self { names, row_numbers: Some(column), ..self }
    }

    /// Finds the row that names the key and another column. The rows above it are titles.
    fn find(start: &[u8], rows: &[Self], options: &ReadOptions) -> Result<Self, Broken> {
        let names_key = |row: &&Self| row.named().count() > 1 && options.key_names().iter().all(|key| row.has(key));
        let mut found = rows.iter().filter(names_key);
        let first = found.next().ok_or_else(|| Self::not_found(start, rows, options))?;
        // A title can have the name of the key in it, and so can a record. Hardly any has that of the value too.
        let is_certain = first.has(options.value.as_deref().unwrap_or("value"));
        let what = match found.find(|other| other.names != first.names) {
            Some(other) if other.line == first.line => {
                "the header has two delimiters; choose one with --delimiter".into()
            }
            Some(other) if !is_certain && first.may_be_title_of(other) => {
                format!("either this line or line {} could be the header; remove the title, or add --value", other.line)
            }
            _ if !is_certain && first.may_be_record(rows, options) => {
                "the rows above look like the same table; name its key column with --key, or remove them".into()
            }
            _ => return Ok(first.clone()),
        };
        Err(Broken { line: first.line, what })
    }

    fn may_be_title_of(&self, other: &Self) -> bool {
        let repeats_a_name = self.names.iter().zip(&other.names).any(|(a, b)| !a.is_empty() && is_word(a, b));
        let stands_on_it = other.line == self.line + 1 && !repeats_a_name;
        other.has("value") || other.named().count() > self.named().count() || stands_on_it
    }

    /// Returns true if rows as wide as this one stand right above it. One of them can be a title, if the user has named the key.
    fn may_be_record(&self, rows: &[Self], options: &ReadOptions) -> bool {
        let is_alike = |row: &Self| row.delimiter == self.delimiter && row.named().count() >= self.named().count();
        let is_full = |above: u64| rows.iter().any(|row| row.line + above == self.line && is_alike(row));
        is_full(1) && (options.key.is_empty() || is_full(2))
    }

    /// The first rows as each of the delimiters splits them, in the order of their lines.
    fn all_rows(start: &[u8], delimiters: &[u8], options: &ReadOptions) -> Vec<Self> {
        let mut rows: Vec<_> = delimiters.iter().flat_map(|one| Self::first_rows(start, *one, options)).collect();
        rows.sort_by_key(|row| row.line);
        rows
    }

    fn first_rows(start: &[u8], delimiter: u8, options: &ReadOptions) -> Vec<Self> {
        let mut rows = Rows::new(start, delimiter, options);
        let first = std::iter::from_fn(|| rows.next().ok()?).take(START_ROWS_MAX);
        first.filter_map(|(line, cells)| Some(Self::new(line, delimiter, &cells.ok()?))).collect()
    }

    fn not_found(start: &[u8], rows: &[Self], options: &ReadOptions) -> Broken {
        let mut values = serde_json::Deserializer::from_slice(start).into_iter::<IgnoredAny>();
        if values.find_map(Result::err).is_none_or(|error| error.is_eof() && start.len() as u64 == START_BYTES_MAX) {
            return Broken { line: 1, what: "the file is JSON, but neither a table nor a list of objects".into() };
        }
        if let Some(json) = rows.iter().find(|row| row.line > 1 && row.names.as_slice().starts_with(['{', '['])) {
            let what = format!("not JSON: remove the text before line {}, where JSON seems to begin", json.line);
            return Broken { line: 1, what };
        }
        let likely = Self::likely(rows);
        let keys = options.key_names().join(",");
        let what = if start.contains(&0) {
            "the file is binary; JSON, CSV and TSV can be loaded".into()
        } else if std::str::from_utf8(start).is_err_and(|error| error.error_len().is_some()) {
            super::record::NOT_UTF8.into()
        } else {
            let cells = listed(likely.iter().flat_map(Self::named));
            format!(
                "found no table header with the column {keys:?} and at least one other; this row has {cells}; use \
                 --key to name the key column, or --columns if the table has no header"
            )
        };
        Broken { line: likely.map_or(1, |row| row.line), what }
    }

    fn named(&self) -> impl Iterator<Item = &str> {
        self.names.iter().filter(|name| !name.is_empty())
    }

    fn has(&self, wanted: &str) -> bool {
        self.named().any(|name| is_word(name, wanted))
    }

    fn value_column(&self, keys: &[usize], options: &ReadOptions) -> Result<Option<usize>, String> {
        if let Some(name) = &options.value {
            return position(self.names.iter(), name).map(Some);
        }
        let mut seen = BTreeSet::new();
        if let Some(name) = self.named().find(|name| !seen.insert(*name)) {
            return Err(format!("the name {:?} occurs twice", short(name)));
        }
        match position(self.names.iter(), "value").ok().filter(|at| !keys.contains(at)) {
            Some(at) if seen.len() == keys.len() + 1 => Ok(Some(at)),
            Some(_) if options.key.is_empty() => Err(format!(
                "the table has the columns {}: use --value value to store that column, or --key key to store the \
                 whole row",
                listed(self.named())
            )),
            _ => Ok(None),
        }
    }

    /// Refuses a space that can belong to the cell as well as to the delimiter before it.
    fn check_spaces(&self, cells: &StringRecord, options: &ReadOptions) -> Result<(), &'static str> {
        for cell in cells.iter().filter(|cell| self.is_padded && cell.starts_with(' ')) {
            if trim(cell).starts_with('"') && !options.no_quotes {
                return Err("there is a space between a delimiter and a quote; remove it");
            }
            if !options.trim {
                return Err("the delimiters are followed by spaces; use --trim to drop the spaces, or remove them \
                     from the header to keep them in the values");
            }
        }
        Ok(())
    }

    /// Refuses a row of which a cell is missing, or would be lost.
    fn check(&self, cells: &StringRecord, options: &ReadOptions) -> Result<(), String> {
        let (found, expected) = (cells.len(), self.names.len());
        let is_filled = |cell: &str| !trim(cell).is_empty();
        if self.names.iter().skip(found).any(is_filled) {
            return Err(format!("the row has only {found} of the header's {expected} cells"));
        }
        if cells.iter().skip(expected).any(is_filled) {
            let delimiter = char::from(self.delimiter);
            return Err(format!(
                "the row has more than the header's {expected}; a cell with {delimiter:?} needs quotes",
                expected = counted(expected, "cell", "cells")
            ));
        }
        let written = self.names.iter().enumerate().map(|(at, name)| if at < self.unnamed { "" } else { name });
        if cells.iter().map(trim).eq(written) {
            return Err("the row repeats the header; load each table separately".into());
        }
        let is_data = |at, cell| is_filled(cell) && !(self.row_numbers == Some(at) && is_row_number(cell));
        let mut columns = self.names.iter().zip(cells).enumerate();
        let unnamed = columns.position(|(at, (name, cell))| name.is_empty() && is_data(at, cell));
        match unnamed.filter(|_| options.value.is_none()) {
            Some(at) => {
                Err(format!("column {} has no name; name it in the header, or choose one with --value", at + 1))
            }
            None => Ok(()),
        }
    }
}

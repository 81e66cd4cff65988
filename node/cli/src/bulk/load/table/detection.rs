//! Finds the header and the delimiter of a CSV or TSV file, for `rondo load`.
//!
//! The first rows are split with each possible delimiter, which gives the *candidates*. The header is the first
//! candidate that names the key (the columns of `--key`, or else `key`) and at least one other column. The rows above
//! it are titles, such as "Price list". If the choice is ambiguous, the file is rejected.
//!
//! ```text
//! line   text         split at `,`   split at `;`
//! 1      Price list   [Price list]   [Price list]
//! 2      key;price    [key;price]    [key] [price]   <- the header
//! 3      tea;3,50     [tea;3] [50]   [tea] [3,50]
//! ```
//!
//! Every candidate has the type `Header`, even if it is a title or a record. Its `names` are the row's cells, and
//! `named()` leaves out the empty ones. `leading_unnamed` counts the empty cells at its start. In `ReadOptions`, `key`,
//! `value` and `columns` are the flags of those names, and are empty or `None` if not given.
//!
//! pandas and R write an *index*, a label for each row, into leading columns without a name, as in the header
//! `,city,price`. These columns get a name here, unless they only number the rows.

use std::collections::BTreeSet;

use csv::StringRecord;
use rondo_text::{counted, is_word};
use serde::de::IgnoredAny;

use super::header::{Header, is_row_number};
use crate::bulk::input::FatalReadError;
use crate::bulk::input::fields::name_list;
use crate::bulk::load::arguments::{Format, ReadOptions};
use crate::bulk::load::record::NOT_UTF8;
use crate::bulk::load::rows::Rows;

/// The delimiters that are detected without `--delimiter`.
pub(crate) const DELIMITERS: [u8; 4] = *b",;\t|";

/// The header must be within this many bytes from the start of the file.
pub(super) const START_BYTES_MAX: u64 = 256 << 10;

/// The header must be within this many rows that are not blank.
const START_ROWS_MAX: usize = 20;

/// A guess at the header of a table that was rejected. It is empty if the table has no readable row.
#[derive(Default)]
pub(crate) struct HeaderGuess {
    pub(crate) delimiter: Option<u8>,
    pub(crate) names: Vec<String>,
}

/// Guesses the header, even if no row names the key. This serves to suggest flags.
pub(crate) fn guess_header(sample: &[u8], options: &ReadOptions) -> HeaderGuess {
    let start = &sample[..sample.len().min(START_BYTES_MAX as usize)];

    let header = find_header(start, options).ok().or_else(|| {
        let delimiters: BTreeSet<u8> = DELIMITERS.into_iter().chain(options.delimiter).collect();
        header_by_width(&split_first_rows(start, &Vec::from_iter(delimiters), options))
    });
    let Some(header) = header else { return HeaderGuess::default() };

    HeaderGuess { delimiter: Some(header.delimiter), names: header.named().map(String::from).collect() }
}

/// Finds the header in the start of a file.
pub(super) fn find_header(start: &[u8], options: &ReadOptions) -> Result<Header, FatalReadError> {
    let delimiters: &[u8] = match options.delimiter {
        Some(delimiter) => &[delimiter],
        None if options.format == Some(Format::Tsv) => b"\t",
        None => &DELIMITERS,
    };
    let candidates = split_first_rows(start, delimiters, options);

    if !options.columns.is_empty() {
        return header_from_flag(&options.columns, &candidates);
    }

    // With `--key index`, no row of the file names the key, because the index column has no name there.
    // `header_by_width` chooses a row without looking at the key, and names its index columns. That row is the header
    // if it then names the key.
    let header = if !candidates.iter().any(|row| names_key(row, options))
        && let Some(header) = header_by_width(&candidates)
        && names_key(&header, options)
    {
        header
    } else {
        name_index_columns(header_by_key(start, &candidates, options)?, &candidates)
    };

    Ok(drop_row_numbers(header, &candidates, options))
}

/// Returns the candidates: the first rows as each of the delimiters splits them, in the order of their lines.
fn split_first_rows(start: &[u8], delimiters: &[u8], options: &ReadOptions) -> Vec<Header> {
    let mut candidates = Vec::new();

    for &delimiter in delimiters {
        let mut rows = Rows::new(start, delimiter, options);

        for _ in 0..START_ROWS_MAX {
            let Ok(Some(row)) = rows.next() else { break };
            if let Ok(cells) = row.cells {
                candidates.push(Header::new(row.line, delimiter, &cells));
            }
        }
    }

    candidates.sort_by_key(|row| row.line);
    candidates
}

/// Makes a header from `--columns`. Its delimiter is the one that gives the first row a cell for each name.
fn header_from_flag(names: &[String], candidates: &[Header]) -> Result<Header, FatalReadError> {
    let first_row_splits = candidates.iter().filter(|row| row.line == candidates[0].line);
    let fitting: Vec<_> = first_row_splits.filter(|row| row.names.len() == names.len()).collect();

    let [row] = fitting[..] else {
        let what = format!(
            "no single delimiter gives the first row {}; check --columns, or add --delimiter",
            counted(names.len(), "cell", "cells")
        );
        return Err(FatalReadError { line: 1, what });
    };

    // Line 0 is above the first row, so every row is a record.
    let header = Header::new(0, row.delimiter, &names.iter().collect());
    Ok(Header { has_spaces_after_delimiters: false, ..header })
}

/// Whether a row names all parts of the key, and has at least two names.
fn names_key(row: &Header, options: &ReadOptions) -> bool {
    row.named().count() > 1 && options.key_names().iter().all(|key| row.has(key))
}

/// Returns the first candidate that names the key, unless another row or delimiter could be the right one.
fn header_by_key(start: &[u8], candidates: &[Header], options: &ReadOptions) -> Result<Header, FatalReadError> {
    let mut matching = candidates.iter().filter(|row| names_key(row, options));
    let Some(first) = matching.next() else {
        return Err(explain_missing_header(start, candidates, options));
    };

    // Another candidate that names the key, with different cells: the same line split at another delimiter, or a later
    // line.
    let alternative = matching.find(|other| other.names != first.names);
    let ambiguous = |what: String| Err(FatalReadError { line: first.line, what });

    if alternative.is_some_and(|other| other.line == first.line) {
        return ambiguous("the header has two delimiters; choose one with --delimiter".into());
    }

    // A row that also names the value column is the header. A title or a record would hardly contain both names.
    if first.has(options.value.as_deref().unwrap_or("value")) {
        return Ok(first.clone());
    }

    if let Some(other) = alternative
        && may_be_title_of(first, other)
    {
        return ambiguous(format!(
            "either this line or line {} could be the header; remove the title, or add --value",
            other.line
        ));
    }

    if may_be_record(first, candidates, options) {
        return ambiguous(
            "the rows above look like the same table; name its key column with --key, or remove them".into(),
        );
    }

    Ok(first.clone())
}

/// Whether `row` may be a title, and `later` the real header. Both name the key.
fn may_be_title_of(row: &Header, later: &Header) -> bool {
    // The later row looks more like a header.
    if later.has("value") || later.named().count() > row.named().count() {
        return true;
    }

    // A row directly below, with entirely different names, could be the header too.
    let repeats_a_name = row.names.iter().zip(&later.names).any(|(a, b)| !a.is_empty() && is_word(a, b));
    later.line == row.line + 1 && !repeats_a_name
}

/// Whether `row` may be a record that happens to contain the name of the key, because rows at least as wide are right
/// above it.
///
/// For example, in a table with the header `word,meaning`, the record `key,opens a lock` would otherwise be taken for
/// the header.
fn may_be_record(row: &Header, candidates: &[Header], options: &ReadOptions) -> bool {
    let is_as_wide = |other: &Header| other.delimiter == row.delimiter && other.named().count() >= row.named().count();
    let has_wide_row_above =
        |distance: u64| candidates.iter().any(|other| other.line + distance == row.line && is_as_wide(other));

    if options.key.is_empty() {
        return has_wide_row_above(1);
    }

    // With `--key`, the user has confirmed the name, so one wide row above is accepted as a title. It takes two to
    // raise doubt.
    has_wide_row_above(1) && has_wide_row_above(2)
}

/// How a delimiter splits a row.
#[derive(Clone, Copy, PartialEq, Eq)]
struct RowShape {
    delimiter: u8,

    /// The number of filled cells, plus the empty cells before the first of them, which may be index columns.
    width: usize,
}

impl RowShape {
    fn of(row: &Header) -> Self {
        Self { delimiter: row.delimiter, width: row.leading_unnamed + row.named().count() }
    }
}

/// Guesses the header without regard to the key: it is the first row that is as wide as most rows.
fn header_by_width(candidates: &[Header]) -> Option<Header> {
    let shapes: Vec<_> = candidates.iter().map(RowShape::of).collect();

    // A wrong delimiter leaves every row in one cell, so prefer shapes with several cells, and then the most frequent.
    let usual = shapes.iter().max_by_key(|shape| {
        let frequency = shapes.iter().filter(|other| other == shape).count();
        (shape.width > 1, frequency, shape.width)
    })?;

    let is_wide_enough = |row: &&Header| row.delimiter == usual.delimiter && RowShape::of(row).width >= usual.width;
    let header = candidates.iter().find(is_wide_enough)?;

    Some(name_index_columns(header.clone(), candidates))
}

/// Returns the cells that a column has in the candidates below the header, without the empty ones.
fn cells_below<'a>(header: &'a Header, column: usize, candidates: &'a [Header]) -> impl Iterator<Item = &'a str> {
    let rows = candidates.iter().filter(|row| row.delimiter == header.delimiter && row.line > header.line);
    rows.filter_map(move |row| row.names.get(column)).filter(|cell| !cell.is_empty())
}

/// Returns the leading columns that have no name in the file, but have cells.
fn index_columns(header: &Header, candidates: &[Header]) -> Vec<usize> {
    let has_cells = |column: &usize| cells_below(header, *column, candidates).next().is_some();
    (0..header.leading_unnamed).filter(has_cells).collect()
}

/// Names the index columns as `reset_index` of pandas does: `index` for a single one, or else `level_0`, `level_1`, ….
fn name_index_columns(header: Header, candidates: &[Header]) -> Header {
    let columns = index_columns(&header, candidates);
    let is_named_index = columns.len() == 1 && !header.has("index");

    let mut names = StringRecord::new();
    for (column, name) in header.names.iter().enumerate() {
        match columns.binary_search(&column) {
            Ok(_) if is_named_index => names.push_field("index"),
            Ok(level) => names.push_field(&format!("level_{level}")),
            Err(_) => names.push_field(name),
        }
    }

    Header { names, ..header }
}

/// Removes the name of an index column that only numbers the rows. A column without a name is not stored.
fn drop_row_numbers(header: Header, candidates: &[Header], options: &ReadOptions) -> Header {
    let [column] = index_columns(&header, candidates)[..] else { return header };

    // The user has asked for the index, or has chosen the column to store.
    let is_key = options.key.iter().any(|key| is_word(key, &header.names[column]));
    if is_key || options.value.is_some() {
        return header;
    }

    // An index with other content is data.
    if !cells_below(&header, column, candidates).all(is_row_number) {
        return header;
    }

    let names = header.names.iter().enumerate().map(|(index, name)| if index == column { "" } else { name }).collect();
    Header { names, row_number_column: Some(column), ..header }
}

/// Returns the error for a file in which no row names the key. The file may not be a table at all.
fn explain_missing_header(start: &[u8], candidates: &[Header], options: &ReadOptions) -> FatalReadError {
    if is_json(start) {
        return FatalReadError { line: 1, what: "the file is JSON, but neither a table nor a list of objects".into() };
    }

    if let Some(json) = candidates.iter().find(|row| row.line > 1 && row.names.as_slice().starts_with(['{', '['])) {
        let what = format!("not JSON: remove the text before line {}, where JSON seems to begin", json.line);
        return FatalReadError { line: 1, what };
    }

    let likely_header = header_by_width(candidates);
    let line = likely_header.as_ref().map_or(1, |row| row.line);

    if start.contains(&0) {
        return FatalReadError { line, what: "the file is binary; JSON, CSV and TSV can be loaded".into() };
    }

    // An error without a length only means that `start` ends in the middle of a character.
    if std::str::from_utf8(start).is_err_and(|error| error.error_len().is_some()) {
        return FatalReadError { line, what: NOT_UTF8.into() };
    }

    let keys = options.key_names().join(",");
    let cells = name_list(likely_header.iter().flat_map(Header::named));
    let what = format!(
        "found no table header with the column {keys:?} and at least one other; this row has {cells}; use \
         --key to name the key column, or --columns if the table has no header"
    );
    FatalReadError { line, what }
}

/// Whether the start of a file is a sequence of JSON values.
fn is_json(start: &[u8]) -> bool {
    let mut values = serde_json::Deserializer::from_slice(start).into_iter::<IgnoredAny>();
    let Some(error) = values.find_map(Result::err) else { return true };

    // The start of a longer file can end in the middle of a value.
    error.is_eof() && start.len() as u64 == START_BYTES_MAX
}

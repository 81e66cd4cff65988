//! Turns the rows of a CSV or TSV file into records, for `rondo load`.
//!
//! `table/detection.rs` finds the header and the delimiter. Every row below the header is then one record. Its value is
//! the cell of one column, or the whole row as a JSON object.

pub(super) mod detection;
mod header;

use std::io::{Cursor, Read};

use csv::StringRecord;
use rondo_text::trim;

use self::header::Header;
use super::arguments::{Format, ReadOptions};
use super::cassandra::CqlshDialect;
use super::key_parts::KeyParts;
use super::numbers::{self, NumberStyle};
use super::record::{EMPTY_KEY, Interpretation, ParsedLine, RawRecord};
use super::rows::{Row, Rows};
use super::types::{self, Column};
use crate::bulk::input::fields::{index_of, json_object, json_string, name_list, shortened};
use crate::bulk::input::{FatalReadError, Text};

const ROW_NUMBERS_NOTE: &str =
    "the unnamed column is assumed to hold row numbers and is left out; name it in the header to keep it";

/// Reads the records of a table, one at a time.
pub(super) struct TableReader {
    rows: Rows<Text>,

    header: Header,

    /// The index of the column for each part of the key.
    key_columns: Vec<usize>,

    /// Joins the cells of these columns to a key, and pads them as `--pad` says.
    key_parts: KeyParts,

    /// The columns that make up the value.
    value_columns: Vec<Column>,

    /// Whether the value is a JSON object of these columns. Otherwise it is the cell of the only one.
    value_is_object: bool,
}

impl TableReader {
    pub(super) fn open(mut text: Text, key_parts: KeyParts, options: &ReadOptions) -> Result<Self, FatalReadError> {
        let mut start = Vec::new();
        let read = text.by_ref().take(detection::START_BYTES_MAX).read_to_end(&mut start);
        read.map_err(|error| FatalReadError::unreadable(1, error))?;

        let header = detection::find_header(&start, options)?;

        // A header from `--columns` has the line number 0.
        let header_error = |what| FatalReadError { line: header.line.max(1), what };

        let mut key_columns = Vec::new();
        for name in options.key_names() {
            key_columns.push(index_of(header.names.iter(), name).map_err(header_error)?);
        }

        // This is the column that `--value` names, or a lone column `value`. With `None`, the whole row is the value.
        let only_value_column = header.value_column(&key_columns, options).map_err(header_error)?;
        let mut value_columns = Column::from_header(header.names.iter(), options).map_err(header_error)?;
        match only_value_column {
            Some(index) => value_columns.retain(|column| column.index == index),
            None => value_columns.retain(|column| !column.name.is_empty()),
        }

        // Put the bytes that were read for the detection back in front of the rest.
        let whole: Text = Box::new(Cursor::new(start).chain(text));
        Ok(Self {
            rows: Rows::new(whole, header.delimiter, options),
            header,
            key_columns,
            key_parts,
            value_columns,
            value_is_object: only_value_column.is_none(),
        })
    }

    /// Returns the format and the notes for the user, judging by the rows so far.
    pub(super) fn interpretation(&self, options: &ReadOptions) -> Interpretation {
        let format = match CqlshDialect::of(options.format) {
            Some(dialect) => dialect.format(),
            None if self.header.delimiter == b'\t' => Format::Tsv,
            None => Format::Csv,
        };

        Interpretation { format, notes: self.notes() }
    }

    fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();

        if self.header.row_number_column.is_some() {
            notes.push(ROW_NUMBERS_NOTE.into());
        }

        if let Some(dialect) = self.rows.suspected_dialect() {
            let format = dialect.format().name();
            notes.push(format!(
                "the backslashes are kept; if they come from Cassandra's COPY TO, add --format {format}"
            ));
        }

        // Point out columns of numbers that are stored as text. A column that is the whole key is left out: it is an
        // identifier, even if it is made of digits.
        let other_columns = self.value_columns.iter().filter(|column| self.key_columns != [column.index]);
        notes.extend(types::untyped_numbers_note(other_columns));

        notes.extend(self.key_parts.notes());
        notes
    }

    /// Returns the next record, or `None` at the end of the file.
    pub(super) fn next(&mut self, options: &ReadOptions) -> Result<Option<ParsedLine>, FatalReadError> {
        while let Some(Row { line, cells }) = self.rows.next()? {
            // Skip the header, and any titles above it.
            if line <= self.header.line {
                continue;
            }

            let record = cells.and_then(|cells| self.read_row(cells, options));
            return Ok(Some(ParsedLine { line, record }));
        }

        Ok(None)
    }

    fn read_row(&mut self, mut cells: StringRecord, options: &ReadOptions) -> Result<RawRecord, String> {
        self.header.check_spaces(&cells, options)?;
        self.header.check_row(&cells, options)?;
        if options.trim {
            cells.trim();
        }

        let number_style = NumberStyle::of(options.decimal, self.header.delimiter);
        let key = self.build_key(&cells, number_style)?;

        let mut fields = Vec::new();
        for column in &mut self.value_columns {
            let cell = cells.get(column.index).unwrap_or_default();
            // This is `None` if the cell stays text, as it does unless `--types` gives its column another type.
            let typed_json = column.convert(cell, number_style)?;

            if !self.value_is_object {
                return Ok(match typed_json {
                    Some(json) => RawRecord::json(key, json),
                    None => RawRecord::bytes(key, cell.as_bytes()),
                });
            }

            fields.push((column.name.as_str(), typed_json.unwrap_or_else(|| json_string(cell))));
        }

        Ok(RawRecord::json(key, json_object(fields)))
    }

    fn build_key(&mut self, cells: &StringRecord, number_style: NumberStyle) -> Result<String, String> {
        let mut texts = Vec::new();
        for (&index, is_padded) in self.key_columns.iter().zip(self.key_parts.are_padded()) {
            let cell = cells.get(index).unwrap_or_default();
            if is_padded {
                texts.push(number_to_pad(&self.header.names[index], cell, number_style)?);
            } else {
                texts.push(cell.into());
            }
        }

        let key = self.key_parts.join(&texts)?;
        if key.is_empty() {
            let column = name_list(self.key_columns.iter().map(|index| &self.header.names[*index]));
            return Err(format!("{EMPTY_KEY}; fill in the cell in {column}, or remove the row"));
        }

        Ok(key)
    }
}

/// Converts a cell to a plain number before it is padded. This respects the table's decimal mark: with a decimal comma,
/// `1.234` means 1234.
fn number_to_pad(column: &str, cell: &str, style: NumberStyle) -> Result<String, String> {
    numbers::to_json(trim(cell), style).map_err(|what| format!("--pad: {column:?} is {:?}, {what}", shortened(cell)))
}

//! The header row of a CSV or TSV file that `rondo load` reads. It decides which column is the value, and whether a row
//! fits the table. The fields of `ReadOptions` are the command's flags, such as `--key`, `--value` and `--trim`.

use std::collections::BTreeSet;

use csv::StringRecord;
use rondo_text::{counted, is_word, trim};

use crate::bulk::input::fields::{index_of, name_list, shortened};
use crate::bulk::load::arguments::ReadOptions;

/// The header of a table. While the header is being sought, any row that could be it has this type too.
#[derive(Clone)]
pub(super) struct Header {
    /// The line of the row, counted from 1. It is 0 if the names come from `--columns`.
    pub(super) line: u64,

    pub(super) delimiter: u8,

    /// The trimmed cells of the row. A column without a name has an empty one.
    pub(super) names: StringRecord,

    /// Whether a space follows each delimiter, as in `key, value`.
    pub(super) has_spaces_after_delimiters: bool,

    /// The number of columns before the first one that has a name in the file. pandas and R write their *index*, a
    /// label for each row, there: the header `,name,price` has one. The loader may give these columns a name in
    /// `names`.
    pub(super) leading_unnamed: usize,

    /// The unnamed column that only numbers the rows, and is not stored.
    pub(super) row_number_column: Option<usize>,
}

impl Header {
    pub(super) fn new(line: u64, delimiter: u8, cells: &StringRecord) -> Self {
        let has_spaces_after_delimiters = cells.iter().skip(1).all(|cell| cell.starts_with(' '));
        let names: StringRecord = cells.iter().map(trim).collect();
        let leading_unnamed = names.iter().take_while(|name| name.is_empty()).count();

        Self { line, delimiter, names, has_spaces_after_delimiters, leading_unnamed, row_number_column: None }
    }

    /// Returns the names that are not empty.
    pub(super) fn named(&self) -> impl Iterator<Item = &str> {
        self.names.iter().filter(|name| !name.is_empty())
    }

    /// Whether a column has this name, in any letter case.
    pub(super) fn has(&self, wanted: &str) -> bool {
        self.named().any(|name| is_word(name, wanted))
    }

    /// Returns the column whose cell is the value, or `None` if the value is the whole row, as a JSON object.
    /// `key_columns` are the columns that make up the key: those of `--key`, or by default the column `key`.
    ///
    /// | columns | flags | the value is |
    /// |---|---|---|
    /// | any | `--value price` | the cell in `price` |
    /// | `key,name,price` | none | the whole row |
    /// | `key,value` | none | the cell in `value` |
    /// | `key,value,unit` | `--key key` | the whole row |
    /// | `key,value,unit` | none | unclear, so this is an error |
    pub(super) fn value_column(&self, key_columns: &[usize], options: &ReadOptions) -> Result<Option<usize>, String> {
        if let Some(name) = &options.value {
            return index_of(self.names.iter(), name).map(Some);
        }

        let mut distinct_names = BTreeSet::new();
        for name in self.named() {
            if !distinct_names.insert(name) {
                return Err(format!("the name {:?} occurs twice", shortened(name)));
            }
        }

        let Ok(value_index) = index_of(self.names.iter(), "value") else { return Ok(None) };
        if key_columns.contains(&value_index) {
            return Ok(None);
        }

        // The table has only the key and a column named `value`.
        if distinct_names.len() == key_columns.len() + 1 {
            return Ok(Some(value_index));
        }

        // The table has `key`, `value` and more columns, and no flag says whether to store those.
        if options.key.is_empty() {
            return Err(format!(
                "the table has the columns {}: use --value value to store that column, or --key key to store the \
                 whole row",
                name_list(self.named())
            ));
        }

        Ok(None)
    }

    /// Rejects a leading space that could belong either to its cell or to the delimiter before it. Under the header
    /// `key, value`, the row `a, b` may mean the value `b` with or without a space. `--trim` settles that.
    pub(super) fn check_spaces(&self, cells: &StringRecord, options: &ReadOptions) -> Result<(), &'static str> {
        if !self.has_spaces_after_delimiters {
            return Ok(());
        }

        for cell in cells.iter().filter(|cell| cell.starts_with(' ')) {
            // After a space, a quote does not open a quoted cell, so even `--trim` would store the quotes.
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

    /// Rejects a row that lacks a cell, has a cell that would be lost, or repeats the header.
    pub(super) fn check_row(&self, cells: &StringRecord, options: &ReadOptions) -> Result<(), String> {
        let found = cells.len();
        let expected = self.names.len();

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

        if cells.iter().map(trim).eq(self.names_in_file()) {
            return Err("the row repeats the header; load each table separately".into());
        }

        // Without `--value`, the whole row is stored by its column names, so a cell without a name would be lost.
        if options.value.is_none()
            && let Some(index) = self.unnamed_column_with_data(cells)
        {
            return Err(format!("column {} has no name; name it in the header, or choose one with --value", index + 1));
        }

        Ok(())
    }

    /// Returns the names as the file has them, without those that the loader has given to the index columns.
    fn names_in_file(&self) -> impl Iterator<Item = &str> {
        self.names.iter().enumerate().map(|(index, name)| if index < self.leading_unnamed { "" } else { name })
    }

    /// Returns the first column that has no name, but in which this row has something other than a row number.
    fn unnamed_column_with_data(&self, cells: &StringRecord) -> Option<usize> {
        for (index, (name, cell)) in self.names.iter().zip(cells).enumerate() {
            if !name.is_empty() || !is_filled(cell) {
                continue;
            }

            let only_numbers_the_row = self.row_number_column == Some(index) && is_row_number(cell);
            if !only_numbers_the_row {
                return Some(index);
            }
        }

        None
    }
}

pub(super) fn is_row_number(cell: &str) -> bool {
    trim(cell).bytes().all(|byte| byte.is_ascii_digit())
}

fn is_filled(cell: &str) -> bool {
    !trim(cell).is_empty()
}

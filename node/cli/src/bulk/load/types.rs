//! Converts the cells of a table to JSON numbers, booleans or nested JSON, as `rondo load --types` asks.
//!
//! Types are never guessed, because `007` need not be the number 7. A column without a declared type stays text, but
//! the user gets a note if it holds only numbers.

use clap::ValueEnum;
use rondo_text::{is_word, trim};
use serde::de::IgnoredAny;

use super::arguments::{ReadOptions, separator_before};
use super::numbers::{self, NumberStyle};
use crate::bulk::input::fields::{describe_json_error, index_of, json_string, name_list, shortened};
use crate::terminal::output::shell_word;

/// How spreadsheets, R and databases write that a cell has no value.
const NULL_SPELLINGS: [&str; 5] = ["", "null", "NA", "N/A", r"\N"];

/// The `--types` flag that [`untyped_numbers_note`] suggests names at most this many columns.
const SUGGESTED_COLUMNS_MAX: usize = 50;

/// What the cells of a column become in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum ColumnType {
    #[value(alias = "string")]
    Text,
    Number,
    #[value(alias = "bool")]
    Boolean,
    Json,
}

/// The value of one `--types` flag, such as `amount=number,paid=boolean`.
#[derive(Clone, Debug)]
pub(super) struct ColumnTypes {
    /// The value as the user typed it.
    pub(super) as_typed: String,

    columns: Vec<(String, ColumnType)>,
}

impl ColumnTypes {
    /// Parses the flag. Only a comma after a type separates two pairs, so `price, net=number` names the single column
    /// `price, net`.
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let mut columns = Vec::new();

        // The text since the last complete pair.
        let mut pending = String::new();

        for piece in text.split(',') {
            pending.push_str(piece);

            if let Some((name, type_name)) = pending.rsplit_once(['=', ':'])
                && let Ok(column_type) = ColumnType::from_str(trim(type_name), true)
            {
                columns.push((trim(name).to_owned(), column_type));
                pending.clear();
            } else if piece.contains('=') {
                return Err("the types are number, boolean, json and text");
            } else {
                pending.push(',');
            }
        }

        if !pending.is_empty() || columns.iter().any(|(name, _)| name.is_empty()) {
            return Err("expected NAME=TYPE, such as amount=number; the types are number, boolean, json and text");
        }

        Ok(Self { as_typed: text.into(), columns })
    }
}

/// A column of a table.
pub(super) struct Column {
    pub(super) name: String,

    /// The index of the column's cell in a row.
    pub(super) index: usize,

    /// The type that `--types` gives it.
    declared_type: Option<ColumnType>,

    seen: SeenCells,
}

/// What the cells of a column without a declared type have looked like so far. Null cells do not count.
#[derive(Clone, Copy, PartialEq, Eq)]
enum SeenCells {
    Nothing,
    OnlyNumbers,
    SomeText,
}

impl Column {
    /// Returns a column for each name of a header, with its declared type.
    pub(super) fn from_header<'a>(
        names: impl Iterator<Item = &'a str> + Clone,
        options: &ReadOptions,
    ) -> Result<Vec<Self>, String> {
        let mut columns = Vec::new();
        for (index, name) in names.clone().enumerate() {
            columns.push(Self { name: name.into(), index, declared_type: None, seen: SeenCells::Nothing });
        }

        for (name, column_type) in options.types.iter().flat_map(|types| &types.columns) {
            let index = index_of(names.clone(), name).map_err(|what| format!("--types: {what}"))?;
            let column = &mut columns[index];

            if column.declared_type.is_some_and(|earlier| earlier != *column_type) {
                return Err(format!("--types: the column {name:?} has two types"));
            }
            column.declared_type = Some(*column_type);
        }

        Ok(columns)
    }

    /// Converts a cell to the JSON of the column's type. Returns `None` if the cell stays text.
    pub(super) fn convert(&mut self, cell: &str, number_style: NumberStyle) -> Result<Option<String>, String> {
        let Some(column_type) = self.declared_type else {
            self.observe(trim(cell));
            return Ok(None);
        };

        let converted = match column_type {
            ColumnType::Text => return Ok(None),
            _ if is_null(cell) => Ok("null".into()),
            ColumnType::Number => numbers::to_json(trim(cell), number_style).map_err(String::from),
            ColumnType::Boolean => convert_boolean(cell),
            ColumnType::Json => validate_json(trim(cell)),
        };

        match converted {
            Ok(json) => Ok(Some(json)),
            Err(what) => Err(format!("the column {} has {:?}, {what}", json_string(&self.name), shortened(cell))),
        }
    }

    fn observe(&mut self, cell: &str) {
        if self.seen == SeenCells::SomeText || is_null(cell) {
            return;
        }

        self.seen = if numbers::looks_like_quantity(cell) { SeenCells::OnlyNumbers } else { SeenCells::SomeText };
    }
}

fn is_null(cell: &str) -> bool {
    NULL_SPELLINGS.iter().any(|spelling| trim(cell).eq_ignore_ascii_case(spelling))
}

fn convert_boolean(cell: &str) -> Result<String, String> {
    let value = match rondo_text::boolean(cell) {
        Some(value) => value,
        // PostgreSQL writes `t` and `f`.
        None if is_word(cell, "t") => true,
        None if is_word(cell, "f") => false,
        None => return Err("which is neither true nor false".into()),
    };

    Ok(value.to_string())
}

fn validate_json(cell: &str) -> Result<String, String> {
    match serde_json::from_str::<IgnoredAny>(cell) {
        Ok(_) => Ok(cell.into()),
        Err(error) => Err(format!("which is not JSON: {}", describe_json_error(&error))),
    }
}

/// Returns a note for the user if some of these columns have contained only numbers, but are stored as text.
pub(super) fn untyped_numbers_note<'a>(columns: impl Iterator<Item = &'a Column>) -> Option<String> {
    let numeric_columns = columns.filter(|column| column.seen == SeenCells::OnlyNumbers);
    let names: Vec<_> = numeric_columns.map(|column| column.name.as_str()).take(SUGGESTED_COLUMNS_MAX).collect();
    let first_name = names.first()?;

    let pairs: Vec<_> = names.iter().map(|name| format!("{name}=number")).collect();
    let flag = shell_word(&pairs.join(","));
    // This is `=` if the name begins with `-`, and otherwise a space.
    let space = separator_before(first_name);

    Some(format!(
        "the numbers in {} are treated as strings, so a query sorts 100 before 25; to store numbers, add \
         --types{space}{flag}",
        name_list(names.into_iter())
    ))
}

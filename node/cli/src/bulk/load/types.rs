//! The types of a table's columns. A cell is a text unless `--types` says otherwise: `007` is not the number 7.

use clap::ValueEnum;
use rondo_text::{is_word, trim};
use serde::de::IgnoredAny;

use super::arguments::ReadOptions;
use super::numbers::{self, Decimal};
use crate::bulk::input::fields::{explain, listed, position, quoted, short};
use crate::terminal::output::shell_word;

/// How spreadsheets, R and databases write that a cell has no value.
const ABSENT: [&str; 5] = ["", "null", "NA", "N/A", r"\N"];
/// The note names this many columns in its flag.
const NOTED_MAX: usize = 50;

/// What the cells of a column become in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Type {
    #[value(alias = "string")]
    Text,
    Number,
    #[value(alias = "bool")]
    Boolean,
    Json,
}

/// The value of one `--types`.
#[derive(Clone, Debug)]
pub(super) struct Types {
    pub(super) as_typed: String,
    columns: Vec<(String, Type)>,
}

impl Types {
    /// A name can have commas, because only a comma after a type ends it.
    pub(super) fn parse(text: &str) -> Result<Self, &'static str> {
        let (mut columns, mut pending) = (Vec::new(), String::new());
        for piece in text.split(',') {
            pending.push_str(piece);
            match pending.rsplit_once(['=', ':']).map(|(name, kind)| (name, Type::from_str(trim(kind), true))) {
                Some((name, Ok(kind))) => {
                    columns.push((trim(name).to_owned(), kind));
                    pending.clear();
                }
                _ if piece.contains('=') => return Err("the types are number, boolean, json and text"),
                _ => pending.push(','),
            }
        }
        if !pending.is_empty() || columns.iter().any(|(name, _)| name.is_empty()) {
            return Err("expected NAME=TYPE, such as amount=number; the types are number, boolean, json and text");
        }
        Ok(Self { as_typed: text.into(), columns })
    }
}

/// A column whose cells are stored.
pub(super) struct Column {
    pub(super) name: String,
    /// Its place in a row.
    pub(super) at: usize,
    given: Option<Type>,
    seen: Seen,
}

/// What the cells of a column without a type have been so far.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Seen {
    Nothing,
    Numbers,
    Texts,
}

impl Column {
    /// Returns the columns of a header.
    pub(super) fn all<'a>(
        names: impl Iterator<Item = &'a str> + Clone,
        options: &ReadOptions,
    ) -> Result<Vec<Self>, String> {
        let column = |(at, name): (usize, &str)| Self { name: name.into(), at, given: None, seen: Seen::Nothing };
        let mut columns: Vec<_> = names.clone().enumerate().map(column).collect();
        for (name, kind) in options.types.iter().flat_map(|types| &types.columns) {
            let at = position(names.clone(), name).map_err(|what| format!("--types: {what}"))?;
            if columns[at].given.replace(*kind).is_some_and(|earlier| earlier != *kind) {
                return Err(format!("--types: the column {name:?} has two types"));
            }
        }
        Ok(columns)
    }

    /// Returns the JSON of a cell, or `None` if it is a text.
    pub(super) fn read(&mut self, cell: &str, decimal: Decimal) -> Result<Option<String>, String> {
        let json = match self.given {
            None => {
                self.see(trim(cell));
                return Ok(None);
            }
            Some(Type::Text) => return Ok(None),
            Some(_) if is_absent(cell) => Ok("null".into()),
            Some(Type::Number) => numbers::json(trim(cell), decimal).map_err(String::from),
            Some(Type::Boolean) => boolean(cell),
            Some(Type::Json) => json(trim(cell)),
        };
        json.map(Some).map_err(|what| format!("the column {} has {:?}, {what}", quoted(&self.name), short(cell)))
    }

    fn see(&mut self, cell: &str) {
        if self.seen != Seen::Texts && !is_absent(cell) {
            self.seen = if numbers::looks_like_one(cell) { Seen::Numbers } else { Seen::Texts };
        }
    }
}

fn is_absent(cell: &str) -> bool {
    ABSENT.iter().any(|word| trim(cell).eq_ignore_ascii_case(word))
}

/// PostgreSQL writes `t` and `f`.
fn boolean(cell: &str) -> Result<String, String> {
    let letter = [("t", true), ("f", false)].into_iter().find(|(letter, _)| is_word(cell, letter));
    let truth = rondo_text::boolean(cell).or(letter.map(|(_, truth)| truth));
    truth.map(|truth| truth.to_string()).ok_or_else(|| "which is neither true nor false".into())
}

fn json(cell: &str) -> Result<String, String> {
    let checked = serde_json::from_str::<IgnoredAny>(cell);
    checked.map(|_| cell.into()).map_err(|error| format!("which is not JSON: {}", explain(&error)))
}

/// Names those of the columns that have only had numbers, but are stored as texts.
pub(super) fn note<'a>(columns: impl Iterator<Item = &'a Column>) -> Option<String> {
    let numbers = columns.filter(|column| column.seen == Seen::Numbers);
    let names: Vec<_> = numbers.map(|column| column.name.as_str()).take(NOTED_MAX).collect();
    let flag = shell_word(&names.iter().map(|name| format!("{name}=number")).collect::<Vec<_>>().join(","));
    let space = if names.first()?.starts_with('-') { '=' } else { ' ' };
    Some(format!(
        "the numbers in {} are treated as strings, so a query sorts 100 before 25; to store numbers, add \
         --types{space}{flag}",
        listed(names.into_iter())
    ))
}

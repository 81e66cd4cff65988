//! Turns a number as a table has it into JSON. Its digits stay as they are, so nothing is rounded.

use clap::ValueEnum;

/// What stands between groups of digits, besides the mark that is not the decimal one.
const GROUP_MARKS: [char; 6] = [' ', '\u{a0}', '\u{2009}', '\u{202f}', '\'', '’'];

/// The values of `--decimal`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum Mark {
    /// 1,234.5
    #[value(alias = ".")]
    Point,
    /// 1.234,5
    #[value(alias = ",")]
    Comma,
}

/// What is known about the decimal mark of a table.
#[derive(Clone, Copy)]
pub(super) enum Decimal {
    Given(Mark),
    /// A point, as programs write it.
    Assumed,
    /// Spreadsheets put semicolons between cells where the comma is the decimal mark. So `1.234` may be a whole number.
    Doubtful,
}

impl Decimal {
    pub(super) fn of(given: Option<Mark>, delimiter: u8) -> Self {
        given.map_or(if delimiter == b';' { Self::Doubtful } else { Self::Assumed }, Self::Given)
    }
}

/// The error goes on after the cell in a message.
pub(super) fn json(cell: &str, decimal: Decimal) -> Result<String, &'static str> {
    const NO_NUMBER: &str = "which is not a number";
    const UNCLEAR: &str = "whose decimal mark is ambiguous; add --decimal point or --decimal comma";
    if let Decimal::Given(mark) = decimal {
        return read(cell, mark).ok_or("which is not a number with the mark given by --decimal");
    }
    match (read(cell, Mark::Point), decimal) {
        (None, _) => Err(if read(cell, Mark::Comma).is_some() { UNCLEAR } else { NO_NUMBER }),
        (Some(_), _) if cell.contains(',') => Err(UNCLEAR),
        (Some(_), Decimal::Doubtful) if cell.contains('.') && read(cell, Mark::Comma).is_some() => Err(UNCLEAR),
        (Some(number), _) => Ok(number),
    }
}

/// Whether a cell is most likely a quantity. Postal codes and telephone numbers begin with 0 or +.
pub(super) fn looks_like_one(cell: &str) -> bool {
    let is_code = matches!(cell.as_bytes(), [b'+', ..] | [b'0', b'0'..=b'9', ..]);
    !is_code && (is_digits(cell) || read(cell, Mark::Point).or_else(|| read(cell, Mark::Comma)).is_some())
}

fn read(cell: &str, mark: Mark) -> Option<String> {
    let (decimal, group) = if mark == Mark::Point { ('.', ',') } else { (',', '.') };
    let (sign, unsigned) = split_sign(cell);
    let (digits, exponent) = unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));
    let (whole, fraction) = digits.split_once(decimal).unwrap_or((digits, ""));
    let whole = ungrouped(whole, group)?;
    let power = exponent.get(1..).map(|power| power.strip_prefix(['+', '-']).unwrap_or(power));
    if !is_digits(&format!("{whole}{fraction}")) || !power.is_none_or(is_digits) {
        return None;
    }
    let whole = Some(whole.trim_start_matches('0')).filter(|rest| !rest.is_empty()).unwrap_or("0");
    let point = if fraction.is_empty() { "" } else { "." };
    Some(format!("{sign}{whole}{point}{fraction}{exponent}"))
}

fn split_sign(cell: &str) -> (&'static str, &str) {
    match cell.strip_prefix(['-', '−']) {
        Some(rest) => ("-", rest),
        None => ("", cell.strip_prefix('+').unwrap_or(cell)),
    }
}

/// Removes the marks between groups, each of which must have three digits.
fn ungrouped(whole: &str, mark: char) -> Option<String> {
    let groups: Vec<_> = whole.split(|character| character == mark || GROUP_MARKS.contains(&character)).collect();
    let (first, others) = groups.split_first()?;
    let begins_well = (1..=3).contains(&first.len()) && !first.starts_with('0');
    (others.is_empty() || (begins_well && others.iter().all(|group| group.len() == 3))).then(|| groups.concat())
}

fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

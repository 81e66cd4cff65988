//! Converts a number in a table's cell, such as `1.234,50`, to JSON. Its digits are copied, so nothing is rounded.

use clap::ValueEnum;

/// The thousands separators that are accepted with either decimal mark: kinds of spaces and apostrophes.
const THOUSANDS_SEPARATORS: [char; 6] = [' ', '\u{a0}', '\u{2009}', '\u{202f}', '\'', '’'];

/// The number of digits between two thousands separators.
const GROUP_DIGITS: usize = 3;

const NOT_A_NUMBER: &str = "which is not a number";
const AMBIGUOUS: &str = "whose decimal mark is ambiguous; add --decimal point or --decimal comma";

/// The values of `--decimal`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum DecimalMark {
    /// 1,234.5
    #[value(alias = ".")]
    Point,

    /// 1.234,5
    #[value(alias = ",")]
    Comma,
}

/// What is known about the decimal mark of a table.
#[derive(Clone, Copy)]
pub(super) enum NumberStyle {
    /// The user has named the mark with `--decimal`.
    Given(DecimalMark),

    /// The mark is assumed to be a point, as programs write it.
    AssumedPoint,

    /// The cells are separated by semicolons, which spreadsheets use in countries with a decimal comma. So `1.234` may
    /// mean 1234.
    Doubtful,
}

impl NumberStyle {
    pub(super) fn of(given: Option<DecimalMark>, delimiter: u8) -> Self {
        match given {
            Some(mark) => Self::Given(mark),
            None if delimiter == b';' => Self::Doubtful,
            None => Self::AssumedPoint,
        }
    }
}

/// Converts a cell to a JSON number. The error is a clause that follows the cell in a message.
pub(super) fn to_json(cell: &str, style: NumberStyle) -> Result<String, &'static str> {
    if let NumberStyle::Given(mark) = style {
        return parse(cell, mark).ok_or("which is not a number with the mark given by --decimal");
    }

    let is_valid_with_comma = || parse(cell, DecimalMark::Comma).is_some();

    // A decimal comma, as in `1,5`, is never assumed.
    let Some(number) = parse(cell, DecimalMark::Point) else {
        return Err(if is_valid_with_comma() { AMBIGUOUS } else { NOT_A_NUMBER });
    };

    // The comma in `1,234` can be a thousands separator or a decimal mark.
    if cell.contains(',') {
        return Err(AMBIGUOUS);
    }

    // In a table with semicolons, so can the point in `1.234`.
    if matches!(style, NumberStyle::Doubtful) && cell.contains('.') && is_valid_with_comma() {
        return Err(AMBIGUOUS);
    }

    Ok(number)
}

/// Whether a cell is most likely a quantity, with either decimal mark.
pub(super) fn looks_like_quantity(cell: &str) -> bool {
    // A leading zero or plus suggests a postal code or a telephone number.
    if matches!(cell.as_bytes(), [b'+', ..] | [b'0', b'0'..=b'9', ..]) {
        return false;
    }

    is_digits(cell) || parse(cell, DecimalMark::Point).is_some() || parse(cell, DecimalMark::Comma).is_some()
}

/// Returns the JSON for a cell, or `None` if it is not a number with this decimal mark.
fn parse(cell: &str, mark: DecimalMark) -> Option<String> {
    let (decimal_mark, other_mark) = match mark {
        DecimalMark::Point => ('.', ','),
        DecimalMark::Comma => (',', '.'),
    };

    let (sign, unsigned) = split_sign(cell);
    let exponent_start = unsigned.find(['e', 'E']).unwrap_or(unsigned.len());
    let (mantissa, exponent) = unsigned.split_at(exponent_start);
    let (grouped_whole, fraction) = mantissa.split_once(decimal_mark).unwrap_or((mantissa, ""));
    let whole = without_thousands_separators(grouped_whole, other_mark)?;

    // Either side of the decimal mark may be empty, but not both.
    if !is_digits(&format!("{whole}{fraction}")) {
        return None;
    }

    if let Some(signed_power) = exponent.strip_prefix(['e', 'E']) {
        let power = signed_power.strip_prefix(['+', '-']).unwrap_or(signed_power);
        if !is_digits(power) {
            return None;
        }
    }

    // JSON allows no leading zeros, and needs a digit on each side of the point.
    let whole = match whole.trim_start_matches('0') {
        "" => "0",
        significant => significant,
    };
    let point = if fraction.is_empty() { "" } else { "." };

    Some(format!("{sign}{whole}{point}{fraction}{exponent}"))
}

/// Returns the sign as JSON writes it, and the rest of the cell.
fn split_sign(cell: &str) -> (&'static str, &str) {
    match cell.strip_prefix(['-', '−']) {
        Some(rest) => ("-", rest),
        None => ("", cell.strip_prefix('+').unwrap_or(cell)),
    }
}

/// Removes the thousands separators, among them `other_mark`: the point or comma that is not the decimal mark.
/// Returns `None` if one of them is misplaced.
fn without_thousands_separators(whole: &str, other_mark: char) -> Option<String> {
    let is_separator = |character| character == other_mark || THOUSANDS_SEPARATORS.contains(&character);
    let groups: Vec<_> = whole.split(is_separator).collect();
    let (first, others) = groups.split_first()?;

    if !others.is_empty() {
        let first_is_valid = (1..=GROUP_DIGITS).contains(&first.len()) && !first.starts_with('0');
        let others_are_valid = others.iter().all(|group| group.len() == GROUP_DIGITS);
        if !first_is_valid || !others_are_valid {
            return None;
        }
    }

    Some(groups.concat())
}

/// Whether a text consists of one or more ASCII digits.
pub(super) fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

//! Parses the numbers, durations and sizes in settings, flags and requests. Each parser returns `None` for text that is
//! invalid, ambiguous or too large.
//!
//! No quantity has a sign or an exponent. A comma is refused, because `1,500` means 1500 in some countries and 1.5 in
//! others (U2).

use std::time::Duration;

use crate::words::{trim, word};

/// Reads a whole number: `3`, `3.0` or `10_000`.
pub fn whole(text: &str) -> Option<u64> {
    let text = trim(text);
    digits(text.strip_suffix(".0").unwrap_or(text))
}

/// Reads a duration of whole milliseconds: `250ms`, `90 s`, `0.5s`, `1h30m`, `2 Days`.
///
/// The units range from weeks to milliseconds, and larger ones must come first. Months and years are refused, because
/// they have no fixed length.
pub fn duration(text: &str) -> Option<Duration> {
    let mut rest = trim(text);
    let mut total_ms = 0_u64;
    let mut previous_unit_ms = None;

    loop {
        let (term, after) = split_term(rest);
        let is_first = previous_unit_ms.is_none();
        let is_last = after.is_empty();

        // `1M` alone could be a month. Beside another term, as in `1H30M`, it is read as minutes.
        if term.unit == "M" && is_first && is_last {
            return None;
        }

        let unit_ms = unit_ms(term.unit)?;
        if previous_unit_ms.is_some_and(|previous| unit_ms >= previous) {
            return None;
        }

        let term_ms = multiply(term.number, unit_ms)?;
        if !term_ms.is_exact {
            return None;
        }

        total_ms = total_ms.checked_add(term_ms.rounded_down)?;
        if is_last {
            return Some(Duration::from_millis(total_ms));
        }

        rest = after;
        previous_unit_ms = Some(unit_ms);
    }
}

/// Reads a [`duration`], or a [`whole`] number without a unit, which then counts in `unit`.
pub fn duration_in(text: &str, unit: Duration) -> Option<Duration> {
    let Some(count) = whole(text) else { return duration(text) };
    let unit_ms = u64::try_from(unit.as_millis()).ok()?;
    count.checked_mul(unit_ms).map(Duration::from_millis)
}

/// Reads a number of bytes, rounded down: `512`, `4MiB`, `64Mi`, `1.5 GB`. `kB` is 1,000 and `KiB` is 1,024.
///
/// `64M` is refused, because Docker reads it as 64 MiB and Kubernetes as 64 MB.
pub fn size(text: &str) -> Option<u64> {
    let (term, after) = split_term(trim(text));
    if !after.is_empty() {
        return None;
    }

    let unit_bytes = match &*word(term.unit) {
        "" | "b" | "byte" | "bytes" => return whole(term.number),
        "kb" => 1_000,
        "mb" => 1_000_000,
        "gb" => 1_000_000_000,
        "tb" => 1_000_000_000_000,
        "ki" | "kib" => 1 << 10,
        "mi" | "mib" => 1 << 20,
        "gi" | "gib" => 1 << 30,
        "ti" | "tib" => 1 << 40,
        _ => return None,
    };
    let bytes = multiply(term.number, unit_bytes)?;
    Some(bytes.rounded_down)
}

/// Returns the length of a unit of time in milliseconds.
fn unit_ms(name: &str) -> Option<u64> {
    Some(match &*word(name) {
        "ms" | "msec" | "millisecond" | "milliseconds" => 1,
        "s" | "sec" | "secs" | "second" | "seconds" => 1_000,
        "m" | "min" | "mins" | "minute" | "minutes" => 60_000,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3_600_000,
        "d" | "day" | "days" => 86_400_000,
        "w" | "week" | "weeks" => 604_800_000,
        _ => return None,
    })
}

/// A number with its unit, such as the `30m` of `1h30m`. Neither is validated yet, and either can be empty.
struct Term<'a> {
    number: &'a str,
    unit: &'a str,
}

/// Splits a text into its first term and the rest. White space may follow the number and the unit.
fn split_term(text: &str) -> (Term<'_>, &str) {
    let (number, rest) = split_while(text, |c| matches!(c, '0'..='9' | '.' | '_'));
    let (unit, rest) = split_while(rest.trim_start(), |c| c.is_ascii_alphabetic());
    (Term { number, unit }, rest.trim_start())
}

/// Splits a text before the first character for which `belongs` is false.
fn split_while(text: &str, belongs: fn(char) -> bool) -> (&str, &str) {
    let end = text.find(|c| !belongs(c)).unwrap_or(text.len());
    text.split_at(end)
}

/// A decimal number multiplied by a unit.
struct Product {
    rounded_down: u64,
    /// Whether the product is a whole number, so that the rounding lost nothing.
    is_exact: bool,
}

/// Multiplies a decimal number, such as `1.5` or `.25`, by a unit.
fn multiply(number: &str, unit: u64) -> Option<Product> {
    let (integer, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let integer = if number.starts_with('.') { 0 } else { digits(integer)? };

    // The fraction is kept as two integers, `.25` as 25 / 100, so that the result is exact.
    let decimal_places = u32::try_from(fraction.len()).ok()?;
    let denominator = 10_u128.checked_pow(decimal_places)?;
    let numerator = u128::from(fraction.parse::<u64>().ok()?) * u128::from(unit);

    let from_integer = integer.checked_mul(unit)?;
    let from_fraction = u64::try_from(numerator / denominator).ok()?;
    let rounded_down = from_integer.checked_add(from_fraction)?;
    Some(Product { rounded_down, is_exact: numerator.is_multiple_of(denominator) })
}

/// Reads decimal digits, which single underscores may separate.
fn digits(text: &str) -> Option<u64> {
    // This refuses an empty text, two underscores in a row, and an underscore at either end.
    if text.split('_').any(str::is_empty) {
        return None;
    }

    let mut number = 0_u64;
    for character in text.chars().filter(|c| *c != '_') {
        let digit = character.to_digit(10)?;
        number = number.checked_mul(10)?.checked_add(digit.into())?;
    }
    Some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_people_and_other_programs_write_them() {
        for text in ["1h30m", "1H30M", "1h30m0s", " 1 hour 30 min\r", "90\u{a0}m", "1.5h", "5_400 S", ".0625d"] {
            assert_eq!(duration(text), Some(Duration::from_secs(5_400)), "{text}");
        }
        assert_eq!(duration("2w"), duration("14 Days"));
        assert_eq!(duration_in("90", Duration::from_secs(1)), duration("90000ms"));
    }

    #[test]
    fn what_is_ambiguous_or_too_large_is_no_duration() {
        let ambiguous = ["1", "1M", "1y", "1,5h", "1h30", "30m1h", "1s1s", "1 000s", "1:30"];
        let invalid = ["", "s", ".s", "1..5s", "+1s", "-1s", "1e3ms", "0.5ms", "1é", "9999999999999999h"];
        for text in ambiguous.into_iter().chain(invalid) {
            assert_eq!(duration(text), None, "{text}");
        }
    }

    #[test]
    fn sizes_have_decimal_and_binary_units() {
        let sizes = ["512", "512 B", "4mib", "64Mi", "1.5 GB", "0.1KiB"].map(size);
        assert_eq!(sizes, [512, 512, 4 << 20, 64 << 20, 1_500_000_000, 102].map(Some));
        assert_eq!(["", "MiB", "64M", "1.024", "1,024", "1MiB2", "99999999TiB"].map(size), [None; 7]);
    }

    #[test]
    fn a_whole_number_has_one_meaning() {
        assert_eq!([" 3", "3.0", "03", "10_000"].map(whole), [3, 3, 3, 10_000].map(Some));
        assert_eq!(["", "_", "1.000", "1,000", "1.5", "-1", "18446744073709551616"].map(whole), [None; 7]);
    }
}

//! Numbers, durations and sizes. None has a sign or an exponent. A comma is refused, because `1,500` has two meanings.

use std::time::Duration;

use crate::words::{trim, word};

/// Reads a whole number: `3`, `3.0` or `10_000`.
pub fn whole(text: &str) -> Option<u64> {
    let text = trim(text);
    digits(text.strip_suffix(".0").unwrap_or(text))
}

/// Reads a duration of whole milliseconds: `250ms`, `90 s`, `0.5s`, `1h30m`, `2 Days`. The units go from weeks down to
/// milliseconds, in this order. Months and years have no fixed length, and `1M` alone could be a month.
pub fn duration(text: &str) -> Option<Duration> {
    let (mut rest, mut ms, mut previous) = (trim(text), 0u64, u64::MAX);
    loop {
        let (number, name, after) = split(rest);
        let may_be_month = name == "M" && previous == u64::MAX && after.is_empty();
        let unit = unit_ms(name).filter(|unit| *unit < previous && !may_be_month)?;
        let (part, is_exact) = times(number, unit)?;
        ms = ms.checked_add(part).filter(|_| is_exact)?;
        if after.is_empty() {
            return Some(Duration::from_millis(ms));
        }
        (rest, previous) = (after, unit);
    }
}

/// Reads a [`duration`], or a [`whole`] number of `unit`.
pub fn duration_in(text: &str, unit: Duration) -> Option<Duration> {
    match whole(text) {
        Some(count) => count.checked_mul(unit.as_millis().try_into().ok()?).map(Duration::from_millis),
        None => duration(text),
    }
}

/// Reads a number of bytes: `512`, `4MiB`, `64Mi`, `1.5 GB`. `kB` is 1,000 and `KiB` is 1,024. `64M` is refused: Docker
/// and Kubernetes disagree about it.
pub fn size(text: &str) -> Option<u64> {
    let (number, name, "") = split(trim(text)) else { return None };
    let unit = match &*word(name) {
        "" | "b" | "byte" | "bytes" => return whole(number),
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
    times(number, unit).map(|(bytes, _)| bytes)
}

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

/// Splits a text into its first number, the letters after it, and the rest.
fn split(text: &str) -> (&str, &str, &str) {
    let end = |text: &str, belongs: fn(char) -> bool| text.find(|c| !belongs(c)).unwrap_or(text.len());
    let (number, rest) = text.split_at(end(text, |c| matches!(c, '0'..='9' | '.' | '_')));
    let rest = rest.trim_start();
    let (name, rest) = rest.split_at(end(rest, |c| c.is_ascii_alphabetic()));
    (number, name, rest.trim_start())
}

/// Multiplies a decimal number by a unit. Returns the product rounded down, and whether it is exact.
fn times(number: &str, unit: u64) -> Option<(u64, bool)> {
    let (integer, fraction) = number.split_once('.').unwrap_or((number, "0"));
    let integer = if number.starts_with('.') { 0 } else { digits(integer)? };
    let scale = 10u128.checked_pow(fraction.len().try_into().ok()?)?;
    let part = u128::from(fraction.parse::<u64>().ok()?) * u128::from(unit);
    let product = integer.checked_mul(unit)?.checked_add((part / scale).try_into().ok()?)?;
    Some((product, part.is_multiple_of(scale)))
}

/// Reads digits, between which `_` may stand.
fn digits(text: &str) -> Option<u64> {
    if text.split('_').any(str::is_empty) {
        return None;
    }
    let append = |number: u64, digit: char| number.checked_mul(10)?.checked_add(digit.to_digit(10)?.into());
    text.chars().filter(|c| *c != '_').try_fold(0, append)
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

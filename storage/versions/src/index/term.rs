//! Terms: plain JSON values as texts whose byte order is the order of the values. Byte table: `docs/internals/formats.md`.
//!
//! A term ends with a zero and has no other, so terms can follow each other. It is UTF-8, so a listing can treat a position
//! in an index like a key.

use std::borrow::Cow;

use unicase::UniCase;

/// The maximum length of a text, and of the digits of a number. The bytes 0 and 1 count twice.
pub const TERM_BYTES_MAX: usize = 512;
pub(super) const END: char = '\0';

/// The term of a field that a value lacks. It is below all others, and of no type, so no range with a bound has it.
pub(super) const MISSING: &str = "_\0";

/// The first character of a term. Their order is that of jq.
const NULL: char = 'a';
const FALSE: char = 'b';
const TRUE: char = 'c';
const NEGATIVE: char = 'd';
const ZERO: char = 'e';
const POSITIVE: char = 'f';
const TEXT: char = 't';

/// A JSON value that is neither an array nor an object.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Literal(pub(super) String);

/// A value is too long for an index, or has too large an exponent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TooLong;

impl Literal {
    /// Reads a JSON text. `None` if it is no plain value, or too long.
    pub fn of_json(json: &str) -> Option<Self> {
        let value: &serde_json::value::RawValue = serde_json::from_str(json).ok()?;
        of_value(value.get()).ok()?.map(Self)
    }

    /// A text. `None` if it is too long.
    pub fn of_text(text: &str) -> Option<Self> {
        of_text(text).ok().map(Self)
    }

    /// Whether it is a text.
    pub fn is_text(&self) -> bool {
        self.0.starts_with(TEXT)
    }

    /// The same value without regard to case. `None` if it becomes too long.
    pub(super) fn folded(self) -> Option<Self> {
        folded(self.0).ok().map(Self)
    }

    /// The first characters of the terms of its type: the lowest one, and the one after the highest.
    pub(super) fn type_bounds(&self) -> (u8, u8) {
        let (first, last) = match char::from(self.0.as_bytes()[0]) {
            FALSE | TRUE => (FALSE, TRUE),
            NEGATIVE | ZERO | POSITIVE => (NEGATIVE, POSITIVE),
            other => (other, other),
        };
        (first as u8, last as u8 + 1)
    }
}

/// The term of a valid JSON value. Arrays and objects have none.
pub(super) fn of_value(json: &str) -> Result<Option<String>, TooLong> {
    let word = |tag| Ok(Some(String::from_iter([tag, END])));
    match json.as_bytes().first() {
        None | Some(b'[' | b'{') => Ok(None),
        Some(b'n') => word(NULL),
        Some(b'f') => word(FALSE),
        Some(b't') => word(TRUE),
        Some(b'"') if !json.contains('\\') => of_text(&json[1..json.len() - 1]).map(Some),
        // Half of a surrogate pair is no text that a query could name, so its key counts as skipped.
        Some(b'"') => of_text(&serde_json::from_str::<String>(json).map_err(|_| TooLong)?).map(Some),
        Some(_) => of_number(json).map(Some),
    }
}

/// A term after Unicode's full case folding. Each character is folded by itself, so a prefix stays a prefix.
pub(super) fn folded(term: String) -> Result<String, TooLong> {
    if !term.starts_with(TEXT) {
        return Ok(term);
    }
    // The first character, the escapes and the end have no case.
    Some(UniCase::new(term).to_folded_case()).filter(|term| term.len() <= TERM_BYTES_MAX + 2).ok_or(TooLong)
}

fn of_text(text: &str) -> Result<String, TooLong> {
    let mut escaped = Cow::Borrowed(text);
    if text.len() <= TERM_BYTES_MAX && text.bytes().any(|byte| byte <= 1) {
        escaped = text.replace('\u{1}', "\u{1}\u{2}").replace(END, "\u{1}\u{1}").into();
    }
    if escaped.len() > TERM_BYTES_MAX {
        return Err(TooLong);
    }
    let mut term = String::with_capacity(escaped.len() + 2);
    term.push(TEXT);
    term.push_str(&escaped);
    term.push(END);
    Ok(term)
}

/// A number is written as 0.DIGITS times ten to an exponent, with the exponent first. No digit is lost, unlike in a float.
fn of_number(json: &str) -> Result<String, TooLong> {
    let (is_negative, unsigned) = json.strip_prefix('-').map_or((false, json), |rest| (true, rest));
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all = [whole, fraction].concat();
    let significant = all.trim_start_matches('0');
    let digits = significant.trim_end_matches('0');
    if digits.is_empty() {
        return Ok(String::from_iter([ZERO, END]));
    }
    let shift = significant.len() as i64 - fraction.len() as i64;
    let exponent = exponent.parse::<i32>().ok().and_then(|exponent| i16::try_from(i64::from(exponent) + shift).ok());
    let exponent = exponent.filter(|_| digits.len() <= TERM_BYTES_MAX).ok_or(TooLong)?.abs_diff(i16::MIN);
    if !is_negative {
        return Ok(format!("{POSITIVE}{exponent:04x}{digits}{END}"));
    }
    // The order is reversed. The tilde is above all digits, so that -0.12 comes before -0.1.
    let digits = String::from_iter(digits.bytes().map(|digit| char::from(b'9' - digit + b'0')));
    Ok(format!("{NEGATIVE}{:04x}{digits}~{END}", !exponent))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn term(json: &str) -> String {
        Literal::of_json(json).unwrap().0
    }

    #[test]
    fn terms_have_the_order_of_their_values() {
        let numbers = "-1e300 -100 -20 -19.5 -19 -0.12 -0.1 -1e-9 0 1e-300 0.1 0.12 1 9 9.9 10 \
            9007199254740992 9007199254740993 1e300";
        let texts = r#""" "\u0000" "\u0000a" "\u0001" "\u0002" "10" "9" "a" "a\u0000" "ab" "é""#;
        let all = ["null false true", numbers, texts].into_iter().flat_map(str::split_whitespace);
        let terms = Vec::from_iter(all.map(term));
        assert!(terms.is_sorted_by(|one, next| one < next), "{terms:?}");
        assert!(terms.iter().all(|term| term.find(END) == Some(term.len() - 1)));
    }

    #[test]
    fn the_spelling_of_a_value_does_not_matter() {
        for same in [["9.9", "9.90", "99e-1", "0.099E+2"], ["0", "-0", "0.0", "0e99999999999"]] {
            assert!(same.iter().all(|json| term(json) == term(same[0])), "{same:?}");
        }
        assert_eq!(term(r#""\u0061\/""#), term(r#""a/""#));
    }

    #[test]
    fn folding_follows_unicode_and_keeps_the_limit() {
        let fold = |text: &str| Literal::of_text(text).unwrap().folded();
        for same in [["Straße", "STRASSE", "straẞe"], ["ΟΔΟΣ", "οδος", "οδοσ"], ["\u{212a}\0", "K\0", "k\0"]]
        {
            assert!(same.iter().all(|text| fold(text).is_some() && fold(text) == fold(same[0])), "{same:?}");
        }
        assert_ne!(fold("é"), fold("e"));
        assert_eq!(fold(&"\u{390}".repeat(TERM_BYTES_MAX / 2)), None, "it folds to three characters");
    }

    #[test]
    fn the_limits_are_exact() {
        let text = |bytes| format!("{:?}", "x".repeat(bytes));
        assert!(of_value(&text(TERM_BYTES_MAX)).is_ok() && of_value(&"1".repeat(TERM_BYTES_MAX)).is_ok());
        for json in [text(TERM_BYTES_MAX + 1), "1".repeat(TERM_BYTES_MAX + 1), "1e40000".into(), r#""\ud800""#.into()] {
            assert_eq!(of_value(&json), Err(TooLong), "{json}");
        }
        assert!(["[1]", "{}", "open", "01", ""].into_iter().all(|json| Literal::of_json(json).is_none()));
    }
}

//! Encodes the values of indexed fields as *terms*: strings whose byte order is the order of the values. Byte table:
//! `docs/internals/formats.md`.
//!
//! Only *plain* values have a term: `null`, booleans, numbers and strings. The first character of a term gives the
//! type. A term ends with a zero byte and has no other, so the terms of several fields can be concatenated. It is
//! UTF-8, so a listing can treat a position in an index like a key.

use std::borrow::Cow;

use unicase::UniCase;

/// The maximum length of a text, and of the digits of a number. The bytes 0 and 1 count twice, because they are
/// escaped.
pub const TERM_BYTES_MAX: usize = 512;
/// The last character of every term.
pub(super) const END: char = '\0';

/// The term of a field that a value lacks. It sorts before all other terms. It has no type, so it matches no query with
/// a bound on that field.
pub(super) const MISSING: &str = "_\0";

/// The bytes that the term of a text has in addition to the text: its type and its end.
const TEXT_OVERHEAD_BYTES: usize = 2;

// The first character of a term. The types are in the same order as in jq.
const NULL: char = 'a';
const FALSE: char = 'b';
const TRUE: char = 'c';
const NEGATIVE: char = 'd';
const ZERO: char = 'e';
const POSITIVE: char = 'f';
const TEXT: char = 't';

/// A JSON value that is neither an array nor an object, held as its term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Literal(pub(super) String);

/// A value is too long for an index, or has too large an exponent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TooLong;

impl Literal {
    /// Reads a JSON text. `None` if it is not a plain value, or is too long.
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

    /// The range of first bytes that the terms of its JSON type have. The end is exclusive.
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
    let term = match json.as_bytes().first() {
        None | Some(b'[' | b'{') => return Ok(None),
        Some(b'n') => of_tag(NULL),
        Some(b'f') => of_tag(FALSE),
        Some(b't') => of_tag(TRUE),
        Some(b'"') if !json.contains('\\') => of_text(&json[1..json.len() - 1])?,
        Some(b'"') => {
            // Decoding fails for half of a surrogate pair. No query can name such a string, so it is left out of the
            // index like one that is too long.
            let unescaped = serde_json::from_str::<String>(json).map_err(|_| TooLong)?;
            of_text(&unescaped)?
        }
        Some(_) => of_number(json)?,
    };
    Ok(Some(term))
}

/// The term of a value that its first character describes completely.
fn of_tag(tag: char) -> String {
    String::from_iter([tag, END])
}

/// A term after Unicode's full case folding. Each character is folded by itself, so a prefix stays a prefix.
pub(super) fn folded(term: String) -> Result<String, TooLong> {
    if !term.starts_with(TEXT) {
        return Ok(term);
    }

    // The whole term can be folded, because that changes neither the first character, nor the escapes, nor the end.
    let folded = UniCase::new(term).to_folded_case();
    if folded.len() > TERM_BYTES_MAX + TEXT_OVERHEAD_BYTES {
        return Err(TooLong);
    }
    Ok(folded)
}

fn of_text(text: &str) -> Result<String, TooLong> {
    // A zero would end the term, so the bytes 0 and 1 are escaped as 1 1 and 1 2. That keeps their order.
    let mut escaped = Cow::Borrowed(text);
    if text.len() <= TERM_BYTES_MAX && text.bytes().any(|byte| byte <= 1) {
        escaped = text.replace('\u{1}', "\u{1}\u{2}").replace(END, "\u{1}\u{1}").into();
    }
    if escaped.len() > TERM_BYTES_MAX {
        return Err(TooLong);
    }

    let mut term = String::with_capacity(escaped.len() + TEXT_OVERHEAD_BYTES);
    term.push(TEXT);
    term.push_str(&escaped);
    term.push(END);
    Ok(term)
}

/// Encodes a number as 0.DIGITS times ten to an exponent, with the exponent first. No digit is lost, unlike in a float.
///
/// For example, 12.5 is 0.125 × 10², and its term is `f`, `8002` (the exponent plus 0x8000), `125` and `END`.
fn of_number(json: &str) -> Result<String, TooLong> {
    let is_negative = json.starts_with('-');
    let unsigned = json.strip_prefix('-').unwrap_or(json);
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));

    let all_digits = [whole, fraction].concat();
    let significant = all_digits.trim_start_matches('0');
    let digits = significant.trim_end_matches('0');
    if digits.is_empty() {
        return Ok(of_tag(ZERO));
    }
    if digits.len() > TERM_BYTES_MAX {
        return Err(TooLong);
    }

    // Moving the decimal point before the first significant digit changes the exponent.
    let written_exponent = exponent.parse::<i32>().map_err(|_| TooLong)?;
    let shift = significant.len() as i64 - fraction.len() as i64;
    let signed_exponent = i16::try_from(i64::from(written_exponent) + shift).map_err(|_| TooLong)?;

    // The exponent is counted from its lowest value, so that its four hexadecimal digits sort correctly.
    let exponent = signed_exponent.abs_diff(i16::MIN);
    if !is_negative {
        return Ok(format!("{POSITIVE}{exponent:04x}{digits}{END}"));
    }

    // Negative numbers sort in reverse, so the exponent and the digits are inverted. The tilde is above all digits, so
    // that -0.12 comes before -0.1.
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

//! Compares JSON values regardless of how they are spelled.
//!
//! Rondo stores numbers as they were sent, but a client's library may read `9.90` and send back `9.9`. That client has
//! changed nothing. So values are brought into one *normal* spelling before they are compared or hashed. The normal
//! spelling is never stored.

use std::borrow::Cow;

use bytes::Bytes;

/// A number whose decimal point is further than this from its first digit is written with an exponent.
const PLAIN_DIGITS_MAX: i64 = 24;

/// Whether two stored values differ at most in their spelling. `None` stands for an object.
pub(super) fn is_same(one: Option<&[u8]>, other: Option<&[u8]>) -> bool {
    one == other || one.map(normal) == other.map(normal)
}

/// The normal spelling of a stored value. White space, the order of members and most escapes were normalised when the
/// value was stored, so only numbers and rare strings change.
pub(super) fn normal(json: &[u8]) -> Cow<'_, [u8]> {
    let mut out = Vec::new();
    // `out` has the normal spelling of `json[..copied]`.
    let mut copied = 0;
    let mut start = 0;

    while let rest @ [first, ..] = &json[start..] {
        let (length, respelled) = match first {
            b'"' => respell_string(rest),
            b'-' | b'0'..=b'9' => {
                let length = rest.iter().take_while(|byte| byte.is_ascii_digit() || b"+-.eE".contains(byte)).count();
                (length, respell_number(&rest[..length]).map(String::into_bytes))
            }
            _ => (1, None),
        };

        if let Some(respelled) = respelled {
            out.extend_from_slice(&json[copied..start]);
            out.extend_from_slice(&respelled);
            copied = start + length;
        }
        start += length;
    }

    if copied == 0 {
        return Cow::Borrowed(json);
    }
    out.extend_from_slice(&json[copied..]);
    Cow::Owned(out)
}

/// Returns the length of the string with which `json` begins, and its normal spelling if that differs.
///
/// A string with half of a surrogate pair is stored as it was sent, so only such a string needs respelling.
fn respell_string(json: &[u8]) -> (usize, Option<Vec<u8>>) {
    let mut end = 1;
    let mut has_surrogate = false;
    while let Some(&byte) = json.get(end)
        && byte != b'"'
    {
        has_surrogate |= matches!(json[end..], [b'\\', b'u', b'd' | b'D', ..]);
        end += if byte == b'\\' { 2 } else { 1 };
    }

    let length = json.len().min(end + 1);
    if !has_surrogate {
        return (length, None);
    }

    let unescaped = serde_json::from_slice::<Bytes>(&json[..length]).ok();
    let respelled = unescaped.map(|bytes| format!("\"{}\"", bytes.escape_ascii()).into_bytes());
    (length, respelled)
}

/// The number without needless zeros. `None` if it stays as it is.
fn respell_number(text: &[u8]) -> Option<String> {
    let is_short_integer = text.len() as i64 <= PLAIN_DIGITS_MAX && text.iter().all(u8::is_ascii_digit);
    if is_short_integer {
        return None;
    }

    let text = std::str::from_utf8(text).ok()?;
    let (sign, unsigned) = match text.strip_prefix('-') {
        Some(unsigned) => ("-", unsigned),
        None => ("", text),
    };
    let (mantissa, exponent) = unsigned.split_once(['e', 'E']).unwrap_or((unsigned, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let exponent = i64::from(exponent.parse::<i32>().ok()?);

    let all_digits = [whole, fraction].concat();
    let significant = all_digits.trim_start_matches('0');
    let digits = significant.trim_end_matches('0');
    if digits.is_empty() {
        return Some("0".into());
    }

    // The number is 0.DIGITS times ten to the power of `point`. For `9.90`, the digits are `99` and `point` is 1.
    let point = exponent + significant.len() as i64 - fraction.len() as i64;
    let places = point.unsigned_abs() as usize;

    let respelled = if point.abs() > PLAIN_DIGITS_MAX {
        format!("{sign}0.{digits}e{point}")
    } else if point <= 0 {
        format!("{sign}0.{}{digits}", "0".repeat(places))
    } else if places >= digits.len() {
        format!("{sign}{digits:0<places$}")
    } else {
        format!("{sign}{}.{}", &digits[..places], &digits[places..])
    };
    Some(respelled)
}

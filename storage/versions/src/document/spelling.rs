//! One spelling for each JSON value. Libraries print `9.90` as `9.9`, and a client that sends that back has changed nothing.

use std::borrow::Cow;

use bytes::Bytes;

/// A number whose decimal point is further than this from its first digit is written with an exponent.
const PLAIN_DIGITS_MAX: i64 = 24;

/// Whether two stored values differ at most in their spelling. `None` stands for an object.
pub(super) fn is_same(one: Option<&[u8]>, other: Option<&[u8]>) -> bool {
    one == other || one.map(normal) == other.map(normal)
}

/// The form in which a stored value is compared. White space, the order of members and most escapes are normal already.
pub(super) fn normal(json: &[u8]) -> Cow<'_, [u8]> {
    let (mut out, mut copied, mut start) = (Vec::new(), 0, 0);
    while let rest @ [first, ..] = &json[start..] {
        let (length, respelled) = match first {
            b'"' => string(rest),
            b'-' | b'0'..=b'9' => {
                let length = rest.iter().take_while(|byte| byte.is_ascii_digit() || b"+-.eE".contains(byte)).count();
                (length, number(&rest[..length]).map(String::into_bytes))
            }
            _ => (1, None),
        };
        if let Some(respelled) = respelled {
            out.extend(json[copied..start].iter().chain(&respelled));
            copied = start + length;
        }
        start += length;
    }
    if copied == 0 { json.into() } else { [&out, &json[copied..]].concat().into() }
}

/// The length of the string at the beginning. One with half of a surrogate pair is stored as it was sent, so it is respelled.
fn string(json: &[u8]) -> (usize, Option<Vec<u8>>) {
    let (mut end, mut has_surrogate) = (1, false);
    while let Some(byte) = json.get(end).filter(|byte| **byte != b'"') {
        has_surrogate |= matches!(json[end..], [b'\\', b'u', b'd' | b'D', ..]);
        end += if *byte == b'\\' { 2 } else { 1 };
    }
    let length = json.len().min(end + 1);
    let unescaped = has_surrogate.then(|| serde_json::from_slice::<Bytes>(&json[..length]).ok()).flatten();
    (length, unescaped.map(|bytes| format!("\"{}\"", bytes.escape_ascii()).into_bytes()))
}

/// The number without needless zeros. `None` if it stays as it is.
fn number(text: &[u8]) -> Option<String> {
    if text.len() as i64 <= PLAIN_DIGITS_MAX && text.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let text = std::str::from_utf8(text).ok()?;
    let (sign, text) = text.strip_prefix('-').map_or(("", text), |rest| ("-", rest));
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let all = [whole, fraction].concat();
    let point =
        i64::from(exponent.parse::<i32>().ok()?) + all.trim_start_matches('0').len() as i64 - fraction.len() as i64;
    let (digits, places) = (all.trim_matches('0'), point.unsigned_abs() as usize);
    Some(match point {
        _ if digits.is_empty() => "0".into(),
        _ if point.abs() > PLAIN_DIGITS_MAX => format!("{sign}0.{digits}e{point}"),
        ..=0 => format!("{sign}0.{}{digits}", "0".repeat(places)),
        _ if places >= digits.len() => format!("{sign}{digits:0<places$}"),
        _ => format!("{sign}{}.{}", &digits[..places], &digits[places..]),
    })
}

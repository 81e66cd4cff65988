//! Splits the body of a batch or a transaction into its operations, each of which is a JSON object.
//!
//! The body can be newline-delimited JSON, a sequence of objects that span several lines, or a JSON array. The format
//! is detected from the body, because the media type is often just the default of the client's tool.

use bytes::Bytes;
use rondo_api::json::{Json, JsonError};
use serde_json::Deserializer;
use serde_json::value::RawValue;

use crate::batch::Line;

/// How the operations of a request are delimited. Its results get the same format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Framing {
    /// One object after the other. Results have one line each.
    Lines,

    /// One JSON array.
    Array,
}

/// Why a body is refused as a whole.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum FramingError {
    /// The body has more than this many operations.
    #[error("has more than {0} lines, which is the limit")]
    TooMany(usize),

    /// A syntax error hides the boundaries between the operations.
    #[error("is truncated or invalid JSON: {0}")]
    Syntax(String),
}

/// The operations of a body, which have yet to be parsed.
#[derive(Debug)]
pub struct Operations {
    /// The format of the body.
    pub framing: Framing,

    /// The text of each operation, as a slice of the body.
    pub texts: Vec<Bytes>,
}

impl Operations {
    /// Splits a body. In newline-delimited JSON, a syntax error affects only its line. In the other formats, it makes
    /// the whole body invalid.
    pub fn split(body: &Bytes, count_max: usize) -> Result<Self, FramingError> {
        let framing = if is_array(body) { Framing::Array } else { Framing::Lines };
        let texts = match framing {
            Framing::Array => split_array(body, count_max)?,
            Framing::Lines => split_objects(body, count_max)?,
        };

        if texts.len() > count_max {
            return Err(FramingError::TooMany(count_max));
        }
        Ok(Self { framing, texts })
    }
}

fn is_array(body: &Bytes) -> bool {
    let mut lines = non_blank_lines(body);
    let Some(first) = lines.next() else { return false };

    // If the first line is `[…]` and the second begins an object, the body is newline-delimited JSON whose first line
    // is invalid.
    if matches!(first, [b'[', .., b']']) && matches!(lines.next(), Some([b'{', ..])) {
        return false;
    }

    matches!(first, [b'[', ..])
}

fn split_array(body: &Bytes, count_max: usize) -> Result<Vec<Bytes>, FramingError> {
    match Json::new(body).items(count_max) {
        Ok(items) => Ok(items.iter().map(|item| body.slice_ref(item.raw())).collect()),
        Err(JsonError::Limit(..)) => Err(FramingError::TooMany(count_max)),
        Err(JsonError::Syntax(cause)) => Err(FramingError::Syntax(cause)),
        Err(other) => Err(FramingError::Syntax(other.to_string())),
    }
}

/// Splits a body that is not an array. It stops one object after the limit, so that the caller can see the excess.
fn split_objects(body: &Bytes, count_max: usize) -> Result<Vec<Bytes>, FramingError> {
    let lines: Vec<Bytes> = non_blank_lines(body).take(count_max + 1).map(|line| body.slice_ref(line)).collect();

    // The fast path needs no parsing. If each line begins with `{` and ends with `}`, no object spans two lines,
    // because JSON never has `{` right after `}`. A body of one line takes the slow path, as it could be `{…}{…}`.
    let is_in_braces = |line: &Bytes| matches!(line[..], [b'{', .., b'}']);
    if lines.len() > 1 && lines.iter().all(is_in_braces) {
        return Ok(lines);
    }

    let mut objects = Vec::new();
    let values = Deserializer::from_slice(body).into_iter::<&RawValue>();
    for value in values.take(count_max + 1) {
        match value {
            Ok(value) if value.get().starts_with('{') => objects.push(body.slice_ref(value.get().as_bytes())),

            // After a value that is not an object, or a syntax error in newline-delimited JSON, split by lines instead.
            // Only the bad line then fails.
            Ok(_) => return Ok(lines),
            Err(_) if is_newline_delimited(&lines, objects.first()) => return Ok(lines),

            Err(error) => return Err(FramingError::Syntax(error.to_string())),
        }
    }
    Ok(objects)
}

/// Guesses whether a body with a syntax error was meant to have one operation on each line. `first_object` is its first
/// object, if that ends before the error.
fn is_newline_delimited(lines: &[Bytes], first_object: Option<&Bytes>) -> bool {
    let starts_like_it = match first_object {
        // The first object must be exactly the first line.
        Some(object) => lines.first() == Some(object),
        // A brace on a line of its own is the start of indented JSON.
        None => lines.first().is_none_or(|line| line != "{"),
    };

    // Whatever the start, a line that is a valid operation by itself is evidence enough.
    starts_like_it || lines.iter().any(|line| Line::parse(line).is_ok())
}

/// The trimmed lines that are not blank. Any line may begin with a byte order mark, if files were concatenated.
fn non_blank_lines(body: &[u8]) -> impl Iterator<Item = &[u8]> {
    body.split(|&byte| byte == b'\n')
        .map(|line| rondo_text::without_byte_order_mark(line).trim_ascii())
        .filter(|line| !line.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    const GET: &str = r#"{"op":"get","bucket":"b","key":"}{"}"#;
    const INDENTED: &str = "{\r\n  \"op\": \"put\",\n  \"value\": [\n    {}\n  ]\n}";

    fn split(body: &str) -> Result<Operations, FramingError> {
        Operations::split(&Bytes::copy_from_slice(body.as_bytes()), 3)
    }

    #[test]
    fn operations_keep_their_bytes_in_every_format() {
        for (body, framing, texts) in [
            (" \r\n".into(), Framing::Lines, &[][..]),
            (format!("{GET}\r\n\n  \n\u{feff}{GET}"), Framing::Lines, &[GET, GET]),
            (format!("{GET}{GET}"), Framing::Lines, &[GET, GET]),
            (format!("{GET}\n{INDENTED}\n{INDENTED}\n"), Framing::Lines, &[GET, INDENTED, INDENTED]),
            ("[]".into(), Framing::Array, &[]),
            (format!("\n[\n{GET},\n{INDENTED}, 7]\n"), Framing::Array, &[GET, INDENTED, "7"]),
        ] {
            let operations = split(&body).unwrap();
            assert_eq!(operations.framing, framing, "{body}");
            assert_eq!(operations.texts, texts, "{body}");
        }
    }

    #[test]
    fn a_bad_line_of_ndjson_stays_one_line() {
        for bad in ["[1]", "{", "{}x", "1 2", "no", r#"{"op":"#] {
            assert_eq!(split(&format!("{bad}\n{GET}\n{bad}")).unwrap().texts, [bad, GET, bad]);
        }
    }

    #[test]
    fn other_truncated_json_is_refused_as_a_whole() {
        let array = format!("[\n{GET},\n{GET}\n]");
        let prefixes = (1..array.len()).map(|end| array[..end].to_owned());
        for body in prefixes.chain([format!("{GET}{{"), format!("{INDENTED}\n{{"), "{\n\"op\"".into()]) {
            assert!(matches!(split(&body), Err(FramingError::Syntax(_))), "{body}");
        }
    }

    #[test]
    fn the_limit_counts_operations() {
        let bodies = |count| ["x\n".repeat(count), INDENTED.repeat(count), format!("[{}]", vec![GET; count].join(","))];
        for (most, more) in bodies(3).iter().zip(bodies(4)) {
            assert_eq!(split(most).unwrap().texts.len(), 3);
            assert_eq!(split(&more).unwrap_err(), FramingError::TooMany(3));
        }
    }
}

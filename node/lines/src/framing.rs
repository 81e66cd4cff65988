//! Splits the body of a batch or a transaction into its operations. The body decides the format, because the media type is
//! often just the default of the client's tool.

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
    /// It has more than this many operations.
    #[error("has more than {0} lines, which is the limit")]
    TooMany(usize),
    /// The boundaries of its operations are unknown.
    #[error("is truncated or invalid JSON: {0}")]
    Syntax(String),
}

/// The operations of a body. Each is a slice of it, and has yet to be parsed.
#[derive(Debug)]
pub struct Operations {
    /// The format of the body.
    pub framing: Framing,
    /// The text of each operation.
    pub texts: Vec<Bytes>,
}

impl Operations {
    /// Takes an array, or objects with any white space in and between them. Only in newline-delimited JSON does a syntax error
    /// stay within its line.
    pub fn split(body: &Bytes, count_max: usize) -> Result<Self, FramingError> {
        let framing = if is_array(body) { Framing::Array } else { Framing::Lines };
        let texts = match framing {
            Framing::Array => items(body, count_max)?,
            Framing::Lines => objects(body, count_max)?,
        };
        if texts.len() > count_max {
            return Err(FramingError::TooMany(count_max));
        }
        Ok(Self { framing, texts })
    }
}

/// An array that ends on the first line, and has objects after it, is one bad line among others.
fn is_array(body: &Bytes) -> bool {
    let mut lines = lines(body);
    match (lines.next(), lines.next()) {
        (Some([b'[', .., b']']), Some([b'{', ..])) => false,
        (first, _) => matches!(first, Some([b'[', ..])),
    }
}

fn items(body: &Bytes, count_max: usize) -> Result<Vec<Bytes>, FramingError> {
    match Json::new(body).items(count_max) {
        Ok(items) => Ok(items.iter().map(|item| body.slice_ref(item.raw())).collect()),
        Err(JsonError::Limit(..)) => Err(FramingError::TooMany(count_max)),
        Err(JsonError::Syntax(cause)) => Err(FramingError::Syntax(cause)),
        Err(other) => Err(FramingError::Syntax(other.to_string())),
    }
}

/// Returns at most one object beyond the limit.
fn objects(body: &Bytes, count_max: usize) -> Result<Vec<Bytes>, FramingError> {
    let lines = Vec::from_iter(lines(body).take(count_max + 1).map(|line| body.slice_ref(line)));
    // No JSON value contains `}` followed by `{`, so the usual body need not be parsed twice.
    if lines.len() > 1 && lines.iter().all(|line| matches!(line[..], [b'{', .., b'}'])) {
        return Ok(lines);
    }
    let mut objects = Vec::new();
    for value in Deserializer::from_slice(body).into_iter::<&RawValue>().take(count_max + 1) {
        match value {
            Ok(value) if value.get().starts_with('{') => objects.push(body.slice_ref(value.get().as_bytes())),
            Err(error) if !is_newline_delimited(&lines, objects.first()) => {
                return Err(FramingError::Syntax(error.to_string()));
            }
            Ok(_) | Err(_) => return Ok(lines),
        }
    }
    Ok(objects)
}

/// Whether a body with a syntax error was meant to have one operation on each line.
fn is_newline_delimited(lines: &[Bytes], first_object: Option<&Bytes>) -> bool {
    let begins_with_a_line = match first_object {
        Some(object) => lines.first() == Some(object),
        None => lines.first().is_none_or(|line| line != "{"),
    };
    begins_with_a_line || lines.iter().any(|line| Line::parse(line).is_ok())
}

/// The lines that are not blank. Concatenated files may each begin with a byte order mark.
fn lines(body: &[u8]) -> impl Iterator<Item = &[u8]> {
    let lines = body.split(|&byte| byte == b'\n').map(|line| rondo_text::without_mark(line).trim_ascii());
    lines.filter(|line| !line.is_empty())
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

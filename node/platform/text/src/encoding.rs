//! Converts what editors and shells save to UTF-8 without a byte order mark. Line ends stay as they are.

use std::borrow::Cow;
use std::fmt;

const MARK: &[u8] = "\u{feff}".as_bytes();
/// Number of bytes that tell the encodings apart.
const START_BYTES: usize = 4;

/// Why bytes are no text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextError {
    /// The text has another encoding, such as Windows-1252, or is binary.
    NotUtf8 {
        /// The line of the first invalid byte, counted from 1.
        line: usize,
    },
    /// The text begins as UTF-16, but has half a character.
    BrokenUtf16,
    /// The text is UTF-32.
    Utf32,
}

impl fmt::Display for TextError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotUtf8 { line } => write!(f, "line {line} is not UTF-8; save the text as UTF-8"),
            Self::BrokenUtf16 => f.write_str("the text starts as UTF-16, but is truncated or corrupt"),
            Self::Utf32 => f.write_str("the text is UTF-32; save it as UTF-8"),
        }
    }
}

impl std::error::Error for TextError {}

/// Decodes a whole text in UTF-8 or UTF-16. UTF-8 is borrowed, and UTF-16 grows by half at most.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, TextError> {
    match Encoding::detect(bytes)? {
        (Encoding::Utf8, text) => std::str::from_utf8(text).map(Cow::from).map_err(|error| {
            let before = &text[..error.valid_up_to()];
            TextError::NotUtf8 { line: before.split(|byte| *byte == b'\n').count() }
        }),
        (Encoding::Utf16(unit), text) => match from_utf16(text, unit)? {
            (text, []) => Ok(text.into()),
            _ => Err(TextError::BrokenUtf16),
        },
    }
}

/// Removes the byte order mark of UTF-8. Files that were joined have one at the beginning of a later line.
pub fn without_mark(line: &[u8]) -> &[u8] {
    line.strip_prefix(MARK).unwrap_or(line)
}

/// Decodes a text that arrives in chunks. It does not validate UTF-8: the reader of a line can name the place.
#[derive(Debug, Default)]
pub struct Decoder {
    encoding: Option<Encoding>,
    /// The first bytes until the encoding is known, then an incomplete character.
    held: Vec<u8>,
}

impl Decoder {
    /// Returns the UTF-8 that is complete with this chunk. It holds back three bytes at most.
    pub fn push<'a>(&mut self, chunk: &'a [u8]) -> Result<Cow<'a, [u8]>, TextError> {
        if !self.held.is_empty() {
            let joined = [&std::mem::take(&mut self.held), chunk].concat();
            return Ok(self.push(&joined)?.into_owned().into());
        }
        if self.encoding.is_none() && chunk.len() < START_BYTES {
            self.held = chunk.into();
            return Ok(Cow::default());
        }
        self.convert(chunk)
    }

    /// Returns what was held back, at the end of the text.
    pub fn finish(&mut self) -> Result<Vec<u8>, TextError> {
        let held = std::mem::take(&mut self.held);
        let rest = self.convert(&held)?.into_owned();
        if self.held.is_empty() { Ok(rest) } else { Err(TextError::BrokenUtf16) }
    }

    fn convert<'a>(&mut self, chunk: &'a [u8]) -> Result<Cow<'a, [u8]>, TextError> {
        let (encoding, chunk) = self.encoding.map_or_else(|| Encoding::detect(chunk), |known| Ok((known, chunk)))?;
        self.encoding = Some(encoding);
        let Encoding::Utf16(unit) = encoding else { return Ok(chunk.into()) };
        let (text, rest) = from_utf16(chunk, unit)?;
        self.held = rest.into();
        Ok(text.into_bytes().into())
    }
}

#[derive(Clone, Copy, Debug)]
enum Encoding {
    Utf8,
    /// With the function for its byte order.
    Utf16(fn([u8; 2]) -> u16),
}

impl Encoding {
    /// Returns the encoding, and the text after its mark. Without a mark, the zeros in the first two characters tell it
    /// (RFC 4627, section 3).
    fn detect(text: &[u8]) -> Result<(Self, &[u8]), TextError> {
        let (little, big) = (Self::Utf16(u16::from_le_bytes), Self::Utf16(u16::from_be_bytes));
        match text {
            [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err(TextError::Utf32),
            [0xff, 0xfe, rest @ ..] => Ok((little, rest)),
            [0xfe, 0xff, rest @ ..] => Ok((big, rest)),
            [1..=0x7f, 0, 1..=0x7f, 0, ..] => Ok((little, text)),
            [0, 1..=0x7f, 0, 1..=0x7f, ..] => Ok((big, text)),
            _ => Ok((Self::Utf8, without_mark(text))),
        }
    }
}

/// Returns the complete characters, and the bytes of an incomplete one at the end.
fn from_utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<(String, &[u8]), TextError> {
    let pairs = match bytes.as_chunks().0 {
        [before @ .., last] if (0xd800..0xdc00).contains(&unit(*last)) => before,
        all => all,
    };
    // A text that grows would leave its earlier buffers in memory.
    let mut text = String::with_capacity(3 * pairs.len());
    for decoded in char::decode_utf16(pairs.iter().copied().map(unit)) {
        text.push(decoded.map_err(|_| TextError::BrokenUtf16)?);
    }
    Ok((text, &bytes[2 * pairs.len()..]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn in_chunks(bytes: &[u8], size: usize) -> Result<Vec<u8>, TextError> {
        let (mut decoder, mut text) = (Decoder::default(), Vec::new());
        for chunk in bytes.chunks(size) {
            text.extend_from_slice(&decoder.push(chunk)?);
        }
        Ok([text, decoder.finish()?].concat())
    }

    #[test]
    fn every_encoding_gives_the_same_text_wherever_it_is_split() {
        for text in ["", "{}", "ab é\r\n\u{feff}€𝄞𝄞"] {
            for saved in [text.to_owned(), format!("\u{feff}{text}")] {
                let utf16 = |order: fn(u16) -> [u8; 2]| saved.encode_utf16().flat_map(order).collect();
                for bytes in [saved.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                    assert_eq!(decode(&bytes).unwrap(), text);
                    (1..9).for_each(|size| assert_eq!(in_chunks(&bytes, size).unwrap(), text.as_bytes()));
                }
            }
        }
    }

    #[test]
    fn nothing_is_replaced_or_dropped() {
        assert_eq!(decode(b"a\ncaf\xe9"), Err(TextError::NotUtf8 { line: 2 }));
        assert_eq!(decode(b"\xff\xfe\0\0a\0\0\0"), Err(TextError::Utf32));
        for broken in [&b"\xff\xfea"[..], b"\xff\xfea\0\x34\xd8", b"\xff\xfe\x34\xd8a\0"] {
            assert_eq!(decode(broken), Err(TextError::BrokenUtf16));
            assert_eq!(in_chunks(broken, 1), Err(TextError::BrokenUtf16));
        }
    }
}

//! Converts text, as editors and shells save it, to UTF-8 without a byte order mark. Line ends stay as they are.
//!
//! The input can be UTF-8, or UTF-16 in either byte order. It may begin with a *byte order mark*, the character U+FEFF,
//! whose bytes reveal the encoding. [`decode`] converts a whole text, and [`Decoder`] a text that arrives in chunks.

use std::borrow::Cow;
use std::fmt;
use std::ops::Range;

/// The byte order mark in UTF-8.
const UTF8_MARK: &[u8] = "\u{feff}".as_bytes();
/// How many bytes at the start of a text are needed to detect its encoding.
const DETECTION_BYTES: usize = 4;
/// The UTF-16 code units that are the first half of a character of two units.
const HIGH_SURROGATES: Range<u16> = 0xd800..0xdc00;
/// The most bytes that a UTF-16 code unit needs in UTF-8.
const UTF8_BYTES_PER_UNIT_MAX: usize = 3;

/// Why bytes cannot be read as text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextError {
    /// The text has another encoding, such as Windows-1252, or is binary.
    NotUtf8 {
        /// The line of the first invalid byte, counted from 1.
        line: usize,
    },
    /// The text begins as UTF-16, but contains an incomplete character.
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

/// Decodes a whole text in UTF-8 or UTF-16. UTF-8 is not copied. For UTF-16, the result is at most 1.5 times as large.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, TextError> {
    let (encoding, bytes) = Encoding::detect(bytes)?;
    match encoding {
        Encoding::Utf8 => validate_utf8(bytes).map(Cow::Borrowed),
        Encoding::Utf16(read_unit) => {
            let (text, incomplete) = from_utf16(bytes, read_unit)?;
            if !incomplete.is_empty() {
                return Err(TextError::BrokenUtf16);
            }
            Ok(Cow::Owned(text))
        }
    }
}

fn validate_utf8(bytes: &[u8]) -> Result<&str, TextError> {
    str::from_utf8(bytes).map_err(|error| {
        let valid = &bytes[..error.valid_up_to()];
        let line = valid.split(|byte| *byte == b'\n').count();
        TextError::NotUtf8 { line }
    })
}

/// Removes a UTF-8 byte order mark from the start of a line. If files were concatenated, any line can have one.
pub fn without_byte_order_mark(line: &[u8]) -> &[u8] {
    line.strip_prefix(UTF8_MARK).unwrap_or(line)
}

/// Decodes a text that arrives in chunks: [`push`](Self::push) each chunk, then call [`finish`](Self::finish).
///
/// It does not validate UTF-8. That is left to the code that parses each line, which can say where the error is.
#[derive(Debug, Default)]
pub struct Decoder {
    /// `None` until enough bytes have arrived to detect it.
    encoding: Option<Encoding>,
    /// Bytes that cannot be decoded yet: the first ones until the encoding is known, later an incomplete character.
    held: Vec<u8>,
}

impl Decoder {
    /// Takes the next chunk, and returns as much UTF-8 as can be decoded so far. It holds back three bytes at most.
    pub fn push<'a>(&mut self, chunk: &'a [u8]) -> Result<Cow<'a, [u8]>, TextError> {
        if !self.held.is_empty() {
            // Nothing is held after the `take`, so this recurses only once.
            let joined = [&std::mem::take(&mut self.held), chunk].concat();
            let decoded = self.push(&joined)?;
            return Ok(Cow::Owned(decoded.into_owned()));
        }

        if self.encoding.is_none() && chunk.len() < DETECTION_BYTES {
            self.held = chunk.into();
            return Ok(Cow::default());
        }

        self.convert(chunk)
    }

    /// Ends the text, and decodes the bytes that were held back. Fails if they are an incomplete UTF-16 character.
    pub fn finish(&mut self) -> Result<Vec<u8>, TextError> {
        let held = std::mem::take(&mut self.held);
        let decoded = self.convert(&held)?.into_owned();
        if !self.held.is_empty() {
            return Err(TextError::BrokenUtf16);
        }
        Ok(decoded)
    }

    /// Converts a chunk to UTF-8, and holds back an incomplete UTF-16 character at its end.
    fn convert<'a>(&mut self, chunk: &'a [u8]) -> Result<Cow<'a, [u8]>, TextError> {
        let (encoding, chunk) = match self.encoding {
            Some(known) => (known, chunk),
            None => Encoding::detect(chunk)?,
        };
        self.encoding = Some(encoding);

        match encoding {
            Encoding::Utf8 => Ok(Cow::Borrowed(chunk)),
            Encoding::Utf16(read_unit) => {
                let (text, incomplete) = from_utf16(chunk, read_unit)?;
                self.held = incomplete.into();
                Ok(Cow::Owned(text.into_bytes()))
            }
        }
    }
}

/// Reads a UTF-16 code unit in the byte order of the text.
type ReadUnit = fn([u8; 2]) -> u16;

#[derive(Clone, Copy, Debug)]
enum Encoding {
    Utf8,
    Utf16(ReadUnit),
}

impl Encoding {
    /// Returns the encoding of a text, and the text without its byte order mark.
    fn detect(text: &[u8]) -> Result<(Self, &[u8]), TextError> {
        let little_endian = Self::Utf16(u16::from_le_bytes);
        let big_endian = Self::Utf16(u16::from_be_bytes);

        match text {
            // The marks of UTF-32 come first, because the little-endian one begins with the mark of UTF-16.
            [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => Err(TextError::Utf32),
            [0xff, 0xfe, rest @ ..] => Ok((little_endian, rest)),
            [0xfe, 0xff, rest @ ..] => Ok((big_endian, rest)),

            // Without a mark, the zero bytes of two ASCII characters reveal UTF-16 (RFC 4627, section 3).
            [1..=0x7f, 0, 1..=0x7f, 0, ..] => Ok((little_endian, text)),
            [0, 1..=0x7f, 0, 1..=0x7f, ..] => Ok((big_endian, text)),

            _ => Ok((Self::Utf8, without_byte_order_mark(text))),
        }
    }
}

/// Returns the complete characters, and the bytes of an incomplete one at the end.
fn from_utf16(bytes: &[u8], read_unit: ReadUnit) -> Result<(String, &[u8]), TextError> {
    // A chunk can end in the middle of a code unit, or between the two units of a character.
    let (units, _odd_byte) = bytes.as_chunks::<2>();
    let complete = match units {
        [before @ .., last] if HIGH_SURROGATES.contains(&read_unit(*last)) => before,
        all => all,
    };
    let incomplete = &bytes[2 * complete.len()..];

    // The string gets its largest size at once. If it had to grow, it would leave its earlier buffers in memory.
    let mut text = String::with_capacity(UTF8_BYTES_PER_UNIT_MAX * complete.len());
    for decoded in char::decode_utf16(complete.iter().copied().map(read_unit)) {
        text.push(decoded.map_err(|_| TextError::BrokenUtf16)?);
    }
    Ok((text, incomplete))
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

//! Splits a JSON text of any length into its records, of which one is in memory at a time. They follow each other, stand
//! in an array, or in an array inside an envelope.
//!
//! The scanner only counts brackets, and serde validates each record. Serde's own stream cannot limit the size of a
//! record, and cannot continue after a bad one.

use std::io::BufRead;

use super::{Broken, Text};

/// An envelope has at most this many bytes before its array.
const ENVELOPE_BYTES_MAX: usize = 8 << 10;
/// The end of a record that is too long is sought for this many times the limit. A source may have no end.
const SKIPPED_TIMES_MAX: usize = 4;

/// Where a piece stands in the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PiecePosition {
    Alone,
    InArray,
    InEnvelope,
    /// The envelope itself with an empty array. It follows its records.
    Envelope,
}

/// What should be one JSON object.
#[derive(Debug)]
pub(crate) struct Piece {
    /// Its first line, counted from 1.
    pub(crate) line: u64,
    pub(crate) place: PiecePosition,
    /// Cut off at one byte more than the limit.
    pub(crate) text: Vec<u8>,
}

impl Piece {
    /// Splits off what follows the first line, if that looks like the next one of many lines.
    fn split_after_line(&mut self) -> Option<Self> {
        let end = self.text.iter().position(|byte| *byte == b'\n')?;
        let next = self.text.len() - self.text[end..].trim_ascii_start().len();
        let line = self.line + self.text[end..next].iter().filter(|byte| **byte == b'\n').count() as u64;
        let is_record = self.text[next - 1..].starts_with(b"\n{");
        is_record.then(|| Self { line, place: self.place, text: self.text.split_off(next) })
    }
}

pub(crate) struct Scanner {
    source: Text,
    bytes_max: usize,
    /// Tells by the text of an object up to a `[` whether records follow.
    is_envelope: fn(&[u8]) -> bool,
    line: u64,
    place: PiecePosition,
    envelope: Vec<u8>,
    /// What was read after a damaged line before the damage showed.
    ahead: Option<Piece>,
}

impl Scanner {
    pub(crate) fn new(source: Text, bytes_max: usize, is_envelope: fn(&[u8]) -> bool) -> Self {
        Self { source, bytes_max, is_envelope, line: 1, place: PiecePosition::Alone, envelope: Vec::new(), ahead: None }
    }

    /// Takes every further object for a record.
    pub(crate) fn expect_no_envelope(&mut self) {
        self.is_envelope = |_| false;
    }

    /// The current envelope, up to the `[` of its records.
    pub(crate) fn envelope(&self) -> &[u8] {
        &self.envelope
    }

    /// Returns the next piece, or `None` at the end of the file.
    pub(crate) fn next(&mut self) -> Result<Option<Piece>, Broken> {
        if self.ahead.is_some() {
            return Ok(self.ahead.take());
        }
        loop {
            let first = self.skip_space()?;
            let mut piece = Piece { line: self.line, place: self.place, text: Vec::new() };
            match (first, self.place) {
                (None, PiecePosition::Alone) => return Ok(None),
                (None, _) => return Err(self.broken("the file is cut off: its array is not closed")),
                (Some(b'['), PiecePosition::Alone) => self.enter(PiecePosition::InArray),
                (Some(b']'), PiecePosition::InArray) => self.enter(PiecePosition::Alone),
                (Some(b','), _) => self.source.consume(1),
                (Some(b']'), PiecePosition::InEnvelope) => {
                    (piece.place, piece.text) = (PiecePosition::Envelope, std::mem::take(&mut self.envelope));
                    self.place = PiecePosition::Alone;
                    self.scan(&mut piece, Nesting { depth: 2, ..Nesting::default() })?;
                    return Ok(Some(piece));
                }
                (Some(b'{'), _) | (Some(_), PiecePosition::Alone) => {
                    if self.scan(&mut piece, Nesting::default())? == Step::OpensArray {
                        (self.place, self.envelope) = (PiecePosition::InEnvelope, piece.text);
                    } else if !rondo_text::without_mark(&piece.text).is_empty() {
                        return Ok(Some(piece));
                    }
                }
                _ => {
                    return Err(self.broken("not a record: an array must contain objects, each with a key and a value"));
                }
            }
        }
    }

    fn enter(&mut self, place: PiecePosition) {
        self.source.consume(1);
        self.place = place;
    }

    /// Returns the next byte that is no white space, without consuming it.
    fn skip_space(&mut self) -> Result<Option<u8>, Broken> {
        loop {
            match self.source.fill_buf().map_err(|error| Broken::unreadable(self.line, error))?.first() {
                Some(byte) if byte.is_ascii_whitespace() => self.line += u64::from(*byte == b'\n'),
                other => return Ok(other.copied()),
            }
            self.source.consume(1);
        }
    }

    /// Appends to the piece until it ends, or turns out to be an envelope.
    fn scan(&mut self, piece: &mut Piece, mut nesting: Nesting) -> Result<Step, Broken> {
        nesting.is_alone = piece.place == PiecePosition::Alone;
        let mut skipped = 0;
        loop {
            let buffer = self.source.fill_buf().map_err(|error| Broken::unreadable(self.line, error))?;
            let (length, step) = nesting.advance(buffer);
            let room = (self.bytes_max + 1).saturating_sub(piece.text.len());
            piece.text.extend_from_slice(&buffer[..length.min(room)]);
            self.source.consume(length);
            self.line = piece.line + nesting.line_ends;
            skipped += length.saturating_sub(room);
            if skipped > SKIPPED_TIMES_MAX * self.bytes_max {
                let what = format!("the line is too long: the limit is {} bytes", self.bytes_max);
                return Err(Broken { line: piece.line, what });
            }
            let may_be_envelope = piece.place == PiecePosition::Alone && piece.text.len() <= ENVELOPE_BYTES_MAX;
            match step {
                Step::OpensArray if may_be_envelope && (self.is_envelope)(&piece.text) => return Ok(step),
                Step::OpensArray | Step::Continues => {}
                Step::Ends => {
                    if nesting.is_alone && nesting.depth > 0 && piece.text.len() <= self.bytes_max {
                        self.ahead = piece.split_after_line();
                    }
                    return Ok(step);
                }
            }
        }
    }

    fn broken(&self, what: &str) -> Broken {
        Broken { line: self.line, what: what.into() }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Continues,
    /// A field of the outermost object begins an array.
    OpensArray,
    Ends,
}

/// The state within one piece.
#[derive(Default)]
struct Nesting {
    depth: u64,
    line_ends: u64,
    /// Number of bytes of a piece that is no object.
    stray_bytes: u64,
    previous: u8,
    in_string: bool,
    is_escaped: bool,
    is_alone: bool,
    /// Whether JSON allows a value here. If not, a line that begins with `{` is the next piece, so that a damaged line
    /// does not swallow the rest of the file.
    expects_value: bool,
}

impl Nesting {
    /// Returns how many bytes belong to the piece until something happens. No bytes stand for the end of the file.
    fn advance(&mut self, bytes: &[u8]) -> (usize, Step) {
        for (at, &byte) in bytes.iter().enumerate() {
            if self.is_alone && !self.expects_value && self.previous == b'\n' && byte == b'{' {
                return (at, Step::Ends);
            }
            match self.step(byte) {
                Step::Continues => self.previous = byte,
                step => return (at + 1, step),
            }
        }
        (bytes.len(), if bytes.is_empty() { Step::Ends } else { Step::Continues })
    }

    fn step(&mut self, byte: u8) -> Step {
        let ends_if = |ends| if ends { Step::Ends } else { Step::Continues };
        if !byte.is_ascii_whitespace() {
            self.expects_value = matches!(byte, b':' | b'[' | b',');
        }
        match byte {
            b'\n' => {
                self.line_ends += 1;
                return ends_if(self.in_string || self.depth == 0);
            }
            _ if self.is_escaped => self.is_escaped = false,
            _ if self.in_string => (self.in_string, self.is_escaped) = (byte != b'"', byte == b'\\'),
            b'{' if self.stray_bytes == 0 => self.depth += 1,
            // What is no object ends with its line. The byte order mark of a joined file is a piece of its own.
            _ if self.depth == 0 => {
                self.stray_bytes += 1;
                return ends_if(self.stray_bytes == 3 && [self.previous, byte] == [0xbb, 0xbf]);
            }
            b'"' => self.in_string = true,
            b'[' => {
                self.depth += 1;
                return if self.depth == 2 { Step::OpensArray } else { Step::Continues };
            }
            b'}' | b']' => {
                self.depth -= 1;
                return ends_if(self.depth == 0);
            }
            _ => {}
        }
        Step::Continues
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufReader, Cursor};

    /// Returns each piece after its line. They must be the same wherever the buffer ends.
    fn pieces(text: &str) -> Vec<String> {
        let [bytewise, whole] = [1, 1_000].map(|capacity| {
            let source = Box::new(BufReader::with_capacity(capacity, Cursor::new(text.to_owned())));
            let mut scanner = Scanner::new(source, 20, |start| start == br#"{"all":["#);
            let shown = |piece: Piece| format!("{} {}", piece.line, String::from_utf8(piece.text).unwrap().trim());
            std::iter::from_fn(|| scanner.next().unwrap()).map(shown).collect::<Vec<_>>()
        });
        assert_eq!(bytewise, whole);
        whole
    }

    #[test]
    fn records_are_found_in_lines_arrays_and_envelopes() {
        assert_eq!(pieces("{}\r\n\u{feff}[{\n},\n{\"a\":[]}]"), ["1 {}", "2 {\n}", "4 {\"a\":[]}"]);
        assert_eq!(pieces(r#"{"all":[{"\"}\\":1}],"n":1}"#), [r#"1 {"\"}\\":1}"#, r#"1 {"all":[],"n":1}"#]);
    }

    #[test]
    fn a_damaged_or_long_line_does_not_hide_the_next_one() {
        assert_eq!(pieces("{\"a\":\n\n{\"b\nx {}\n{}"), ["1 {\"a\":", "3 {\"b", "4 x {}", "5 {}"]);
        assert_eq!(pieces(&format!("{}\n{{}}", "x".repeat(90))), [format!("1 {}", "x".repeat(21)), "2 {}".into()]);
    }
}

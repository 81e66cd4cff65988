//! Splits a JSON file of any length into its records, and keeps only one of them in memory at a time.
//!
//! The records can follow each other, be the elements of an array, or be in an array inside an *envelope*: an object
//! such as `{"kvs":[…],"count":2}`, in which another store wraps its export. The scanner returns *pieces*: the text of
//! each record, and after its records that of the envelope, here `{"kvs":[],"count":2}`.
//!
//! The scanner only counts brackets. Its caller validates each record with serde. Serde's own stream cannot limit the
//! size of a record, and cannot continue after a bad one.
//!
//! # Lines that are cut off
//!
//! In JSON Lines, one unclosed bracket must not swallow the rest of the file. So outside an array, a piece also ends
//! before a line that begins with `{` where JSON allows no value. There are two cases:
//!
//! ```text
//! {"a":1      No value can follow the 1, so the piece ends before line 2.
//! {"b":2}
//! {"c":       A value can follow, so line 4 is read as that value, and the piece ends only before line 5.
//! {"d":4}     It still has an open bracket, so `scan` splits line 4 off again and keeps it in `read_ahead`.
//! {"e":5}
//! ```
//!
//! The caller thus rejects lines 1 and 3, and gets the other three intact.

use std::io::BufRead;

use super::{FatalReadError, Text};

/// An envelope has at most this many bytes before its array.
const ENVELOPE_BYTES_MAX: usize = 8 << 10;

/// The scanner skips at most this many times the size limit to find the end of an oversized record. It has to give up
/// at some point, because a source can be endless.
const SKIP_FACTOR_MAX: usize = 4;

/// The nesting depth inside an array that is a field of the outermost object.
const ENVELOPE_ARRAY_DEPTH: u64 = 2;

/// Where a [`RecordText`] is in the structure of the file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PiecePosition {
    /// Outside any array, as in JSON Lines.
    TopLevel,

    /// In an array that no envelope surrounds.
    InArray,

    /// In the array of an envelope.
    InEnvelope,

    /// The piece is the envelope itself, with its array emptied. It is returned after its records.
    Envelope,
}

/// A piece: the text of one record or envelope. It should be a JSON object, but has not been validated.
#[derive(Debug)]
pub(crate) struct RecordText {
    /// The line on which the piece begins, counted from 1.
    pub(crate) line: u64,

    pub(crate) position: PiecePosition,

    /// The text. An oversized one is cut off at one byte more than the limit, so that the caller can detect it.
    pub(crate) text: Vec<u8>,
}

impl RecordText {
    /// Shortens this piece to its first line, and returns the rest as a new piece. Does nothing unless the next line
    /// that is not blank begins with `{`.
    fn split_after_first_line(&mut self) -> Option<Self> {
        let line_end = self.text.iter().position(|byte| *byte == b'\n')?;
        let rest_start = self.text.len() - self.text[line_end..].trim_ascii_start().len();

        let rest_is_record = self.text[rest_start - 1..].starts_with(b"\n{");
        if !rest_is_record {
            return None;
        }

        let line_ends = self.text[line_end..rest_start].iter().filter(|byte| **byte == b'\n').count();
        let text = self.text.split_off(rest_start);
        Some(Self { line: self.line + line_ends as u64, position: self.position, text })
    }
}

/// Reads the pieces of a file, one at a time.
pub(crate) struct Scanner {
    source: Text,

    /// The size limit of a piece.
    bytes_max: usize,

    /// Decides whether an object is an envelope, given its text up to and including a `[`.
    is_envelope: fn(&[u8]) -> bool,

    /// The current line, counted from 1.
    line: u64,

    /// The position of the next piece.
    position: PiecePosition,

    /// The current envelope, up to and including the `[` before its records.
    envelope: Vec<u8>,

    /// A piece that was read as a part of a damaged line, and that is returned next.
    read_ahead: Option<RecordText>,
}

impl Scanner {
    pub(crate) fn new(source: Text, bytes_max: usize, is_envelope: fn(&[u8]) -> bool) -> Self {
        Self {
            source,
            bytes_max,
            is_envelope,
            line: 1,
            position: PiecePosition::TopLevel,
            envelope: Vec::new(),
            read_ahead: None,
        }
    }

    /// Treats every further object as a record, even if it looks like an envelope.
    pub(crate) fn expect_no_envelope(&mut self) {
        self.is_envelope = |_| false;
    }

    /// Returns the current envelope, up to and including the `[` before its records.
    pub(crate) fn envelope(&self) -> &[u8] {
        &self.envelope
    }

    /// Returns the next piece, or `None` at the end of the file.
    pub(crate) fn next(&mut self) -> Result<Option<RecordText>, FatalReadError> {
        if let Some(piece) = self.read_ahead.take() {
            return Ok(Some(piece));
        }

        loop {
            let Some(first_byte) = self.skip_space()? else {
                if self.position != PiecePosition::TopLevel {
                    return Err(self.broken("the file is cut off: its array is not closed"));
                }
                return Ok(None);
            };

            match (first_byte, self.position) {
                (b'[', PiecePosition::TopLevel) => self.pass_bracket(PiecePosition::InArray),
                (b']', PiecePosition::InArray) => self.pass_bracket(PiecePosition::TopLevel),
                (b',', _) => self.source.consume(1),
                (b']', PiecePosition::InEnvelope) => return self.finish_envelope().map(Some),

                // At the top level, any other text is a piece too. The caller rejects it, and can go on with the next.
                (b'{', _) | (_, PiecePosition::TopLevel) => {
                    if let Some(piece) = self.scan_record()? {
                        return Ok(Some(piece));
                    }
                }

                _ => {
                    return Err(self.broken("not a record: an array must contain objects, each with a key and a value"));
                }
            }
        }
    }

    /// Reads a record. Returns `None` if it is only a byte order mark, or turns out to be the start of an envelope. The
    /// scanner is then inside that envelope's array.
    fn scan_record(&mut self) -> Result<Option<RecordText>, FatalReadError> {
        let mut piece = RecordText { line: self.line, position: self.position, text: Vec::new() };

        if self.scan(&mut piece, Nesting::default())? == Step::OpensArray {
            self.position = PiecePosition::InEnvelope;
            self.envelope = piece.text;
            return Ok(None);
        }

        if rondo_text::without_byte_order_mark(&piece.text).is_empty() {
            return Ok(None);
        }

        Ok(Some(piece))
    }

    /// Reads the rest of the current envelope, from the `]` after its records.
    fn finish_envelope(&mut self) -> Result<RecordText, FatalReadError> {
        let text = std::mem::take(&mut self.envelope);
        let mut piece = RecordText { line: self.line, position: PiecePosition::Envelope, text };
        self.position = PiecePosition::TopLevel;

        self.scan(&mut piece, Nesting { depth: ENVELOPE_ARRAY_DEPTH, ..Nesting::default() })?;
        Ok(piece)
    }

    fn pass_bracket(&mut self, position_after: PiecePosition) {
        self.source.consume(1);
        self.position = position_after;
    }

    /// Skips white space, and returns the next byte without consuming it.
    fn skip_space(&mut self) -> Result<Option<u8>, FatalReadError> {
        loop {
            let buffer = self.source.fill_buf().map_err(|error| FatalReadError::unreadable(self.line, error))?;
            let Some(&byte) = buffer.first() else { return Ok(None) };
            if !byte.is_ascii_whitespace() {
                return Ok(Some(byte));
            }

            if byte == b'\n' {
                self.line += 1;
            }
            self.source.consume(1);
        }
    }

    /// Appends to the piece until it ends ([`Step::Ends`]), or turns out to be an envelope ([`Step::OpensArray`]).
    fn scan(&mut self, piece: &mut RecordText, mut nesting: Nesting) -> Result<Step, FatalReadError> {
        let is_top_level = piece.position == PiecePosition::TopLevel;
        nesting.is_top_level = is_top_level;
        let mut skipped_bytes = 0;

        loop {
            let buffer = self.source.fill_buf().map_err(|error| FatalReadError::unreadable(self.line, error))?;
            let (length, step) = nesting.advance(buffer);

            // Keep at most one byte more than the limit. The rest of an oversized piece is consumed, but not kept.
            let room = (self.bytes_max + 1).saturating_sub(piece.text.len());
            piece.text.extend_from_slice(&buffer[..length.min(room)]);
            self.source.consume(length);
            self.line = piece.line + nesting.line_ends;

            skipped_bytes += length.saturating_sub(room);
            if skipped_bytes > SKIP_FACTOR_MAX * self.bytes_max {
                let what = format!("the line is too long: the limit is {} bytes", self.bytes_max);
                return Err(FatalReadError { line: piece.line, what });
            }

            match step {
                Step::Continues => {}
                Step::OpensArray => {
                    let may_be_envelope = is_top_level && piece.text.len() <= ENVELOPE_BYTES_MAX;
                    if may_be_envelope && (self.is_envelope)(&piece.text) {
                        return Ok(step);
                    }
                }
                Step::Ends => {
                    // If a line is cut off where a value may follow, as in `{"a":`, the record on the next line has
                    // been read as that value, and the piece ends with a bracket still open. Split that record off
                    // again, so that only the damaged line is rejected.
                    let is_unclosed = nesting.depth > 0;
                    if is_top_level && is_unclosed && piece.text.len() <= self.bytes_max {
                        self.read_ahead = piece.split_after_first_line();
                    }
                    return Ok(step);
                }
            }
        }
    }

    fn broken(&self, what: &str) -> FatalReadError {
        FatalReadError { line: self.line, what: what.into() }
    }
}

/// The effect of a byte on the piece that is being read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Continues,

    /// A field of the outermost object begins an array, so the object may be an envelope.
    OpensArray,

    Ends,
}

/// Tracks the brackets and strings of one piece, to find its end.
#[derive(Default)]
struct Nesting {
    /// The number of open brackets.
    depth: u64,

    line_ends: u64,

    /// The length so far of a *stray* piece, one that does not begin with `{`. Its brackets and quotes are not counted,
    /// and it ends with its line.
    stray_bytes: u64,

    previous_byte: u8,

    in_string: bool,

    /// Whether the previous byte was a backslash that escapes the next one.
    is_escaped: bool,

    /// Whether the piece is outside any array.
    is_top_level: bool,

    /// Whether JSON allows a value here: after `:`, `[` or `,`.
    expects_value: bool,
}

impl Nesting {
    /// Reads bytes until the piece ends or opens an array. Returns how many of them belong to the piece, and why it
    /// stopped. An empty slice stands for the end of the file.
    fn advance(&mut self, bytes: &[u8]) -> (usize, Step) {
        if bytes.is_empty() {
            return (0, Step::Ends);
        }

        for (index, &byte) in bytes.iter().enumerate() {
            // If a line begins with `{` where JSON allows no value, the line before it was cut off, and this is the
            // next piece. Without this rule, one unclosed bracket would swallow the rest of the file.
            if self.is_top_level && !self.expects_value && self.previous_byte == b'\n' && byte == b'{' {
                return (index, Step::Ends);
            }

            let step = self.step(byte);
            if step != Step::Continues {
                return (index + 1, step);
            }
            self.previous_byte = byte;
        }

        (bytes.len(), Step::Continues)
    }

    fn step(&mut self, byte: u8) -> Step {
        if !byte.is_ascii_whitespace() {
            self.expects_value = matches!(byte, b':' | b'[' | b',');
        }

        match byte {
            b'\n' => {
                self.line_ends += 1;

                // A JSON string cannot span lines. A piece that is not an object ends with its line too.
                if self.in_string || self.depth == 0 {
                    return Step::Ends;
                }
            }
            _ if self.is_escaped => self.is_escaped = false,
            b'"' if self.in_string => self.in_string = false,
            _ if self.in_string => self.is_escaped = byte == b'\\',
            // A `{` opens an object, unless it is in a stray piece.
            b'{' if self.stray_bytes == 0 => self.depth += 1,
            // No bracket is open, so the piece did not begin with `{`. The arms below are thus only for objects.
            _ if self.depth == 0 => {
                self.stray_bytes += 1;

                // In concatenated files, a byte order mark (EF BB BF) can precede a record. It is a piece of its own.
                if self.stray_bytes == 3 && [self.previous_byte, byte] == [0xbb, 0xbf] {
                    return Step::Ends;
                }
            }
            b'"' => self.in_string = true,
            b'[' => {
                self.depth += 1;
                if self.depth == ENVELOPE_ARRAY_DEPTH {
                    return Step::OpensArray;
                }
            }
            b'}' | b']' => {
                self.depth -= 1;
                if self.depth == 0 {
                    return Step::Ends;
                }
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
            let shown = |piece: RecordText| format!("{} {}", piece.line, String::from_utf8(piece.text).unwrap().trim());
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

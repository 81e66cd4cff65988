//! Finds the nested records that `rondo load --records` points to, in JSON of any length.
//!
//! `Walker` is a cursor that moves through the JSON value by value. `NestedRecords` uses it to follow a JSON Pointer:
//! in `{"page":1,"data":{"users":[A,B]}}`, the pointer `/data/users` gives the records A and B. At each value, it does
//! one of three things:
//!
//! - It *enters* a container along the pointer: the outer object, `data` and `users`.
//! - It *takes* the text of a record: A and B. A record has a size limit.
//! - It *skips* anything else, of any size: `page`.
//!
//! Serde's own stream cannot be used for this: it can neither limit the size of a value nor pause between two nested
//! values. A file can contain several top-level values, called *documents* here, such as the pages from an API.

use std::io::BufRead;

use serde::de::IgnoredAny;

use super::fields::describe_json_error;
use super::scanner::{PiecePosition, RecordText};
use super::{FatalReadError, Text, pointer};

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// The start of a value that the walker has reached. The caller must enter, take or skip the value.
pub(crate) struct ValueStart {
    /// The number of objects and arrays around the value. It is 0 for a document.
    pub(crate) depth: usize,

    /// The value's name in an object, or its index in an array. It is empty for a document.
    pub(crate) name: String,

    /// Whether the value is a member of an object.
    pub(crate) is_member: bool,

    pub(crate) first_byte: u8,
}

impl ValueStart {
    /// Whether the value is an object or an array.
    pub(crate) fn is_container(&self) -> bool {
        matches!(self.first_byte, b'{' | b'[')
    }

    pub(crate) fn is_object(&self) -> bool {
        self.first_byte == b'{'
    }
}

/// An object or array that the walker has entered.
struct OpenContainer {
    closing_bracket: u8,

    /// The number of its values that the walker has reached so far.
    values: u64,
}

/// A cursor in a stream of JSON documents.
pub(crate) struct Walker {
    source: Text,

    /// The size limit of a record.
    bytes_max: usize,

    /// The current line, counted from 1.
    line: u64,

    /// The containers around the cursor, outermost first.
    open: Vec<OpenContainer>,
}

impl Walker {
    pub(crate) fn new(source: Text, bytes_max: usize) -> Self {
        Self { source, bytes_max, line: 1, open: Vec::new() }
    }

    /// Moves to the start of the next value. Returns `None` at the end of the file.
    pub(crate) fn next(&mut self) -> Result<Option<ValueStart>, FatalReadError> {
        self.leave_finished_containers()?;

        let mut name = String::new();
        let mut is_member = false;
        if let Some(container) = self.open.last_mut() {
            let index = container.values;
            container.values += 1;
            is_member = container.closing_bracket == b'}';

            if index > 0 {
                self.expect(b',')?;
            }
            name = if is_member { self.read_member_name()? } else { index.to_string() };
        }

        let Some(first_byte) = self.peek()? else { return Ok(None) };
        Ok(Some(ValueStart { depth: self.open.len(), name, is_member, first_byte }))
    }

    /// Enters an object or an array, so that [`next`](Self::next) returns the values inside it.
    pub(crate) fn enter(&mut self, container: &ValueStart) {
        self.source.consume(1);

        let closing_bracket = if container.is_object() { b'}' } else { b']' };
        self.open.push(OpenContainer { closing_bracket, values: 0 });
    }

    /// Validates and skips a value. Returns its length, or just some length above `bytes_max` if it is longer.
    pub(crate) fn skip(&mut self) -> Result<usize, FatalReadError> {
        let line = self.line;
        let text = self.read_value(usize::MAX)?;

        // Only the start of a longer value is in memory, so it is accepted as long as its brackets close.
        if text.len() <= self.bytes_max
            && let Err(error) = serde_json::from_slice::<IgnoredAny>(&text)
        {
            return Err(FatalReadError { line, what: format!("not JSON: {}", describe_json_error(&error)) });
        }

        Ok(text.len())
    }

    /// Returns the text of a value, without validating it. Fails if it is longer than `bytes_max`.
    fn take(&mut self) -> Result<Vec<u8>, FatalReadError> {
        self.read_value(self.bytes_max)
    }

    fn leave_finished_containers(&mut self) -> Result<(), FatalReadError> {
        while let Some(&OpenContainer { closing_bracket, .. }) = self.open.last()
            && self.peek()? == Some(closing_bracket)
        {
            self.source.consume(1);
            self.open.pop();
        }

        Ok(())
    }

    /// Reads the name of an object's member, and the colon after it.
    fn read_member_name(&mut self) -> Result<String, FatalReadError> {
        // Skip the white space before the name.
        self.peek()?;

        let text = self.take()?;
        let name = serde_json::from_slice(&text).map_err(|_| self.broken("not JSON: a name is missing"))?;
        self.expect(b':')?;

        Ok(name)
    }

    /// Consumes a value, and returns its text. The text stops growing once it is longer than `self.bytes_max`.
    ///
    /// A text longer than `length_max` is an error. `take` passes `self.bytes_max`, and so gets a whole value or an
    /// error. `skip` passes `usize::MAX`, and so gets only the start of a long value.
    fn read_value(&mut self, length_max: usize) -> Result<Vec<u8>, FatalReadError> {
        let line = self.line;
        let mut text = Vec::new();
        let mut extent = ValueExtent::default();

        loop {
            let buffer = self.source.fill_buf().map_err(|error| FatalReadError::unreadable(line, error))?;
            let length = buffer.iter().take_while(|byte| extent.includes(**byte)).count();
            let has_ended = length < buffer.len() || buffer.is_empty();

            let chunk = &buffer[..length];
            self.line += chunk.iter().filter(|byte| **byte == b'\n').count() as u64;
            if text.len() <= self.bytes_max {
                text.extend_from_slice(chunk);
            }
            self.source.consume(length);

            if text.len() > length_max {
                return Err(FatalReadError {
                    line,
                    what: format!("the record is too long: the limit is {length_max} bytes"),
                });
            }

            if has_ended {
                // `peek` fails if the file is cut off here. The value itself need not show that: a number that has lost
                // its last digits is still valid JSON.
                self.peek()?;
                return Ok(text);
            }
        }
    }

    /// Skips white space, and returns the next byte without consuming it. The file may end only between documents.
    fn peek(&mut self) -> Result<Option<u8>, FatalReadError> {
        let is_between_documents = self.open.is_empty();

        loop {
            let buffer = self.source.fill_buf().map_err(|error| FatalReadError::unreadable(self.line, error))?;

            match buffer.first().copied() {
                Some(b'\n') => self.line += 1,
                Some(byte) if byte.is_ascii_whitespace() => {}
                // In concatenated files, each document can have a byte order mark.
                Some(byte) if is_between_documents && BYTE_ORDER_MARK.contains(&byte) => {}
                Some(byte) => return Ok(Some(byte)),
                None if is_between_documents => return Ok(None),
                None => return Err(self.broken("the file is cut off: a bracket is not closed")),
            }

            self.source.consume(1);
        }
    }

    /// Consumes a comma or a colon, and fails if anything else follows.
    fn expect(&mut self, separator: u8) -> Result<(), FatalReadError> {
        if self.peek()? != Some(separator) {
            return Err(self.broken(&format!("not JSON: `{}` is missing", char::from(separator))));
        }

        self.source.consume(1);
        Ok(())
    }

    fn broken(&self, what: &str) -> FatalReadError {
        FatalReadError { line: self.line, what: what.into() }
    }
}

/// Tracks the brackets and strings of one value, to find its end.
#[derive(Default)]
struct ValueExtent {
    /// The number of open brackets.
    depth: u64,

    in_string: bool,

    /// Whether the previous byte was a backslash that escapes the next one.
    is_escaped: bool,
}

impl ValueExtent {
    /// Takes the next byte, and returns whether it still belongs to the value.
    fn includes(&mut self, byte: u8) -> bool {
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'"' if self.in_string => self.in_string = false,
            _ if self.in_string => self.is_escaped = byte == b'\\',
            _ if self.depth == 0 && (byte.is_ascii_whitespace() || b",:]}".contains(&byte)) => return false,
            b'"' => self.in_string = true,
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth -= 1,
            _ => {}
        }

        true
    }
}

/// The text of a record, with its name if the record is a member of an object.
pub(crate) struct NamedPiece {
    pub(crate) name: Option<String>,
    pub(crate) piece: RecordText,
}

/// Reads the records in the *list* of each document: the array or object at a JSON Pointer.
pub(crate) struct NestedRecords {
    walker: Walker,

    /// The pointer as the user typed it.
    pointer: String,

    /// The names and indexes along the pointer.
    steps: Vec<String>,

    /// The number of the line on which the current document begins. `None` once its list has been found.
    document_without_list: Option<u64>,
}

impl NestedRecords {
    pub(crate) fn new(walker: Walker, pointer: &str) -> Self {
        Self { walker, pointer: pointer.into(), steps: pointer::steps(pointer), document_without_list: None }
    }

    /// Returns the next record, or `None` at the end of the file.
    pub(crate) fn next(&mut self) -> Result<Option<NamedPiece>, FatalReadError> {
        let list_depth = self.steps.len();

        while let Some(value) = self.walker.next()? {
            let line = self.walker.line;

            // Only containers along the pointer are entered, so a value that is deeper than the list is in the list.
            if value.depth > list_depth {
                let text = self.walker.take()?;
                let piece = RecordText { line, position: PiecePosition::InArray, text };
                return Ok(Some(NamedPiece { name: value.is_member.then_some(value.name), piece }));
            }

            let is_document = value.depth == 0;
            if is_document {
                self.check_list_was_found()?;
                self.document_without_list = Some(line);
            }

            // A value at depth 1 must match the first step of the pointer, and so on.
            let is_along_pointer = is_document || value.name == self.steps[value.depth - 1];
            if !is_along_pointer || !value.is_container() {
                self.walker.skip()?;
                continue;
            }

            self.walker.enter(&value);
            if value.depth == list_depth {
                self.document_without_list = None;
            }
        }

        self.check_list_was_found()?;
        Ok(None)
    }

    /// Fails if the document that has just ended had no list.
    fn check_list_was_found(&self) -> Result<(), FatalReadError> {
        match self.document_without_list {
            Some(line) => {
                Err(FatalReadError { line, what: format!("there is no array or object at {:?}", self.pointer) })
            }
            None => Ok(()),
        }
    }
}

//! Walks through JSON of any length, and finds the records that `--records` names. Serde's own stream can neither limit
//! the size of a value nor pause between two of them.

use std::io::BufRead;

use serde::de::IgnoredAny;

use super::fields::explain;
use super::scanner::{Piece, PiecePosition};
use super::{Broken, Text, pointer};

const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// A value at whose beginning the walker stands. The caller enters it, takes it or skips it.
pub(crate) struct Part {
    /// The number of objects and arrays around it.
    pub(crate) depth: usize,
    /// Its name in an object, or its index in an array.
    pub(crate) name: String,
    pub(crate) is_member: bool,
    pub(crate) first: u8,
}

impl Part {
    pub(crate) fn has_parts(&self) -> bool {
        matches!(self.first, b'{' | b'[')
    }
}

pub(crate) struct Walker {
    source: Text,
    bytes_max: usize,
    line: u64,
    /// For each value that was entered: its closing bracket, and the number of its parts so far.
    open: Vec<(u8, u64)>,
}

impl Walker {
    pub(crate) fn new(source: Text, bytes_max: usize) -> Self {
        Self { source, bytes_max, line: 1, open: Vec::new() }
    }

    /// Goes to the next value. Returns `None` at the end of the file.
    pub(crate) fn next(&mut self) -> Result<Option<Part>, Broken> {
        while let Some(&(end, _)) = self.open.last()
            && self.peek()? == Some(end)
        {
            self.source.consume(1);
            self.open.pop();
        }
        let (mut name, mut is_member) = (String::new(), false);
        if let Some((end, count)) = self.open.last_mut() {
            (name, is_member) = (count.to_string(), *end == b'}');
            *count += 1;
            if *count > 1 {
                self.pass(b',')?;
            }
        }
        if is_member {
            self.peek()?;
            name = serde_json::from_slice(&self.take()?).map_err(|_| self.broken("not JSON: a name is missing"))?;
            self.pass(b':')?;
        }
        Ok(self.peek()?.map(|first| Part { depth: self.open.len(), name, is_member, first }))
    }

    pub(crate) fn enter(&mut self, part: &Part) {
        self.source.consume(1);
        self.open.push((if part.first == b'{' { b'}' } else { b']' }, 0));
    }

    /// Passes a value, and returns its length. One that is longer than a record only needs to close its brackets.
    pub(crate) fn skip(&mut self) -> Result<usize, Broken> {
        let (line, text) = (self.line, self.read(usize::MAX)?);
        match serde_json::from_slice::<IgnoredAny>(&text) {
            Err(error) if text.len() <= self.bytes_max => {
                Err(Broken { line, what: format!("not JSON: {}", explain(&error)) })
            }
            _ => Ok(text.len()),
        }
    }

    fn take(&mut self) -> Result<Vec<u8>, Broken> {
        self.read(self.bytes_max)
    }

    /// Reads a value of up to `length_max` bytes. Keeps little more of it than a record can have.
    fn read(&mut self, length_max: usize) -> Result<Vec<u8>, Broken> {
        let (line, mut text, mut extent) = (self.line, Vec::new(), Extent::default());
        loop {
            let buffer = self.source.fill_buf().map_err(|error| Broken::unreadable(line, error))?;
            let length = buffer.iter().take_while(|byte| extent.includes(**byte)).count();
            let has_ended = length < buffer.len() || buffer.is_empty();
            self.line += buffer[..length].iter().filter(|byte| **byte == b'\n').count() as u64;
            if text.len() <= self.bytes_max {
                text.extend_from_slice(&buffer[..length]);
            }
            self.source.consume(length);
            if text.len() > length_max {
                return Err(Broken { line, what: format!("the record is too long: the limit is {length_max} bytes") });
            }
            if has_ended {
                // A number at the end of a file that is cut off may lack digits.
                return self.peek().map(|_| text);
            }
        }
    }

    /// Returns the next byte that is no white space. The file may end only between two documents.
    fn peek(&mut self) -> Result<Option<u8>, Broken> {
        loop {
            match self.source.fill_buf().map_err(|error| Broken::unreadable(self.line, error))?.first().copied() {
                Some(byte) if byte.is_ascii_whitespace() => self.line += u64::from(byte == b'\n'),
                Some(byte) if self.open.is_empty() && BYTE_ORDER_MARK.contains(&byte) => {}
                None if !self.open.is_empty() => {
                    return Err(self.broken("the file is cut off: a bracket is not closed"));
                }
                other => return Ok(other),
            }
            self.source.consume(1);
        }
    }

    fn pass(&mut self, sign: u8) -> Result<(), Broken> {
        if self.peek()? != Some(sign) {
            return Err(self.broken(&format!("not JSON: `{}` is missing", char::from(sign))));
        }
        self.source.consume(1);
        Ok(())
    }

    fn broken(&self, what: &str) -> Broken {
        Broken { line: self.line, what: what.into() }
    }
}

/// Finds the end of one value.
#[derive(Default)]
struct Extent {
    depth: u64,
    in_string: bool,
    is_escaped: bool,
}

impl Extent {
    fn includes(&mut self, byte: u8) -> bool {
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            _ if self.in_string => (self.in_string, self.is_escaped) = (byte != b'"', byte == b'\\'),
            _ if self.depth == 0 && (byte.is_ascii_whitespace() || b",:]}".contains(&byte)) => return false,
            b'"' => self.in_string = true,
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth -= 1,
            _ => {}
        }
        true
    }
}

/// The parts of the array or object at a pointer, in each document of a file.
pub(crate) struct List {
    walker: Walker,
    pointer: String,
    steps: Vec<String>,
    /// The first line of the present document, until its list is found.
    sought_since: Option<u64>,
}

impl List {
    pub(crate) fn new(walker: Walker, pointer: &str) -> Self {
        Self { walker, pointer: pointer.into(), steps: pointer::steps(pointer), sought_since: None }
    }

    /// Returns the next record, after its name if the list is an object.
    pub(crate) fn next(&mut self) -> Result<Option<(Option<String>, Piece)>, Broken> {
        while let Some(part) = self.walker.next()? {
            let line = self.walker.line;
            if part.depth > self.steps.len() {
                let piece = Piece { line, place: PiecePosition::InArray, text: self.walker.take()? };
                return Ok(Some((part.is_member.then_some(part.name), piece)));
            }
            if part.depth == 0 {
                self.end_document()?;
                self.sought_since = Some(line);
            }
            if part.has_parts() && (part.depth == 0 || part.name == self.steps[part.depth - 1]) {
                self.walker.enter(&part);
                self.sought_since.take_if(|_| part.depth == self.steps.len());
            } else {
                self.walker.skip()?;
            }
        }
        self.end_document().map(|()| None)
    }

    fn end_document(&self) -> Result<(), Broken> {
        let Some(line) = self.sought_since else { return Ok(()) };
        Err(Broken { line, what: format!("there is no array or object at {:?}", self.pointer) })
    }
}

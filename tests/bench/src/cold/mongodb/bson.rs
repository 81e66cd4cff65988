//! As much of BSON as the benchmark needs. The specification is at <https://bsonspec.org/spec.html>.

use std::time::SystemTime;

const DOUBLE: u8 = 0x01;
const STRING: u8 = 0x02;
const DOCUMENT: u8 = 0x03;
const ARRAY: u8 = 0x04;
const BINARY: u8 = 0x05;
const OBJECT_ID: u8 = 0x07;
const BOOLEAN: u8 = 0x08;
const DATE: u8 = 0x09;
const NULL: u8 = 0x0A;
const INT32: u8 = 0x10;
const TIMESTAMP: u8 = 0x11;
const INT64: u8 = 0x12;

/// A document that is being written. It holds the encoded fields.
#[derive(Default)]
pub(super) struct Document(Vec<u8>);

impl Document {
    pub(super) fn new() -> Self {
        Self::default()
    }

    pub(super) fn text(self, name: &str, text: &str) -> Self {
        self.field(STRING, name, &[&length(text.len() + 1), text.as_bytes(), &[0]])
    }

    pub(super) fn binary(self, name: &str, bytes: &[u8]) -> Self {
        self.field(BINARY, name, &[&length(bytes.len()), &[0], bytes])
    }

    pub(super) fn integer(self, name: &str, number: i32) -> Self {
        self.field(INT32, name, &[&number.to_le_bytes()])
    }

    pub(super) fn flag(self, name: &str) -> Self {
        self.field(BOOLEAN, name, &[&[1]])
    }

    pub(super) fn date(self, name: &str, time: SystemTime) -> Self {
        let milliseconds = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis() as i64;
        self.field(DATE, name, &[&milliseconds.to_le_bytes()])
    }

    pub(super) fn document(self, name: &str, inner: Self) -> Self {
        self.nested(DOCUMENT, name, inner)
    }

    pub(super) fn array(self, name: &str, items: impl IntoIterator<Item = Self>) -> Self {
        let mut array = Self::new();
        for (index, item) in items.into_iter().enumerate() {
            array = array.document(&index.to_string(), item);
        }
        self.nested(ARRAY, name, array)
    }

    pub(super) fn append_to(&self, bytes: &mut Vec<u8>) {
        bytes.extend(length(self.0.len() + 5));
        bytes.extend(&self.0);
        bytes.push(0);
    }

    fn nested(self, kind: u8, name: &str, inner: Self) -> Self {
        let mut outer = self.field(kind, name, &[]);
        inner.append_to(&mut outer.0);
        outer
    }

    fn field(mut self, kind: u8, name: &str, parts: &[&[u8]]) -> Self {
        self.0.push(kind);
        self.0.extend(name.as_bytes());
        self.0.push(0);
        for part in parts {
            self.0.extend_from_slice(part);
        }
        self
    }
}

fn length(bytes: usize) -> [u8; 4] {
    (bytes as u32).to_le_bytes()
}

/// A value in a received document.
#[derive(Clone, Copy)]
pub(super) struct Value<'a> {
    kind: u8,
    bytes: &'a [u8],
}

impl<'a> Value<'a> {
    pub(super) fn document(bytes: &'a [u8]) -> Self {
        Self { kind: DOCUMENT, bytes }
    }

    /// Returns the names and values in a document or an array, up to the first one of an unknown type.
    pub(super) fn fields(self) -> impl Iterator<Item = (&'a [u8], Self)> {
        let mut rest = self.bytes.get(4..).unwrap_or_default();
        std::iter::from_fn(move || {
            let (&kind, named) = rest.split_first()?;
            let (name, terminated) = named.split_at(named.iter().position(|byte| *byte == 0)?);
            let encoded = &terminated[1..];
            let (bytes, next) = encoded.split_at_checked(encoded_length(kind, encoded)?)?;
            rest = next;
            Some((name, Self { kind, bytes }))
        })
    }

    pub(super) fn get(self, name: &str) -> Option<Self> {
        self.fields().find(|(found, _)| *found == name.as_bytes()).map(|(_, value)| value)
    }

    pub(super) fn number(self) -> Option<f64> {
        match self.kind {
            DOUBLE => Some(f64::from_le_bytes(*self.bytes.first_chunk()?)),
            INT32 => Some(i32::from_le_bytes(*self.bytes.first_chunk()?).into()),
            INT64 => Some(i64::from_le_bytes(*self.bytes.first_chunk()?) as f64),
            _ => None,
        }
    }

    /// Returns the content of a string or of binary data.
    pub(super) fn content(self) -> Option<&'a [u8]> {
        match self.kind {
            STRING => self.bytes.get(4..self.bytes.len() - 1),
            BINARY => self.bytes.get(5..),
            _ => None,
        }
    }
}

fn encoded_length(kind: u8, bytes: &[u8]) -> Option<usize> {
    let prefix = bytes.first_chunk().map(|prefix| u32::from_le_bytes(*prefix) as usize);
    match kind {
        NULL => Some(0),
        BOOLEAN => Some(1),
        INT32 => Some(4),
        DOUBLE | DATE | TIMESTAMP | INT64 => Some(8),
        OBJECT_ID => Some(12),
        DOCUMENT | ARRAY => prefix,
        STRING => Some(prefix? + 4),
        BINARY => Some(prefix? + 5),
        _ => None,
    }
}

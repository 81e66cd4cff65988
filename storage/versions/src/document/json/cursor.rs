//! A cursor that walks through JSON whose syntax has been checked.
//!
//! `serde_json` hands out a value either as text or in *parts*, which are an object's members or an array's items. A
//! reader that keeps the digits of numbers needs the text, and so would read each value again for every level above it.
//! A cursor tells the type of a value before it is consumed, so every byte is read once.
//!
//! The cursor itself checks nothing, and can panic on invalid JSON.

use std::borrow::Cow;

use serde_json::value::RawValue;

use super::{DocumentError, Result};

/// A position before a value, in valid JSON.
pub(crate) struct Cursor<'a> {
    text: &'a [u8],
    at: usize,
}

/// The name of a member as it was written, with its quotes.
#[derive(Clone, Copy)]
pub(crate) struct Name<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    /// Checks the syntax of a whole text. Editors may have put a byte order mark before it (RFC 8259, section 8.1).
    pub(crate) fn checked(text: &'a [u8]) -> Result<Self> {
        let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
        serde_json::from_slice::<&RawValue>(text).map_err(|error| DocumentError::BadJson(error.to_string()))?;
        Ok(Self::of_valid(text))
    }

    /// Skips the check. The text must come from a text that was checked, or this crate must have written it.
    pub(crate) fn of_valid(text: &'a [u8]) -> Self {
        Self { text, at: 0 }
    }

    /// Skips white space, and returns the first byte of the next value.
    pub(crate) fn peek(&mut self) -> u8 {
        while let b' ' | b'\t' | b'\n' | b'\r' = self.text[self.at] {
            self.at += 1;
        }
        self.text[self.at]
    }

    /// Whether the next value is an object or an array.
    pub(crate) fn has_parts(&mut self) -> bool {
        matches!(self.peek(), b'{' | b'[')
    }

    /// Consumes the next value, and returns its text.
    pub(crate) fn value(&mut self) -> &'a [u8] {
        self.text_consumed_by(|cursor| match cursor.text[cursor.at] {
            b'"' => cursor.skip_string(),
            b'{' | b'[' => cursor.skip_object_or_array(),
            _ => cursor.skip_number_or_keyword(),
        })
    }

    /// Calls `consume`, which must consume exactly the next value, and returns the text of that value.
    pub(crate) fn text_consumed_by(&mut self, consume: impl FnOnce(&mut Self)) -> &'a [u8] {
        // The white space before the value is not part of its text.
        self.peek();

        let start = self.at;
        consume(self);
        &self.text[start..self.at]
    }

    /// Consumes the next value. If it is an object or an array, calls `visit` before each member or item, with the name
    /// of a member. `visit` must consume exactly that one value.
    pub(crate) fn each_part<E>(
        &mut self,
        mut visit: impl FnMut(&mut Self, Option<Name<'a>>) -> std::result::Result<(), E>,
    ) -> std::result::Result<(), E> {
        if !self.has_parts() {
            self.value();
            return Ok(());
        }

        let is_object = self.take_punctuation() == b'{';
        while !matches!(self.peek(), b'}' | b']') {
            let name = if is_object { Some(self.name()) } else { None };
            visit(self, name)?;

            if self.peek() == b',' {
                self.at += 1;
            }
        }

        self.take_punctuation();
        Ok(())
    }

    /// Consumes the name of a member, and the colon after it.
    fn name(&mut self) -> Name<'a> {
        let name = Name(self.value());
        self.take_punctuation();
        name
    }

    /// Consumes a bracket or a colon.
    fn take_punctuation(&mut self) -> u8 {
        let byte = self.peek();
        self.at += 1;
        byte
    }

    fn skip_string(&mut self) {
        let text = self.text;
        let mut at = self.at + 1;
        while text[at] != b'"' {
            at += if text[at] == b'\\' { 2 } else { 1 };
        }
        self.at = at + 1;
    }

    fn skip_object_or_array(&mut self) {
        let mut depth = 0_usize;
        loop {
            match self.text[self.at] {
                b'"' => {
                    self.skip_string();
                    continue;
                }
                b'{' | b'[' => depth += 1,
                b'}' | b']' => depth -= 1,
                _ => {}
            }

            self.at += 1;
            if depth == 0 {
                return;
            }
        }
    }

    fn skip_number_or_keyword(&mut self) {
        while self.at < self.text.len() && !matches!(self.text[self.at], b',' | b'}' | b']' | ..=b' ') {
            self.at += 1;
        }
    }
}

impl<'a> Name<'a> {
    /// The name without its escapes.
    pub(crate) fn text(self) -> Result<Cow<'a, str>> {
        let quoted = self.0;
        let text = if quoted.contains(&b'\\') {
            serde_json::from_slice(quoted).ok().map(Cow::Owned)
        } else {
            std::str::from_utf8(&quoted[1..quoted.len() - 1]).ok().map(Cow::Borrowed)
        };
        text.ok_or_else(|| DocumentError::BadJson("a name contains an unpaired surrogate".into()))
    }
}

//! Walks through JSON whose syntax has been checked.
//!
//! `serde_json` hands out a value either as text or in parts. A reader that keeps the digits of numbers needs the text, and would
//! read it again for each level above it. A cursor tells the type first, so every byte is passed once.

use std::borrow::Cow;

use serde_json::value::RawValue;

use super::{DocumentError, Result};

/// A place before a value, in valid JSON.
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

    /// The text is a part of one that was checked, or this crate has written it.
    pub(crate) fn of_valid(text: &'a [u8]) -> Self {
        Self { text, at: 0 }
    }

    /// The first byte of the next value.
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

    /// Passes the next value, and returns its text.
    pub(crate) fn value(&mut self) -> &'a [u8] {
        self.passed_by(|cursor| match cursor.text[cursor.at] {
            b'"' => cursor.pass_string(),
            b'{' | b'[' => cursor.pass_parts(),
            _ => cursor.pass_word(),
        })
    }

    /// The text of the next value, which `pass` must pass.
    pub(crate) fn passed_by(&mut self, pass: impl FnOnce(&mut Self)) -> &'a [u8] {
        self.peek();
        let start = self.at;
        pass(self);
        &self.text[start..self.at]
    }

    /// Passes the next value. Stops before each member of an object, or item of an array, which `visit` must pass.
    pub(crate) fn each<E>(
        &mut self,
        mut visit: impl FnMut(&mut Self, Option<Name<'a>>) -> std::result::Result<(), E>,
    ) -> std::result::Result<(), E> {
        if !self.has_parts() {
            self.value();
            return Ok(());
        }
        let is_object = self.take() == b'{';
        while !matches!(self.peek(), b'}' | b']') {
            let name = is_object.then(|| self.name());
            visit(self, name)?;
            self.at += usize::from(self.peek() == b',');
        }
        self.take();
        Ok(())
    }

    fn name(&mut self) -> Name<'a> {
        let name = Name(self.value());
        self.take();
        name
    }

    /// Passes a bracket or a colon.
    fn take(&mut self) -> u8 {
        let byte = self.peek();
        self.at += 1;
        byte
    }

    fn pass_string(&mut self) {
        let (text, mut at) = (self.text, self.at + 1);
        while text[at] != b'"' {
            at += if text[at] == b'\\' { 2 } else { 1 };
        }
        self.at = at + 1;
    }

    fn pass_parts(&mut self) {
        let mut depth = 0_usize;
        loop {
            match self.text[self.at] {
                b'"' => {
                    self.pass_string();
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

    fn pass_word(&mut self) {
        while self.at < self.text.len() && !matches!(self.text[self.at], b',' | b'}' | b']' | ..=b' ') {
            self.at += 1;
        }
    }
}

impl<'a> Name<'a> {
    /// The name without its escapes.
    pub(crate) fn text(self) -> Result<Cow<'a, str>> {
        let text = match self.0.contains(&b'\\') {
            true => serde_json::from_slice(self.0).ok().map(Cow::Owned),
            false => std::str::from_utf8(&self.0[1..self.0.len() - 1]).ok().map(Cow::Borrowed),
        };
        text.ok_or_else(|| DocumentError::BadJson("a name contains an unpaired surrogate".into()))
    }
}

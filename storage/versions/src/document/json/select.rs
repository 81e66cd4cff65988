//! Finds the parts of a JSON text that JSON Pointers lead to (RFC 6901, section 4).
//!
//! Indexes and conditions on fields use this to read a few fields of a stored value. All pointers are followed
//! together, in one pass over the text.
//!
//! A pointer is given as its *names*, such as `items` and `0` for `/items/0`.

use std::convert::Infallible;

use smallvec::SmallVec;

use super::{Cursor, DEPTH_MAX, DocumentError, Result};

/// For each pointer, the part that it leads to, if there is one. A pointer has an error of its own if an object on its
/// way has a name that is not valid Unicode.
pub type Selected<'a> = SmallVec<Result<Option<&'a [u8]>>, 4>;

/// Returns the part of a JSON text that the names of a pointer lead to, if there is one.
pub fn select<'a>(text: &'a [u8], names: &[String]) -> Result<Option<&'a [u8]>> {
    select_each(text, &[names])?.swap_remove(0)
}

/// Like [`select`], for several pointers. Of members with the same name, the last one counts.
pub fn select_each<'a>(text: &'a [u8], pointers: &[&[String]]) -> Result<Selected<'a>> {
    if pointers.iter().any(|names| names.len() > DEPTH_MAX) {
        return Err(DocumentError::TooDeep);
    }

    let mut cursor = Cursor::checked(text).map_err(|_| DocumentError::StoredNotJson)?;
    let mut found = SmallVec::from_iter(std::iter::repeat_n(Ok(None), pointers.len()));
    let all: Pointers<'_> = pointers.iter().enumerate().map(|(slot, names)| Pointer::new(slot, names)).collect();

    follow(&mut cursor, &all, &mut found);
    Ok(found)
}

/// The index in an array that a name in a pointer stands for. It has neither a sign nor leading zeros.
pub(in crate::document) fn array_index(name: &str) -> Option<usize> {
    name.parse::<usize>().ok().filter(|index| index.to_string() == name)
}

/// A pointer while it is followed.
#[derive(Clone, Copy)]
struct Pointer<'p> {
    /// Where its result goes in [`Selected`].
    slot: usize,
    /// The names that are still to be followed.
    names: &'p [String],
    /// The index in an array that the first of those names stands for.
    array_index: Option<usize>,
}

type Pointers<'p> = SmallVec<Pointer<'p>, 4>;

impl<'p> Pointer<'p> {
    fn new(slot: usize, names: &'p [String]) -> Self {
        Self { slot, names, array_index: names.first().and_then(|name| array_index(name)) }
    }

    /// The pointer after its first name was followed.
    fn advanced(&self) -> Self {
        Self::new(self.slot, &self.names[1..])
    }
}

/// Consumes the next value, to which these pointers have led. Some may end here, and others lead into the value.
fn follow<'a>(cursor: &mut Cursor<'a>, pointers: &[Pointer<'_>], found: &mut Selected<'a>) {
    let deeper: Pointers<'_> = pointers.iter().copied().filter(|pointer| !pointer.names.is_empty()).collect();

    // An earlier member may have had the same name. What was found in that one no longer counts.
    for pointer in &deeper {
        found[pointer.slot] = Ok(None);
    }

    let text = if deeper.is_empty() {
        cursor.value()
    } else {
        cursor.text_consumed_by(|cursor| follow_into_parts(cursor, &deeper, found))
    };

    for pointer in pointers.iter().filter(|pointer| pointer.names.is_empty()) {
        found[pointer.slot] = Ok(Some(text));
    }
}

/// Consumes the next value, and follows each pointer into the member or item that its first name stands for.
fn follow_into_parts<'a>(cursor: &mut Cursor<'a>, pointers: &[Pointer<'_>], found: &mut Selected<'a>) {
    let mut index = 0;
    let mut has_bad_name = false;

    let Ok(()) = cursor.each_part::<Infallible>(|cursor, name| {
        let name = name.map(|name| name.text());
        has_bad_name |= matches!(name, Some(Err(_)));

        let leads_here = |pointer: &&Pointer<'_>| match &name {
            Some(name) => name.as_deref() == Ok(pointer.names[0].as_str()),
            None => pointer.array_index == Some(index),
        };
        if pointers.iter().any(|pointer| leads_here(&pointer)) {
            let inside: Pointers<'_> = pointers.iter().filter(leads_here).map(Pointer::advanced).collect();
            follow(cursor, &inside, found);
        } else {
            cursor.value();
        }

        index += 1;
        Ok(())
    });

    if has_bad_name {
        for pointer in pointers {
            found[pointer.slot] = Err(DocumentError::StoredNotJson);
        }
    }
}

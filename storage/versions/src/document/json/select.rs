//! Finds the parts of a JSON text that pointers lead to (RFC 6901, section 4), all in one pass.

use std::convert::Infallible;

use smallvec::SmallVec;

use super::{Cursor, DEPTH_MAX, DocumentError, Result};

/// For each pointer its part, if there is one. An error concerns only that pointer: an object on its way has a name that is no text.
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
    let all: Followed<'_> = pointers.iter().enumerate().map(|(number, names)| Pointer::new(number, names)).collect();
    follow(&mut cursor, &all, &mut found);
    Ok(found)
}

/// The index in an array that a name in a pointer stands for. It has neither a sign nor leading zeros.
pub(in crate::document) fn place(name: &str) -> Option<usize> {
    name.parse::<usize>().ok().filter(|place| place.to_string() == name)
}

/// What is left of a pointer.
#[derive(Clone, Copy)]
struct Pointer<'p> {
    number: usize,
    names: &'p [String],
    /// The index in an array that the first name stands for.
    place: Option<usize>,
}

type Followed<'p> = SmallVec<Pointer<'p>, 4>;

impl<'p> Pointer<'p> {
    fn new(number: usize, names: &'p [String]) -> Self {
        Self { number, names, place: names.first().and_then(|name| place(name)) }
    }
}

/// Passes the next value, to which these pointers have led.
fn follow<'a>(cursor: &mut Cursor<'a>, pointers: &[Pointer<'_>], found: &mut Selected<'a>) {
    let deeper: Followed<'_> = pointers.iter().copied().filter(|pointer| !pointer.names.is_empty()).collect();
    // An earlier member may have had the same name.
    deeper.iter().for_each(|pointer| found[pointer.number] = Ok(None));
    let text = match deeper.is_empty() {
        true => cursor.value(),
        false => cursor.passed_by(|cursor| follow_into_parts(cursor, &deeper, found)),
    };
    pointers.iter().filter(|it| it.names.is_empty()).for_each(|pointer| found[pointer.number] = Ok(Some(text)));
}

fn follow_into_parts<'a>(cursor: &mut Cursor<'a>, pointers: &[Pointer<'_>], found: &mut Selected<'a>) {
    let (mut place, mut has_bad_name) = (0, false);
    let Ok(()) = cursor.each::<Infallible>(|cursor, name| {
        let name = name.map(|name| name.text());
        has_bad_name |= matches!(name, Some(Err(_)));
        let leads_here = |pointer: &&Pointer<'_>| match &name {
            Some(name) => name.as_deref() == Ok(pointer.names[0].as_str()),
            None => pointer.place == Some(place),
        };
        if pointers.iter().any(|pointer| leads_here(&pointer)) {
            let inside: Followed<'_> =
                pointers.iter().filter(leads_here).map(|it| Pointer::new(it.number, &it.names[1..])).collect();
            follow(cursor, &inside, found);
        } else {
            cursor.value();
        }
        place += 1;
        Ok(())
    });
    if has_bad_name {
        pointers.iter().for_each(|pointer| found[pointer.number] = Err(DocumentError::StoredNotJson));
    }
}

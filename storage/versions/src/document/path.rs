//! The path to a field, encoded so that paths sort bytewise in the order of their names.
//!
//! Each byte of a name is raised by one, which UTF-8 has room for, and a zero ends the name. For example, `/a/b` is
//! stored as `b\0c\0`, and the whole document has the empty path. So everything below a path begins with that path,
//! and directly follows it in a sorted list. One encoded name with its zero is called a *step*.

use super::{DEPTH_MAX, DocumentError, PATH_BYTES_MAX};

/// The names that lead to a field. The default is the whole document.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Path(pub(super) Vec<u8>);

impl Path {
    /// Reads the names in a JSON Pointer (RFC 6901). `None` if the text is not one.
    pub fn names_of(pointer: &str) -> Option<Vec<String>> {
        let has_valid_escapes = pointer.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']));
        let starts_at_root = pointer.is_empty() || pointer.starts_with('/');
        if !has_valid_escapes || !starts_at_root {
            return None;
        }

        let names = pointer.split('/').skip(1);
        Some(names.map(|name| name.replace("~1", "/").replace("~0", "~")).collect())
    }

    /// The path with these names.
    pub fn new(names: &[String]) -> Result<Self, DocumentError> {
        if names.len() > DEPTH_MAX {
            return Err(DocumentError::TooDeep);
        }

        let mut path = Vec::new();
        for name in names {
            push(&mut path, name)?;
        }
        Ok(Self(path))
    }

    /// The path as a JSON Pointer.
    pub fn pointer(&self) -> String {
        pointer(&self.0)
    }
}

/// Appends a name to an encoded path.
pub(super) fn push(path: &mut Vec<u8>, name: &str) -> Result<(), DocumentError> {
    if path.len() + name.len() >= PATH_BYTES_MAX {
        return Err(DocumentError::PathTooLong);
    }
    debug_assert!(path.last().is_none_or(|last| *last == 0), "the name before has its end");

    path.extend(name.bytes().map(|byte| byte + 1).chain([0]));
    Ok(())
}

/// The encoded names in a path, each with its closing zero.
pub(super) fn steps(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split_inclusive(|byte| *byte == 0)
}

/// Decodes a step into the UTF-8 of its name. The closing zero is dropped.
pub(super) fn name(step: &[u8]) -> impl Iterator<Item = u8> {
    step.iter().filter_map(|byte| byte.checked_sub(1))
}

/// The paths of the objects that enclose a field, beginning with the whole document.
pub(super) fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    (0..path.len()).filter(|&end| end == 0 || path[end - 1] == 0).map(|end| &path[..end])
}

/// The [`ancestors`] of a path, followed by the path itself.
pub(super) fn ancestors_and_self(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    ancestors(path).chain([path])
}

pub(super) fn parent(path: &[u8]) -> Option<&[u8]> {
    ancestors(path).last()
}

/// The paths of the objects that enclose any of these fields, sorted and without repeats.
pub(super) fn enclosing<'a>(fields: impl Iterator<Item = &'a [u8]>) -> Vec<&'a [u8]> {
    let mut objects = Vec::new();
    let mut previous: &[u8] = &[];
    for field in fields {
        // The objects that also enclose the previous field are in the list already.
        let encloses_previous = |object: &[u8]| object.len() < previous.len() && previous.starts_with(object);
        objects.extend(ancestors(field).filter(|object| !encloses_previous(object)));
        previous = field;
    }

    objects.sort_unstable();
    objects.dedup();
    objects
}

/// Converts an encoded path to a JSON Pointer.
pub(super) fn pointer(path: &[u8]) -> String {
    let mut pointer = String::new();
    for step in steps(path) {
        let utf8 = Vec::from_iter(name(step));
        let escaped = String::from_utf8_lossy(&utf8).replace('~', "~0").replace('/', "~1");
        pointer.push('/');
        pointer.push_str(&escaped);
    }
    pointer
}

//! The path to a field, in a form in which the order of the bytes is that of the names.
//!
//! Each byte of a name is raised by one, which UTF-8 has room for, and a zero ends the name. So everything below a path
//! begins with it, and directly follows it.

use super::{DEPTH_MAX, DocumentError, PATH_BYTES_MAX};

/// The names that lead to a field. The default is the whole document.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Path(pub(super) Vec<u8>);

impl Path {
    /// Reads the names in a JSON Pointer (RFC 6901). `None` if the text is not one.
    pub fn names_of(pointer: &str) -> Option<Vec<String>> {
        let is_escaped = pointer.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']));
        let names = pointer.split('/').skip(1).map(|name| name.replace("~1", "/").replace("~0", "~"));
        (is_escaped && (pointer.is_empty() || pointer.starts_with('/'))).then(|| names.collect())
    }

    /// The path with these names.
    pub fn new(names: &[String]) -> Result<Self, DocumentError> {
        if names.len() > DEPTH_MAX {
            return Err(DocumentError::TooDeep);
        }
        let mut path = Vec::new();
        names.iter().try_for_each(|name| push(&mut path, name))?;
        Ok(Self(path))
    }

    /// The path as a JSON Pointer.
    pub fn pointer(&self) -> String {
        pointer(&self.0)
    }
}

pub(super) fn push(path: &mut Vec<u8>, name: &str) -> Result<(), DocumentError> {
    if path.len() + name.len() >= PATH_BYTES_MAX {
        return Err(DocumentError::PathTooLong);
    }
    debug_assert!(path.last().is_none_or(|last| *last == 0), "the name before has its end");
    path.extend(name.bytes().map(|byte| byte + 1).chain([0]));
    Ok(())
}

/// The names in a path, each with its end.
pub(super) fn steps(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split_inclusive(|byte| *byte == 0)
}

/// The UTF-8 of a step's name.
pub(super) fn name(step: &[u8]) -> impl Iterator<Item = u8> {
    step.iter().filter_map(|byte| byte.checked_sub(1))
}

/// The paths of the objects that enclose a field, beginning with the whole document.
pub(super) fn ancestors(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    (0..path.len()).filter(|&end| end == 0 || path[end - 1] == 0).map(|end| &path[..end])
}

pub(super) fn parent(path: &[u8]) -> Option<&[u8]> {
    ancestors(path).last()
}

/// The paths of the objects that enclose any of these fields, sorted.
pub(super) fn enclosing<'a>(fields: impl Iterator<Item = &'a [u8]>) -> Vec<&'a [u8]> {
    let (mut objects, mut before) = (Vec::new(), &[][..]);
    for field in fields {
        objects.extend(ancestors(field).filter(|object| object.len() >= before.len() || !before.starts_with(object)));
        before = field;
    }
    objects.sort_unstable();
    objects.dedup();
    objects
}

pub(super) fn pointer(path: &[u8]) -> String {
    let escaped = |step| String::from_utf8_lossy(&Vec::from_iter(name(step))).replace('~', "~0").replace('/', "~1");
    steps(path).flat_map(|step| ["/".to_owned(), escaped(step)]).collect()
}

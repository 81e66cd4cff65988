//! JSON Patch (RFC 6902), for the JSON in a register.
//!
//! The libraries for it work on `serde_json::Value`, which rounds long numbers and respells others. Here a number stays text.

mod tree;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rondo_simulation::mutant;
use serde_json::value::RawValue;

use super::{DocumentError, Fields, Path, json, spelling};
use tree::{Node, Tree};

/// The maximum number of operations in a patch.
pub(super) const OPERATIONS_MAX: usize = 1_000;
/// The maximum number of members and items, together, in the objects and arrays that the paths of a patch lead through.
pub(super) const PARTS_MAX: usize = 100_000;

type Result<T> = std::result::Result<T, DocumentError>;

/// A JSON Patch whose syntax is valid.
#[derive(Clone, Debug)]
pub struct JsonPatch(Arc<[Operation]>);

/// Why an operation does not fit the stored value.
#[derive(Clone, Copy, Debug, thiserror::Error, PartialEq, Eq)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum Mismatch {
    #[error("the key has no value")]
    NoValue,
    #[error("its `path` does not exist")]
    Path,
    #[error("its `from` does not exist")]
    From,
    #[error("its `path` has another value than the test expects")]
    Test,
}

#[derive(Debug)]
struct Operation {
    path: Vec<String>,
    verb: Verb,
}

/// The `op` of an operation, with its `value` or the names in its `from`.
#[derive(Debug)]
enum Verb {
    Add(Bytes),
    Remove,
    Replace(Bytes),
    Move(Vec<String>),
    Copy(Vec<String>),
    Test(Bytes),
}

impl JsonPatch {
    /// Reads a patch, and refuses one that could not be applied to any value.
    pub fn parse(text: &[u8]) -> Result<Self> {
        let (list, mut operations) = (json::parse(text)?, Vec::new());
        if !list.get().starts_with('[') {
            return Err(DocumentError::BadPatch("it must be an array of operations".into()));
        }
        json::each(list, |_, operation| {
            if operations.len() == OPERATIONS_MAX {
                return Err(DocumentError::PatchTooLarge);
            }
            operations.push(Members::read(operations.len(), operation)?.operation()?);
            Ok(())
        })?;
        Ok(Self(operations.into()))
    }

    /// Returns the JSON after all operations. It may have `bytes_max` bytes, or as many as it had before.
    pub(super) fn applied_to(&self, stored: Option<&[u8]>, bytes_max: usize) -> Result<Bytes> {
        let bytes_max = bytes_max.max(stored.map_or(0, <[u8]>::len));
        let stored = stored.map(|text| canonical(json::parse(text)?)).transpose().map_err(|error| match error {
            DocumentError::BadJson(_) => DocumentError::StoredNotJson,
            error => error,
        })?;
        let mut tree = Tree::new(stored, bytes_max.saturating_mul(2));
        for (index, operation) in (0..).zip(self.0.iter()) {
            operation.apply(index, &mut tree)?;
        }
        let text = tree.into_text().ok_or(DocumentError::PatchFailed(0, Mismatch::NoValue))?;
        if text.len() > bytes_max {
            return Err(DocumentError::TooLarge);
        }
        // The result has the limits of a document, so that merge patches and additions can go on with it.
        Fields::of_document(&text)?;
        Ok(text)
    }
}

impl Operation {
    /// RFC 6902, sections 4.1 to 4.6.
    fn apply(&self, index: u16, tree: &mut Tree) -> Result<()> {
        let (path, has_value) = (&self.path, tree.has_value());
        let failed = |why| DocumentError::PatchFailed(index, if has_value { why } else { Mismatch::NoValue });
        let added = match &self.verb {
            Verb::Test(expected) => {
                let found = tree.text_at(path)?.ok_or(failed(Mismatch::Path))?;
                let is_same = spelling::is_same(Some(&found[..]), Some(&expected[..]));
                return if is_same || mutant("passes every test") { Ok(()) } else { Err(failed(Mismatch::Test)) };
            }
            Verb::Remove => return tree.remove(path)?.map(drop).ok_or(failed(Mismatch::Path)),
            Verb::Add(value) => Node::Text(value.clone()),
            Verb::Replace(value) => {
                tree.remove(path)?.ok_or(failed(Mismatch::Path))?;
                Node::Text(value.clone())
            }
            Verb::Copy(from) => Node::Text(tree.text_at(from)?.ok_or(failed(Mismatch::From))?),
            Verb::Move(from) => {
                let node = tree.remove(from)?.ok_or(failed(Mismatch::From))?;
                // As text it adds no level to the tree. Otherwise a series of moves could nest nodes until the stack overflows.
                if path.len() > from.len() { Node::Text(tree.count(node.text())?) } else { node }
            }
        };
        if tree.insert(path, added)? { Ok(()) } else { Err(failed(Mismatch::Path)) }
    }
}

/// The members of an operation as it was sent. Unknown ones are ignored (RFC 6902, section 4).
struct Members<'a> {
    index: usize,
    known: BTreeMap<String, &'a RawValue>,
}

impl<'a> Members<'a> {
    fn read(index: usize, operation: &'a RawValue) -> Result<Self> {
        let mut members = Self { index, known: BTreeMap::new() };
        json::each(operation, |name, value| {
            let name = name.filter(|name| ["op", "path", "from", "value"].contains(&name.as_str()));
            let repeated = name.filter(|name| members.known.insert(name.clone(), value).is_some());
            repeated.map_or(Ok(()), |name| Err(members.invalid(&format!("has `{name}` twice"))))
        })?;
        Ok(members)
    }

    fn operation(&self) -> Result<Operation> {
        let verb = match self.text("op").as_deref() {
            Some("add") => Verb::Add(self.value()?),
            Some("remove") => Verb::Remove,
            Some("replace") => Verb::Replace(self.value()?),
            Some("move") => Verb::Move(self.pointer("from")?),
            Some("copy") => Verb::Copy(self.pointer("from")?),
            Some("test") => Verb::Test(self.value()?),
            _ => return Err(self.invalid("must be an object whose `op` is add, remove, replace, move, copy or test")),
        };
        let path = self.pointer("path")?;
        match &verb {
            Verb::Remove if path.is_empty() => Err(self.invalid("removes the whole value; delete the key instead")),
            Verb::Move(from) if path.starts_with(from) && path != *from => {
                Err(self.invalid("moves a value into itself"))
            }
            _ => Ok(Operation { path, verb }),
        }
    }

    fn text(&self, name: &str) -> Option<String> {
        serde_json::from_str(self.known.get(name)?.get()).ok()
    }

    fn value(&self) -> Result<Bytes> {
        canonical(self.known.get("value").ok_or_else(|| self.invalid("needs a `value`"))?)
    }

    fn pointer(&self, name: &str) -> Result<Vec<String>> {
        let invalid = || self.invalid(&format!("needs a JSON Pointer such as /items/tea as its `{name}`"));
        let pointer = self.text(name).ok_or_else(invalid)?;
        if pointer.matches('/').count() > super::DEPTH_MAX {
            return Err(DocumentError::TooDeep);
        }
        Path::names_of(&pointer).ok_or_else(invalid)
    }

    fn invalid(&self, why: &str) -> DocumentError {
        DocumentError::BadPatch(format!("the operation at index {} {why}", self.index))
    }
}

fn canonical(value: &RawValue) -> Result<Bytes> {
    let mut text = Vec::new();
    json::canonical(value, 0, &mut text)?;
    Ok(text.into())
}

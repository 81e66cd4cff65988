//! JSON Patch (RFC 6902), for the JSON in a register. Two [operations on numbers](arithmetic) extend it.
//!
//! The libraries for it work on `serde_json::Value`, which rounds long numbers and respells others. Here a number stays text.

mod arithmetic;
mod decimal;
mod tree;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rondo_simulation::mutant;

use super::json::{Cursor, Name};
use super::{DocumentError, Fields, Path, json, spelling};
use arithmetic::Arithmetic;
use decimal::{DIGITS_MAX, Decimal};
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
    #[error("its `path` does not have the value that the test expects")]
    Test,
    #[error("the value at its `path` is not a number")]
    NotANumber,
    #[error("the number at its `path`, or the sum, has more than {DIGITS_MAX} digits")]
    TooManyDigits,
    #[error("the sum would be below its `min`")]
    BelowMin,
    #[error("the sum would be above its `max`")]
    AboveMax,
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
    Number(Box<Arithmetic>),
}

impl JsonPatch {
    /// Reads a patch, and refuses one that could not be applied to any value.
    pub fn parse(text: &[u8]) -> Result<Self> {
        let (mut list, mut operations) = (Cursor::checked(text)?, Vec::new());
        if list.peek() != b'[' {
            return Err(DocumentError::BadPatch("it must be an array of operations".into()));
        }
        list.each(|operation, _| {
            if operations.len() == OPERATIONS_MAX {
                return Err(DocumentError::PatchTooLarge);
            }
            operations.push(Members::read(operations.len(), operation)?.operation()?);
            Ok(())
        })?;
        Ok(Self(operations.into()))
    }

    /// Whether it has an operation that RFC 6902 does not define. Such a patch needs cluster version 9.
    pub fn has_extensions(&self) -> bool {
        self.0.iter().any(|operation| matches!(operation.verb, Verb::Number(_)))
    }

    /// Returns the JSON after all operations. It may have `bytes_max` bytes, or as many as it had before.
    pub(super) fn applied_to(&self, stored: Option<&[u8]>, bytes_max: usize) -> Result<Bytes> {
        let bytes_max = bytes_max.max(stored.map_or(0, <[u8]>::len));
        let stored = stored.map(|text| canonical(Cursor::checked(text)?)).transpose().map_err(|error| match error {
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
            Verb::Number(arithmetic) => {
                tree.make_objects_above(path)?;
                let stored = tree.remove(path)?.map(|node| node.text());
                // An array gets no further item, because an index beyond its end is rather a mistake.
                if stored.is_none() && !tree.is_member(path)? {
                    return Err(DocumentError::PatchFailed(index, Mismatch::Path));
                }
                Node::Text(arithmetic.applied_to(stored).map_err(|why| DocumentError::PatchFailed(index, why))?)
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

/// The members of an operation as it was sent. Unknown ones are ignored (RFC 6902, section 4), except in an extension.
struct Members<'a> {
    index: usize,
    known: BTreeMap<String, &'a [u8]>,
    /// The number of all members.
    count: usize,
}

impl<'a> Members<'a> {
    fn read(index: usize, operation: &mut Cursor<'a>) -> Result<Self> {
        let mut members = Self { index, known: BTreeMap::new(), count: 0 };
        operation.each(|json, name| {
            let (name, value) = (name.map(Name::text).transpose()?.map(String::from), json.value());
            members.count += 1;
            let name = name.filter(|name| ["op", "path", "from", "value", "min", "max"].contains(&name.as_str()));
            let repeated = name.filter(|name| members.known.insert(name.clone(), value).is_some());
            // To the operations of RFC 6902, the bounds are unknown members. An extension counts its members.
            let repeated = repeated.filter(|name| !matches!(name.as_str(), "min" | "max"));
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
            Some("rondo-add") => Verb::Number(Box::new(self.addition()?)),
            Some("rondo-max") => Verb::Number(Box::new(self.maximum()?)),
            _ => {
                let ops = "add, remove, replace, move, copy, test, rondo-add or rondo-max";
                return Err(self.invalid(&format!("must be an object whose `op` is {ops}")));
            }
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

    fn addition(&self) -> Result<Arithmetic> {
        self.refuse_all_but(&["op", "path", "value", "min", "max"])?;
        let bound = |name: &str| self.known.get(name).filter(|json| **json != b"null").map(|_| self.number(name));
        let (min, max) = (bound("min").transpose()?, bound("max").transpose()?);
        if min.zip(max).is_some_and(|(min, max)| max.is_below(min)) {
            return Err(self.invalid("has a `min` above its `max`"));
        }
        Ok(Arithmetic::Add { amount: self.number("value")?, min, max })
    }

    fn maximum(&self) -> Result<Arithmetic> {
        self.refuse_all_but(&["op", "path", "value"])?;
        Ok(Arithmetic::Max(self.number("value")?, self.value()?))
    }

    /// If a misspelt bound were ignored, the stock could fall below it.
    fn refuse_all_but(&self, names: &[&str]) -> Result<()> {
        if names.iter().filter(|name| self.known.contains_key(**name)).count() == self.count {
            return Ok(());
        }
        Err(self.invalid(&format!("may only have the members {}, each once", names.join(", "))))
    }

    fn number(&self, name: &str) -> Result<Decimal> {
        let number = self.known.get(name).and_then(|json| Decimal::read(json));
        number.ok_or_else(|| self.invalid(&format!("needs a number of up to {DIGITS_MAX} digits as its `{name}`")))
    }

    fn text(&self, name: &str) -> Option<String> {
        serde_json::from_slice(self.known.get(name)?).ok()
    }

    fn value(&self) -> Result<Bytes> {
        canonical(Cursor::of_valid(self.known.get("value").ok_or_else(|| self.invalid("needs a `value`"))?))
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

fn canonical(mut value: Cursor<'_>) -> Result<Bytes> {
    json::canonical(&mut value).map(Bytes::from)
}

//! Parses and applies a JSON Patch (RFC 6902). Two [operations on numbers](arithmetic) extend the standard.
//!
//! Only a key in a linearizable bucket accepts such a patch. Its value is plain JSON text, and not a mergeable
//! document. [`JsonPatch::parse`] checks the request. The patch is later applied to the stored value, as a whole or not
//! at all. For example, this patch turns `{"tea":5}` into `{"tea":3}`, and fails on `{"tea":1}`:
//!
//! ```text
//! [{"op": "rondo-add", "path": "/tea", "value": -2, "min": 0}]
//! ```
//!
//! The existing libraries work on `serde_json::Value`, which rounds long numbers and respells others. Here a number
//! stays text.
//!
//! While the patch runs, the value is a `Tree`. Only the objects and arrays on the patch's paths are parsed, and
//! everything else stays text (`TreeNode::Text`).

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
use tree::{Tree, TreeNode};

/// The maximum number of operations in a patch.
pub(super) const OPERATIONS_MAX: usize = 1_000;
/// The maximum number of members and items, together, in the objects and arrays that the paths of a patch lead through.
pub(super) const PARTS_MAX: usize = 100_000;

/// The members of an operation that have a meaning.
const KNOWN_MEMBERS: [&str; 6] = ["op", "path", "from", "value", "min", "max"];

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
    /// The segments of its JSON Pointer: `/items/tea` is `["items", "tea"]`. An empty path is the whole value.
    path: Vec<String>,
    verb: Verb,
}

/// The `op` of an operation, with its `value` or the segments of its `from`.
#[derive(Debug)]
enum Verb {
    Add(Bytes),
    Remove,
    Replace(Bytes),
    Move(Vec<String>),
    Copy(Vec<String>),
    Test(Bytes),
    /// One of the two *extensions*: `rondo-add` adds to a number, and `rondo-max` raises it to a given value.
    Number(Box<Arithmetic>),
}

impl JsonPatch {
    /// Reads a patch, and refuses one that could not be applied to any value.
    pub fn parse(text: &[u8]) -> Result<Self> {
        // `checked` validates the syntax. `each_part` calls its closure for each item of an array or member of an
        // object, with a cursor at the value, and with the name if it is a member.
        let mut list = Cursor::checked(text)?;
        if list.peek() != b'[' {
            return Err(DocumentError::BadPatch("it must be an array of operations".into()));
        }

        let mut operations = Vec::new();
        list.each_part(|json, _| {
            if operations.len() == OPERATIONS_MAX {
                return Err(DocumentError::PatchTooLarge);
            }
            let raw = RawOperation::read(operations.len(), json)?;
            operations.push(raw.parse()?);
            Ok(())
        })?;
        Ok(Self(operations.into()))
    }

    /// Whether it has an operation that RFC 6902 does not define. Such a patch needs cluster version 9.
    pub fn has_extensions(&self) -> bool {
        self.0.iter().any(|operation| matches!(operation.verb, Verb::Number(_)))
    }

    /// Returns the JSON after all operations. `stored` is `None` if the key has no value.
    ///
    /// The result may have `bytes_max` bytes, or as many as the stored value if that is larger.
    pub(super) fn applied_to(&self, stored: Option<&[u8]>, bytes_max: usize) -> Result<Bytes> {
        let bytes_max = bytes_max.max(stored.map_or(0, <[u8]>::len));
        let stored = stored.map(canonical_stored).transpose()?;

        // The tree limits the bytes that all operations together copy or compare. Otherwise each `copy` could double
        // the value.
        let copied_bytes_max = bytes_max.saturating_mul(2);
        let mut tree = Tree::new(stored, copied_bytes_max);
        for (index, operation) in (0..).zip(self.0.iter()) {
            operation.apply(index, &mut tree)?;
        }

        let text = tree.into_text().ok_or(DocumentError::PatchFailed(0, Mismatch::NoValue))?;
        if text.len() > bytes_max {
            return Err(DocumentError::TooLarge);
        }

        // The result must be within the limits of a document, so that merge patches and increments still work on it.
        Fields::of_document(&text)?;
        Ok(text)
    }
}

impl Operation {
    /// Applies the operation, which has this index in its patch (RFC 6902, sections 4.1 to 4.6).
    fn apply(&self, index: u16, tree: &mut Tree) -> Result<()> {
        let path = &self.path;

        // If the key has no value at all, the error says so instead of naming a missing path.
        let has_value = tree.has_value();
        let failed = |why| DocumentError::PatchFailed(index, if has_value { why } else { Mismatch::NoValue });

        // All operations except `test` and `remove` end by inserting a node at the path. The tree's methods return an
        // error if the patch exceeds a limit, and `None` or false if the path does not exist.
        let inserted = match &self.verb {
            Verb::Test(expected) => {
                let found = tree.text_at(path)?.ok_or(failed(Mismatch::Path))?;
                // Always false outside the simulator.
                if mutant("passes every test") {
                    return Ok(());
                }
                // `is_same` ignores differences in how equal values are written.
                let is_same = spelling::is_same(Some(&found[..]), Some(&expected[..]));
                return if is_same { Ok(()) } else { Err(failed(Mismatch::Test)) };
            }
            Verb::Remove => {
                tree.remove(path)?.ok_or(failed(Mismatch::Path))?;
                return Ok(());
            }
            Verb::Add(value) => TreeNode::Text(value.clone()),
            Verb::Replace(value) => {
                tree.remove(path)?.ok_or(failed(Mismatch::Path))?;
                TreeNode::Text(value.clone())
            }
            Verb::Copy(from) => TreeNode::Text(tree.text_at(from)?.ok_or(failed(Mismatch::From))?),
            Verb::Move(from) => {
                let node = tree.remove(from)?.ok_or(failed(Mismatch::From))?;
                // A node that moves deeper becomes text, which adds no level to the tree. Otherwise a series of moves
                // could nest nodes until the stack overflows. `charge` counts the text against `copied_bytes_max`.
                if path.len() > from.len() { TreeNode::Text(tree.charge(node.text())?) } else { node }
            }
            Verb::Number(arithmetic) => self.calculate(arithmetic, index, tree)?,
        };

        if tree.insert(path, inserted)? { Ok(()) } else { Err(failed(Mismatch::Path)) }
    }

    /// Takes the number at the operation's path out of the tree, and returns the one that replaces it.
    fn calculate(&self, arithmetic: &Arithmetic, index: u16, tree: &mut Tree) -> Result<TreeNode> {
        // Missing parents are created, so that adding 1 at `/stock/tea` turns `{}` into `{"stock":{"tea":1}}`.
        tree.make_objects_above(&self.path)?;
        let stored = tree.remove(&self.path)?.map(|node| node.text());

        // The number may be missing only if its parent is an object, or if it is the whole value (`is_member`). An
        // index beyond the end of an array is probably a mistake.
        if stored.is_none() && !tree.is_member(&self.path)? {
            return Err(DocumentError::PatchFailed(index, Mismatch::Path));
        }

        let result = arithmetic.applied_to(stored).map_err(|why| DocumentError::PatchFailed(index, why))?;
        Ok(TreeNode::Text(result))
    }
}

/// The members of an operation as it was sent. Unknown ones are ignored (RFC 6902, section 4), except in an extension.
struct RawOperation<'a> {
    /// The operation's index in the patch, for error messages.
    index: usize,
    /// The JSON of each of the [`KNOWN_MEMBERS`] that it has.
    known: BTreeMap<String, &'a [u8]>,
    /// The number of all members, including unknown and repeated ones.
    member_count: usize,
}

impl<'a> RawOperation<'a> {
    fn read(index: usize, json: &mut Cursor<'a>) -> Result<Self> {
        let mut raw = Self { index, known: BTreeMap::new(), member_count: 0 };
        json.each_part(|json, name| {
            let name = name.map(Name::text).transpose()?;
            raw.add_member(name.as_deref(), json.value())
        })?;
        Ok(raw)
    }

    fn add_member(&mut self, name: Option<&str>, value: &'a [u8]) -> Result<()> {
        self.member_count += 1;
        let Some(name) = name.filter(|name| KNOWN_MEMBERS.contains(name)) else { return Ok(()) };
        let is_repeated = self.known.insert(name.to_owned(), value).is_some();

        // The operations of RFC 6902 ignore `min` and `max`, so a repeat is no error here. The extensions detect a
        // repeated bound in `refuse_all_but`.
        let is_bound = matches!(name, "min" | "max");
        if is_repeated && !is_bound {
            return Err(self.invalid(&format!("has `{name}` twice")));
        }
        Ok(())
    }

    fn parse(&self) -> Result<Operation> {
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

    /// Parses a `rondo-add`.
    fn addition(&self) -> Result<Arithmetic> {
        self.refuse_all_but(&["op", "path", "value", "min", "max"])?;

        let min = self.bound("min")?;
        let max = self.bound("max")?;
        if min.zip(max).is_some_and(|(min, max)| max.is_below(min)) {
            return Err(self.invalid("has a `min` above its `max`"));
        }

        Ok(Arithmetic::Add { amount: self.number("value")?, min, max })
    }

    /// Parses an optional bound. A `null` means that there is none.
    fn bound(&self, name: &str) -> Result<Option<Decimal>> {
        match self.known.get(name) {
            Some(json) if *json != b"null" => self.number(name).map(Some),
            _ => Ok(None),
        }
    }

    /// Parses a `rondo-max`.
    fn maximum(&self) -> Result<Arithmetic> {
        self.refuse_all_but(&["op", "path", "value"])?;
        // `value` is kept twice: as a number to compare, and as the JSON to store.
        Ok(Arithmetic::Max(self.number("value")?, self.value()?))
    }

    /// Refuses an operation that has any other member, or has one twice. If a misspelt bound were ignored, a number
    /// such as a stock level could fall below it.
    fn refuse_all_but(&self, names: &[&str]) -> Result<()> {
        let allowed_count = names.iter().filter(|name| self.known.contains_key(**name)).count();
        if allowed_count == self.member_count {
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
        let json = self.known.get("value").ok_or_else(|| self.invalid("needs a `value`"))?;
        canonical(Cursor::of_valid(json))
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

/// The stored value as *canonical* JSON: without white space, with sorted members and the fewest escapes. A syntax
/// error in it is not an error in the client's body.
fn canonical_stored(text: &[u8]) -> Result<Bytes> {
    Cursor::checked(text).and_then(canonical).map_err(|error| match error {
        DocumentError::BadJson(_) => DocumentError::StoredNotJson,
        error => error,
    })
}

fn canonical(mut value: Cursor<'_>) -> Result<Bytes> {
    json::canonical(&mut value).map(Bytes::from)
}

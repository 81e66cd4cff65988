//! Holds a JSON value while a JSON Patch changes it.
//!
//! The value starts as one piece of text. Only the objects and arrays on the patch's paths are *opened*, which means
//! parsed into their *parts*: their members or items. Everything else stays text, and is copied to the result as it is.
//!
//! A path is the list of names in a JSON Pointer; the empty path is the whole value. A `Cursor` walks JSON text one
//! value at a time. Parsing, copying and comparing are limited, and a patch that exceeds a limit fails with
//! `PatchTooLarge`.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Cursor, DocumentError, Name, PARTS_MAX, Result, json};

/// A value, and how much more work the patch may cause. The work is limited because the leader of a linearizable key
/// holds the key's lock while it applies the patch.
pub(super) struct Tree {
    /// `None` if the key has no value.
    root: Option<TreeNode>,
    /// How many more members and items may be parsed or created.
    parts_left: usize,
    /// The bytes that may still be copied or compared. Without a limit, each `copy` could double the value.
    bytes_left: usize,
}

/// A part of the value.
pub(super) enum TreeNode {
    /// Any value, as [canonical](json::canonical) JSON: the compact form, with sorted members, in which Rondo stores
    /// it.
    Text(Bytes),
    Object(BTreeMap<String, TreeNode>),
    Array(Vec<TreeNode>),
}

impl Tree {
    pub(super) fn new(text: Option<Bytes>, bytes_left: usize) -> Self {
        Self { root: text.map(TreeNode::Text), parts_left: PARTS_MAX, bytes_left }
    }

    pub(super) fn has_value(&self) -> bool {
        self.root.is_some()
    }

    pub(super) fn into_text(self) -> Option<Bytes> {
        self.root.as_ref().map(TreeNode::text)
    }

    /// The JSON at a path, if there is any.
    pub(super) fn text_at(&mut self, path: &[String]) -> Result<Option<Bytes>> {
        let node = match path.split_last() {
            Some((name, parent)) => self.open(parent)?.and_then(|parent| parent.part(name)),
            None => self.root.as_mut(),
        };
        let Some(node) = node else { return Ok(None) };

        let text = node.text();
        self.charge(text).map(Some)
    }

    /// Counts a text against the bytes that the patch may copy or compare, and returns it.
    pub(super) fn charge(&mut self, text: Bytes) -> Result<Bytes> {
        self.bytes_left = self.bytes_left.checked_sub(text.len()).ok_or(DocumentError::PatchTooLarge)?;
        Ok(text)
    }

    /// Takes out the value at a path, if there is one.
    pub(super) fn remove(&mut self, path: &[String]) -> Result<Option<TreeNode>> {
        let Some((name, parent)) = path.split_last() else { return Ok(self.root.take()) };

        let removed = match self.open(parent)? {
            Some(TreeNode::Object(members)) => members.remove(name),
            Some(TreeNode::Array(items)) => match json::array_index(name) {
                Some(index) if index < items.len() => Some(items.remove(index)),
                _ => None,
            },
            Some(TreeNode::Text(_)) | None => None,
        };
        Ok(removed)
    }

    /// Sets a member, or inserts an item. Returns false if there is no such place.
    pub(super) fn insert(&mut self, path: &[String], node: TreeNode) -> Result<bool> {
        let Some((name, parent)) = path.split_last() else {
            self.root = Some(node);
            return Ok(true);
        };

        match (self.open(parent)?, json::array_index(name)) {
            (Some(TreeNode::Object(members)), _) => {
                members.insert(name.clone(), node);
            }
            (Some(TreeNode::Array(items)), Some(index)) if index <= items.len() => items.insert(index, node),
            // In a pointer, `-` stands for the end of an array.
            (Some(TreeNode::Array(items)), None) if name == "-" => items.push(node),
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Creates the missing objects on the way to a path. It adds members to objects, but never items to arrays.
    pub(super) fn make_objects_above(&mut self, path: &[String]) -> Result<()> {
        for depth in 0..path.len() {
            let object = &path[..depth];
            if self.open(object)?.is_none() && self.is_member(object)? {
                self.parts_left = self.parts_left.checked_sub(1).ok_or(DocumentError::PatchTooLarge)?;
                self.insert(object, TreeNode::Object(BTreeMap::new()))?;
            }
        }
        Ok(())
    }

    /// Whether the path is that of the whole value, or leads into an object that exists.
    pub(super) fn is_member(&mut self, path: &[String]) -> Result<bool> {
        let Some((_, parent)) = path.split_last() else { return Ok(true) };
        Ok(matches!(self.open(parent)?, Some(TreeNode::Object(_))))
    }

    /// Opens the node at a path and those above it, and returns it.
    fn open(&mut self, path: &[String]) -> Result<Option<&mut TreeNode>> {
        let Some(mut node) = self.root.as_mut() else { return Ok(None) };
        node.open(path, &mut self.parts_left)?;

        for (depth, name) in (1..).zip(path) {
            let Some(part) = node.part(name) else { return Ok(None) };
            part.open(&path[depth..], &mut self.parts_left)?;
            node = part;
        }
        Ok(Some(node))
    }
}

impl TreeNode {
    /// If the node is the text of an object or an array, parses it, and the parts along a path in the same pass.
    fn open(&mut self, path: &[String], parts_left: &mut usize) -> Result<()> {
        if let Self::Text(text) = &*self
            && Cursor::of_valid(text).has_parts()
        {
            *self = Self::read(text, &mut Cursor::of_valid(text), path, parts_left)?;
        }
        Ok(())
    }

    /// Consumes the next object or array of `text`, and opens those of its parts that are on the path.
    fn read(text: &Bytes, json: &mut Cursor<'_>, path: &[String], parts_left: &mut usize) -> Result<Self> {
        let is_object = json.peek() == b'{';
        let next_name = path.first().map(String::as_str);
        let next_index = next_name.and_then(json::array_index);

        let mut members = BTreeMap::new();
        let mut items = Vec::new();
        json.each_part::<DocumentError>(|json, name| {
            *parts_left = parts_left.checked_sub(1).ok_or(DocumentError::PatchTooLarge)?;
            let name = name.map(Name::text).transpose()?;

            let is_on_path = if is_object { name.as_deref() == next_name } else { next_index == Some(items.len()) };
            let part = if is_on_path && json.has_parts() {
                Self::read(text, json, &path[1..], parts_left)?
            } else {
                Self::Text(text.slice_ref(json.value()))
            };

            if let Some(name) = name {
                members.insert(name.into_owned(), part);
            } else {
                items.push(part);
            }
            Ok(())
        })?;

        Ok(if is_object { Self::Object(members) } else { Self::Array(items) })
    }

    /// The member or item with this name, if the node is open.
    fn part(&mut self, name: &str) -> Option<&mut Self> {
        match self {
            Self::Object(members) => members.get_mut(name),
            Self::Array(items) => items.get_mut(json::array_index(name)?),
            Self::Text(_) => None,
        }
    }

    /// The node as canonical JSON.
    pub(super) fn text(&self) -> Bytes {
        let mut text = Vec::new();
        self.write(&mut text);
        text.into()
    }

    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Text(text) => out.extend_from_slice(text),
            Self::Object(members) => {
                out.push(b'{');
                for (index, (name, member)) in members.iter().enumerate() {
                    if index > 0 {
                        out.push(b',');
                    }
                    json::put_text(name, out);
                    out.push(b':');
                    member.write(out);
                }
                out.push(b'}');
            }
            Self::Array(items) => {
                out.push(b'[');
                for (index, item) in items.iter().enumerate() {
                    if index > 0 {
                        out.push(b',');
                    }
                    item.write(out);
                }
                out.push(b']');
            }
        }
    }
}

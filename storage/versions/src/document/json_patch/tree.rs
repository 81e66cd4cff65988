//! A JSON value while a patch changes it. Only the objects and arrays on the patch's paths are taken apart.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{Cursor, DocumentError, Name, PARTS_MAX, Result, json};

/// A value, and how much more work the patch may cause. The leader holds the key's lock meanwhile.
pub(super) struct Tree {
    root: Option<Node>,
    parts_left: usize,
    /// The bytes that may still be copied or compared. Without a limit, each `copy` could double the value.
    bytes_left: usize,
}

/// A part of the value.
pub(super) enum Node {
    /// Any value, as [canonical](json::canonical) JSON.
    Text(Bytes),
    Object(BTreeMap<String, Node>),
    Array(Vec<Node>),
}

impl Tree {
    pub(super) fn new(text: Option<Bytes>, bytes_left: usize) -> Self {
        Self { root: text.map(Node::Text), parts_left: PARTS_MAX, bytes_left }
    }

    pub(super) fn has_value(&self) -> bool {
        self.root.is_some()
    }

    pub(super) fn into_text(self) -> Option<Bytes> {
        self.root.as_ref().map(Node::text)
    }

    /// The JSON at a path, if there is any.
    pub(super) fn text_at(&mut self, path: &[String]) -> Result<Option<Bytes>> {
        let text = match path.split_last() {
            Some((name, parent)) => self.open(parent)?.and_then(|parent| parent.part(name)).map(|node| node.text()),
            None => self.root.as_ref().map(Node::text),
        };
        text.map(|text| self.count(text)).transpose()
    }

    /// Counts a text among the bytes that the patch copies or compares.
    pub(super) fn count(&mut self, text: Bytes) -> Result<Bytes> {
        self.bytes_left = self.bytes_left.checked_sub(text.len()).ok_or(DocumentError::PatchTooLarge)?;
        Ok(text)
    }

    /// Takes out the value at a path, if there is one.
    pub(super) fn remove(&mut self, path: &[String]) -> Result<Option<Node>> {
        let Some((name, parent)) = path.split_last() else { return Ok(self.root.take()) };
        Ok(match self.open(parent)? {
            Some(Node::Object(members)) => members.remove(name),
            Some(Node::Array(items)) => json::place(name).filter(|at| *at < items.len()).map(|at| items.remove(at)),
            Some(Node::Text(_)) | None => None,
        })
    }

    /// Sets a member, or inserts an item. Returns false if there is no such place.
    pub(super) fn insert(&mut self, path: &[String], node: Node) -> Result<bool> {
        let Some((name, parent)) = path.split_last() else {
            self.root = Some(node);
            return Ok(true);
        };
        match (self.open(parent)?, json::place(name)) {
            (Some(Node::Object(members)), _) => drop(members.insert(name.clone(), node)),
            (Some(Node::Array(items)), Some(at)) if at <= items.len() => items.insert(at, node),
            (Some(Node::Array(items)), None) if name == "-" => items.push(node),
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Creates the objects on the way to a path, as far as they are missing from objects.
    pub(super) fn make_objects_above(&mut self, path: &[String]) -> Result<()> {
        for depth in 0..path.len() {
            let object = &path[..depth];
            if self.open(object)?.is_none() && self.is_member(object)? {
                self.parts_left = self.parts_left.checked_sub(1).ok_or(DocumentError::PatchTooLarge)?;
                self.insert(object, Node::Object(BTreeMap::new()))?;
            }
        }
        Ok(())
    }

    /// Whether the path is that of the whole value, or leads into an object that exists.
    pub(super) fn is_member(&mut self, path: &[String]) -> Result<bool> {
        let Some((_, parent)) = path.split_last() else { return Ok(true) };
        Ok(matches!(self.open(parent)?, Some(Node::Object(_))))
    }

    /// Takes apart the node at a path and those above it, and returns it.
    fn open(&mut self, path: &[String]) -> Result<Option<&mut Node>> {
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

impl Node {
    /// Takes a text apart, and its parts along a path.
    fn open(&mut self, path: &[String], parts_left: &mut usize) -> Result<()> {
        if let Self::Text(text) = &*self
            && Cursor::of_valid(text).has_parts()
        {
            *self = Self::read(text, &mut Cursor::of_valid(text), path, parts_left)?;
        }
        Ok(())
    }

    /// Passes the next object or array of a text.
    fn read(text: &Bytes, json: &mut Cursor<'_>, path: &[String], parts_left: &mut usize) -> Result<Self> {
        let (is_object, next) = (json.peek() == b'{', path.first().map(String::as_str));
        let (place, mut members, mut items) = (next.and_then(json::place), BTreeMap::new(), Vec::new());
        json.each(|json, name| {
            *parts_left = parts_left.checked_sub(1).ok_or(DocumentError::PatchTooLarge)?;
            let name = name.map(Name::text).transpose()?;
            let is_on_path = if is_object { name.as_deref() == next } else { place == Some(items.len()) };
            let part = match is_on_path && json.has_parts() {
                true => Self::read(text, json, &path[1..], parts_left)?,
                false => Self::Text(text.slice_ref(json.value())),
            };
            match name {
                Some(name) => drop(members.insert(name.into_owned(), part)),
                None => items.push(part),
            }
            Ok::<_, DocumentError>(())
        })?;
        Ok(if is_object { Self::Object(members) } else { Self::Array(items) })
    }

    fn part(&mut self, name: &str) -> Option<&mut Self> {
        match self {
            Self::Object(members) => members.get_mut(name),
            Self::Array(items) => items.get_mut(json::place(name)?),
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
                for (at, (name, member)) in members.iter().enumerate() {
                    out.extend((at > 0).then_some(b','));
                    json::put_text(name, out);
                    out.push(b':');
                    member.write(out);
                }
                out.push(b'}');
            }
            Self::Array(items) => {
                out.push(b'[');
                for (at, item) in items.iter().enumerate() {
                    out.extend((at > 0).then_some(b','));
                    item.write(out);
                }
                out.push(b']');
            }
        }
    }
}

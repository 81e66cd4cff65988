//! The definition of an index.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::document::{DEPTH_MAX, Path};

/// The fields of an index, in the order by which it is sorted. In JSON a list of JSON Pointers (RFC 6901).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "Vec<String>", into = "Vec<String>")]
pub struct IndexFields(Arc<[Field]>);

/// A JSON Pointer, and the names in it.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Field {
    pointer: String,
    pub(super) names: Vec<String>,
}

/// Why a list of pointers is no index. The message says what is allowed.
#[derive(Clone, Copy, Debug, thiserror::Error, PartialEq, Eq)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum FieldsError {
    #[error("a list of 1 to {} different JSON Pointers, such as [\"/status\"]", IndexFields::MAX)]
    Count,
    #[error("JSON Pointers, which begin with a slash and have ~ only in ~0 and ~1, such as \"/status\"")]
    Syntax,
    #[error("JSON Pointers with up to {} bytes and {DEPTH_MAX} names", IndexFields::POINTER_BYTES_MAX)]
    Length,
}

impl IndexFields {
    /// The maximum number of fields.
    pub const MAX: usize = 3;
    /// The maximum length of a pointer in bytes.
    pub const POINTER_BYTES_MAX: usize = 256;

    /// The pointers.
    pub fn pointers(&self) -> impl ExactSizeIterator<Item = &str> {
        self.0.iter().map(|field| field.pointer.as_str())
    }

    pub(super) fn all(&self) -> &[Field] {
        &self.0
    }
}

impl TryFrom<Vec<String>> for IndexFields {
    type Error = FieldsError;

    fn try_from(pointers: Vec<String>) -> Result<Self, FieldsError> {
        let is_repeated = |(place, pointer)| pointers[..place].contains(pointer);
        if !(1..=Self::MAX).contains(&pointers.len()) || pointers.iter().enumerate().any(is_repeated) {
            return Err(FieldsError::Count);
        }
        let field = |pointer: String| match Path::names_of(&pointer) {
            None => Err(FieldsError::Syntax),
            Some(names) if pointer.len() > Self::POINTER_BYTES_MAX || names.len() > DEPTH_MAX => {
                Err(FieldsError::Length)
            }
            Some(names) => Ok(Field { pointer, names }),
        };
        pointers.into_iter().map(field).collect::<Result<_, _>>().map(Self)
    }
}

impl From<IndexFields> for Vec<String> {
    fn from(fields: IndexFields) -> Self {
        fields.pointers().map(str::to_owned).collect()
    }
}

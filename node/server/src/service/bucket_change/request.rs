//! A client's request to change the properties of a bucket, and its result.

use rondo_coordinator::{Bucket, Indexes};
use rondo_storage::index::IndexFields;
use serde_json::{Map, Value, json};

use super::BucketError;

/// A requested change of a bucket's properties.
///
/// All indexes of a bucket are one property. The requests for a single index are applied to the latest entry of the
/// catalogue, so that concurrent changes of different indexes do not overwrite each other.
#[derive(Clone, Debug)]
pub enum BucketRequest {
    /// Restores the defaults.
    Reset,
    /// Changes these properties.
    Set(Map<String, Value>),
    /// Adds an index. This is refused if an index of the same name has another definition.
    AddIndex(String, IndexFields),
    /// Adds an index, or gives it another definition.
    ReplaceIndex(String, IndexFields),
    /// Drops an index.
    DropIndex(String),
}

/// The result of a [`BucketRequest`].
#[derive(Debug)]
pub struct ChangedBucket {
    /// The properties before the change.
    pub before: Bucket,
    /// The properties after the change.
    pub after: Bucket,
}

impl From<Option<Map<String, Value>>> for BucketRequest {
    fn from(fields: Option<Map<String, Value>>) -> Self {
        match fields {
            Some(fields) => Self::Set(fields),
            None => Self::Reset,
        }
    }
}

impl BucketRequest {
    /// The properties that this request sets in a bucket that has the `current` ones. `None` for a reset.
    pub(super) fn fields(&self, current: &Bucket) -> Result<Option<Map<String, Value>>, BucketError> {
        let mut indexes: Indexes = current.indexes.clone();
        match self {
            Self::Reset => return Ok(None),
            Self::Set(fields) => return Ok(Some(fields.clone())),
            Self::AddIndex(name, index) => {
                let existing = indexes.insert(name.clone(), index.clone());
                if let Some(definition) = existing
                    && definition != *index
                {
                    return Err(BucketError::IndexExists { name: name.clone(), definition });
                }
            }
            Self::ReplaceIndex(name, index) => {
                indexes.insert(name.clone(), index.clone());
            }
            Self::DropIndex(name) => {
                if indexes.remove(name).is_none() {
                    return Err(BucketError::NoSuchIndex(name.clone()));
                }
            }
        }

        Ok(Some(Map::from_iter([("indexes".to_owned(), json!(indexes))])))
    }
}

impl ChangedBucket {
    /// The names of the indexes that are gone, or have another definition.
    pub fn dropped_indexes(&self) -> impl Iterator<Item = &str> {
        let gone = self.before.indexes.iter().filter(|(name, index)| self.after.indexes.get(*name) != Some(*index));
        gone.map(|(name, _)| name.as_str())
    }
}

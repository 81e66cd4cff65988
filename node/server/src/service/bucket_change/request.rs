//! What a client wants of a bucket.

use rondo_coordinator::{Bucket, Indexes};
use rondo_storage::index::IndexFields;
use serde_json::{Map, Value, json};

use super::BucketError;

/// A change of a bucket. One of a single index is applied to the latest entry, so it loses no concurrent change of another.
#[derive(Clone, Debug)]
pub enum BucketRequest {
    /// Restores the defaults.
    Reset,
    /// Changes these properties.
    Set(Map<String, Value>),
    /// Adds an index, unless its name has another definition.
    AddIndex(String, IndexFields),
    /// Adds an index, or gives it another definition.
    ReplaceIndex(String, IndexFields),
    /// Drops an index.
    DropIndex(String),
}

/// The properties of a bucket around a change.
#[derive(Debug)]
pub struct ChangedBucket {
    /// Those that the change has replaced.
    pub before: Bucket,
    /// Those that it has left.
    pub after: Bucket,
}

impl From<Option<Map<String, Value>>> for BucketRequest {
    fn from(fields: Option<Map<String, Value>>) -> Self {
        fields.map_or(Self::Reset, Self::Set)
    }
}

impl BucketRequest {
    /// The properties to set in this bucket. `None` resets it.
    pub(super) fn fields(&self, current: &Bucket) -> Result<Option<Map<String, Value>>, BucketError> {
        let mut indexes: Indexes = current.indexes.clone();
        match self {
            Self::Reset => return Ok(None),
            Self::Set(fields) => return Ok(Some(fields.clone())),
            Self::AddIndex(name, index) => {
                if let Some(other) = indexes.insert(name.clone(), index.clone()).filter(|other| other != index) {
                    return Err(BucketError::IndexExists { name: name.clone(), definition: other });
                }
            }
            Self::ReplaceIndex(name, index) => drop(indexes.insert(name.clone(), index.clone())),
            Self::DropIndex(name) => drop(indexes.remove(name).ok_or_else(|| BucketError::NoSuchIndex(name.clone()))?),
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

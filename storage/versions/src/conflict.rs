//! Conflict policy of a bucket: which of a key's versions a reader gets.

use serde::{Deserialize, Serialize};

/// What a bucket does with concurrent versions.
///
/// Replicas store and merge versions in the same way under `Siblings` and `Lww`. Switching between these two changes
/// what readers get and what the next write replaces, but not the stored state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Conflict {
    /// Readers get all concurrent versions, until a write whose context covers them.
    #[default]
    Siblings,
    /// Last writer wins: readers get the version with the highest counter in its dot, which is a timestamp. The dot's
    /// actor breaks a tie. A write replaces all versions that its coordinator holds. Of several concurrent,
    /// acknowledged writes only one remains.
    Lww,
    /// The values are [documents](super::document), and readers get the merge of concurrent writes.
    Merge,
}

//! Describes the disk space that members lack for the partitions that they would receive.
//!
//! [`MissingSpace`] is a part of several problems. [`DoesNotFit`] is the error with which a change to the cluster is
//! refused if its data would not fit.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::bytes_in_words;

/// The disk space that a member lacks for copies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingSpace {
    /// The name of the member.
    pub member: String,
    /// An estimate of the missing space.
    pub bytes: u64,
}

/// The members that lack room for a change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct DoesNotFit(pub Vec<MissingSpace>);

impl fmt::Display for DoesNotFit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        /// The number of members that the message names.
        const NAMED_MAX: usize = 5;

        let members = &self.0;
        let in_words = |missing: &MissingSpace| format!("{} on {}", bytes_in_words(missing.bytes), missing.member);
        let named: Vec<String> = members.iter().take(NAMED_MAX).map(in_words).collect();
        write!(f, "the data would not fit: the disks lack about {}", named.join(", "))?;

        if members.len() > NAMED_MAX {
            let total_bytes = members.iter().map(|missing| missing.bytes).fold(0, u64::saturating_add);
            let total = bytes_in_words(total_bytes);
            write!(f, ", and {total} on {} members in all", members.len())?;
        }
        Ok(())
    }
}

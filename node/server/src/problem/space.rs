//! Disk space that is missing for a move.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::bytes_in_words;

/// The disk space that a member lacks for copies.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MissingSpace {
    /// Its name.
    pub member: String,
    /// An estimate.
    pub bytes: u64,
}

/// The members that lack room for a change.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct DoesNotFit(pub Vec<MissingSpace>);

impl fmt::Display for DoesNotFit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const NAMED_MAX: usize = 5;
        let named = self.0.iter().take(NAMED_MAX).map(|it| format!("{} on {}", bytes_in_words(it.bytes), it.member));
        write!(f, "the data would not fit: the disks lack about {}", Vec::from_iter(named).join(", "))?;

        if self.0.len() > NAMED_MAX {
            let total = bytes_in_words(self.0.iter().fold(0, |sum: u64, it| sum.saturating_add(it.bytes)));
            write!(f, ", and {total} on {} members in all", self.0.len())?;
        }
        Ok(())
    }
}

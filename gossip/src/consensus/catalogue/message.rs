//! The messages about the catalogue.

use serde::{Deserialize, Serialize};

use super::Edition;
use crate::consensus::decisions::{self, Position};
use crate::records::registry::Entry;

/// A page ends once it has this many bytes.
const PAGE_BYTES: usize = 256 << 10;

/// A request of one member to another. The answer has the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    /// A request about the decision on an edition.
    Decision(decisions::Request<Edition>),
    /// Asks for a page of a base.
    Base {
        /// The edition whose entries the base has.
        of: Position,
        /// The name after which the page begins. Empty for the first page.
        after: String,
    },
    /// Asks for a page of the receiver's registry.
    Registry {
        /// The name after which the page begins. Empty for the first page.
        after: String,
    },
    /// Tells that the sender's disk may lack votes on the successor of this edition. The answer is that to a decision's `Ask`.
    LacksVotes(Position),
}

/// The answer to a [`Request`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The answer about a decision. A node abstains from learning an edition until it has fetched its base.
    Decision(decisions::Answer<Edition>),
    /// Names and values. `None` if the sender has another base.
    Base(Option<Page<(String, String)>>),
    /// Entries of the sender's registry.
    Registry(Page<Entry>),
}

/// Entries in the order of their names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Page<T> {
    /// The entries.
    pub entries: Vec<T>,
    /// Whether no entry follows.
    pub is_last: bool,
}

impl<T> Page<T> {
    pub(super) fn of(mut rest: impl Iterator<Item = T>, size: impl Fn(&T) -> usize) -> Self {
        let (mut entries, mut bytes) = (Vec::new(), 0);
        while bytes < PAGE_BYTES
            && let Some(entry) = rest.next()
        {
            bytes += size(&entry);
            entries.push(entry);
        }
        Self { entries, is_last: rest.next().is_none() }
    }
}

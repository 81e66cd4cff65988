//! The messages that members send each other about the catalogue. The catalogue is a chain of *editions*: each is one
//! version of it that the voters have decided, and its `Position` says where it stands in the chain.
//!
//! Besides the Paxos messages that decide each [`Edition`], there are two downloads, which go page by page. One is for
//! an edition's *base*, the snapshot to which the edition's recent changes apply. The other is for a member's gossiped
//! *registry*, which held the same data before the cluster had a catalogue, and is imported once after the upgrade.

use serde::{Deserialize, Serialize};

use super::Edition;
use crate::consensus::decisions::{self, Position};
use crate::records::registry::Entry;

/// A page ends once it has this many bytes.
const PAGE_BYTES: usize = 256 << 10;

/// A request of one member to another. The response is the variant of [`CatalogueResponse`] with the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogueRequest {
    /// A request about the decision on an edition.
    Decision(decisions::DecisionRequest<Edition>),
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
    /// Reports that the sender has an old disk, and may have forgotten its votes on the successor of this edition. The
    /// response is a `Decision` with the receiver's latest edition.
    LacksVotes(Position),
}

/// The response to a [`CatalogueRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CatalogueResponse {
    /// The response about a decision. A node that is told of an edition whose base it lacks abstains: it learns the
    /// edition only once it has fetched that base.
    Decision(decisions::DecisionResponse<Edition>),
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
    /// Fills a page from the front of `rest`. `size` returns the bytes of an entry.
    pub(super) fn of(mut rest: impl Iterator<Item = T>, size: impl Fn(&T) -> usize) -> Self {
        let mut entries = Vec::new();
        let mut bytes = 0;
        while bytes < PAGE_BYTES
            && let Some(entry) = rest.next()
        {
            bytes += size(&entry);
            entries.push(entry);
        }

        Self { entries, is_last: rest.next().is_none() }
    }
}

//! Turns an object into its envelope and back, and reduces it to a summary. The byte format itself is in `envelope.rs`.
//!
//! Both include the *duplicates*: further versions of a retried request, which an object keeps apart from its
//! `siblings` because readers do not get them. `all` returns both kinds.

use bytes::Bytes;
use smallvec::SmallVec;

use super::Object;
use crate::{EnvelopeError, Sibling, envelope};

impl Object {
    /// Encodes the object into its canonical envelope (V5), in one buffer of exactly the right size.
    pub fn encode(&self) -> Bytes {
        if let Some(document) = &self.document {
            return envelope::encode_document(self, document);
        }

        let mut siblings: SmallVec<&Sibling, 4> = self.all().collect();
        siblings.sort_unstable_by_key(|s| s.dot);
        envelope::encode(self, &siblings)
    }

    /// Decodes an envelope and checks its format and checksum. Values are slices of `envelope`, so a typical object
    /// needs no allocation.
    pub fn decode(envelope: &Bytes) -> Result<Self, EnvelopeError> {
        envelope::decode(envelope)
    }

    /// Like [`decode`](Self::decode), without verifying the checksum. Only for an envelope that this process already
    /// encoded or decoded. This saves a write from reading the whole old value, which is usually not in the CPU caches,
    /// only to replace it.
    pub fn decode_verified(envelope: &Bytes) -> Result<Self, EnvelopeError> {
        envelope::decode_verified(envelope)
    }

    /// The digest of an encoded object. Equal states have equal digests; different states collide with a probability of
    /// 2⁻⁶⁴. It is the envelope's own checksum, read but not verified, so it takes a few ns. `None` if the bytes are
    /// too short for an envelope.
    pub fn digest(envelope: &[u8]) -> Option<u64> {
        envelope::checksum_of(envelope)
    }

    /// Returns a summary of the object: each value is replaced by its length (see [`Sibling::summarized_bytes`]), and
    /// metadata that only readers of the value need is removed. Listings use it. The summary of a merge equals the
    /// merge of the summaries.
    #[must_use]
    pub fn summary(self) -> Self {
        self.summary_with(|_| Vec::new())
    }

    /// A [summary](Self::summary) in which the length of each value is followed by `note(value)`. An index query puts
    /// the value's position in the index there. A document gets no note.
    pub fn summary_with(mut self, note: impl Fn(&[u8]) -> Vec<u8>) -> Self {
        if self.is_document() {
            self.summarize_document();
            return self;
        }

        self.rejoin_duplicates();
        for version in &mut self.siblings {
            version.summarize(&note);
        }
        self.set_duplicates_apart();
        self
    }
}

//! The reasons for which the rules in [`row`](super) refuse a write or a merge.

use crate::document::DocumentError;
use crate::{CausalContext, Citations, ETag};

/// The reason why a row stays as it was. The store turns it into one of its errors.
#[derive(Clone, Debug, PartialEq)]
pub enum Refusal {
    /// The key would have too many siblings, or too large ones.
    TooManySiblings {
        /// How many it would have.
        count: usize,
        /// The bucket's limit.
        max: u16,
        /// The context with which the client's next write replaces them all.
        context: CausalContext,
        /// The receipts that the client gets along with that context, and brings back in its next write (V14).
        citations: Citations,
    },
    /// The write's condition does not hold.
    ConditionFailed {
        /// The ETag of the present versions.
        etag: Option<ETag>,
        /// Their context.
        context: CausalContext,
        /// The receipts that the client gets along with that context, and brings back in its next write (V14).
        citations: Citations,
    },
    /// The edit of a document is not possible.
    Document(DocumentError),
    /// The write cannot be decided without the versions on the other replicas, including at least those in this
    /// context. The coordinator reads them, and tries again.
    Behind(CausalContext),
    /// An earlier request had the same `Idempotency-Key` but different content.
    IdempotencyKeyReused,
    /// An earlier attempt of the request may have been carried out, and its receipt is forgotten (V12).
    OutcomeForgotten,
    /// A later line of the same batch has taken effect on the key, so this line would be applied out of order (V16).
    Overtaken,
    /// The node may have lost writes of the key, so it cannot evaluate a condition.
    Distrusted,
    /// The incoming versions may have been replaced long ago. The node cannot tell until it has copied the partition.
    Late,
    /// The counters in the row or in the client's context are so high that no dot is left above them.
    NoDotLeft,
}

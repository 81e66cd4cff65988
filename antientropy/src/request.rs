//! Defines the requests and responses between two nodes that compare, repair or transfer their data.
//!
//! The asking node sends an [`AntiEntropyRequest`], and gets an [`AntiEntropyResponse`]. There are four separate
//! conversations. Within each, the requests come in the order shown:
//!
//! ```text
//! anti-entropy round     Compare     do the Merkle roots differ?
//!                        Digests     which leaves differ?
//!                        Versions    which rows in those leaves differ?
//!                        Values      fetch them
//!                        Merge       send them
//!
//! a new replica copies   Rounds, StableContexts    take over what the source has promised and seen
//! from an old one        Leaves                    which leaves differ?
//! (its source)           Rows or ManyRows          fetch their rows
//!
//! a former replica       Leaves      which leaves differ?
//! gives up its rows      Offer       which of these rows do you lack?
//!                        Keep        store them
//!
//! extending the stable   Standing        what has each member written and seen?
//! context, before        Seal            close the counters of deleted registers
//! reaping                CompleteRound   make the replicas repair each other
//!                        JoinStable      record that all of them have seen it
//! ```
//!
//! Every partition has a Merkle tree, whose leaves each cover a range of tokens. A row key begins with its token, so a
//! run of adjacent leaves, a [`LeafSpan`], is also a range of rows. Rows travel in *pages* of limited size.
//!
//! A partition's *stable context* is the set of writes that all its replicas are known to have seen. Tombstones in it
//! can be reaped. A *round* is one anti-entropy exchange between two nodes, except in `Rounds`, which is about leaders'
//! terms.
//!
//! These types are the wire format, encoded with postcard. New variants go at the end, so that a node of an earlier
//! release still understands the existing ones.

use bytes::Bytes;
use rondo_ring::{Epoch, NodeId, PartitionId};
use rondo_storage::store::{PartitionSyncStatus, StableContext};
use rondo_storage::versions::{ActorId, Round};
use serde::{Deserialize, Serialize};

use crate::compare::Configuration;
use crate::stability::MemberReport;

/// Maximum number of digests in a response. A request that asks for more is refused.
pub(crate) const DIGESTS_MAX: usize = 1 << 16;
/// Maximum number of rows in a listing of versions, and in a request for values.
pub(crate) const ROWS_MAX: usize = 1_024;
/// Size of the values after which a message ends, in bytes. The last object may exceed it.
pub(crate) const VALUES_BYTES_MAX: usize = 512 << 10;
/// A page for [`AntiEntropyRequest::ManyRows`] has this many times the rows and bytes of an ordinary page.
pub(crate) const LARGE_PAGE: usize = 4;
/// Maximum number of spans in a request for versions.
pub(crate) const SPANS_MAX: usize = 1_024;

/// A request from the node that runs the conversation. The responding node keeps no state between two requests.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AntiEntropyRequest {
    /// Compares all Merkle roots that the two nodes share at once, by one hash. The answer is `Same` or `Roots`.
    Compare {
        /// The hash of the partitions and their Merkle roots, from [`crate::Roots::hash`].
        hash: u64,
        /// Whether the last round of the two nodes ended in agreement. Only the asking node knows that, and the other
        /// node shows it in its status too.
        in_sync: bool,
    },
    /// Asks for digests further down in the Merkle trees whose roots differ. The answer has the same order.
    Digests(Vec<DigestRequest>),
    /// Asks for the row keys and digests in some leaves.
    Versions {
        /// The leaves.
        spans: Vec<LeafSpan>,
        /// List only rows after this one; `None`: from the beginning.
        after: Option<Bytes>,
        /// List only rows up to this one, inclusive; `None`: to the end.
        upto: Option<Bytes>,
    },
    /// Asks for the objects in these rows, if they contain anything that the asking node lacks.
    Values(Vec<ValueRequest>),
    /// Asks the other node to merge these objects: row key and envelope.
    Merge(Vec<(Bytes, Bytes)>),
    /// Asks the other node to start a round soon. Only one node of each pair starts their scheduled rounds, and the
    /// other node sends this when it wants one.
    StartExchange,
    /// Asks for all leaves of a partition that is being transferred. The answer is [`AntiEntropyResponse::Digests`]
    /// with one entry.
    ///
    /// Here and below, `since` names a topology that the other node must have *installed*: it refuses operations that
    /// were planned for older ones, and has finished those that it had accepted. Otherwise it could still accept a
    /// write that the copy would miss, so it answers `NotInstalled`.
    Leaves {
        /// The partition of the tree.
        partition: PartitionId,
        /// The topology that the other node must have installed.
        since: Epoch,
    },
    /// Asks for rows that the asking node copies, because it becomes a replica of them.
    Rows {
        /// The leaves.
        spans: Vec<LeafSpan>,
        /// The row after which the page begins, in the first span; `None`: at its beginning.
        after: Option<Bytes>,
        /// The topology that the other node must have installed.
        since: Epoch,
    },
    /// Asks a replica which of these rows contain something that it lacks. The answer is `Lacking`, and the asking
    /// node, a former replica, then sends only those rows with `Keep`.
    Offer(Vec<ValueRequest>),
    /// Like `Merge`, for rows that a former replica gives up. It removes its own copies afterwards.
    Keep(Vec<(Bytes, Bytes)>),
    /// Asks a member for its [`MemberReport`]: its write counters and clock, and what it has seen of these partitions.
    Standing(Vec<PartitionId>),
    /// Asks a replica to complete a round with another replica of these partitions. The answer is [`AntiEntropyResponse::Merged`].
    /// After such a round, the replica has everything that the other one had when the round began.
    CompleteRound {
        /// The other replica.
        peer: NodeId,
        /// The partitions.
        partitions: Vec<PartitionId>,
    },
    /// Asks a replica for its stable contexts: for each partition, the writes that all replicas have seen.
    StableContexts {
        /// The partitions.
        partitions: Vec<PartitionId>,
        /// A number that changes with the N of any bucket (`ReplicaPair::replication`). If the other node has a
        /// different value, it answers with [`AntiEntropyResponse::NotInstalled`], unless all the contexts are empty.
        replication: u64,
    },
    /// Asks a replica to add to its stable contexts. The answer is [`AntiEntropyResponse::Merged`].
    JoinStable {
        /// What every replica of these partitions has seen.
        contexts: Vec<(PartitionId, StableContext)>,
        /// The topology's epoch and the `replication` number for which the contexts hold.
        configuration: Configuration,
        /// The storage instance in the replica's [`MemberReport`]. If it has another one by now, it may have lost
        /// writes since, and refuses.
        instance: ActorId,
    },
    /// Asks a source for the highest leaders' terms (consensus rounds) that it has promised to follow, for the
    /// registers of a partition that is being transferred. The new replica takes these promises over.
    Rounds {
        /// The partition.
        partition: PartitionId,
        /// The topology that the other node must have installed.
        since: Epoch,
    },
    /// Like [`Rows`](Self::Rows), for a larger page. A node that is busy with clients refuses it.
    ManyRows {
        /// The leaves.
        spans: Vec<LeafSpan>,
        /// The row after which the page begins, in the first span; `None`: at its beginning.
        after: Option<Bytes>,
        /// The topology that the other node must have installed.
        since: Epoch,
    },
    /// Asks a replica to [seal](rondo_storage::store::Registers::seal) the registers of each partition up to a counter.
    ///
    /// The replica promises that new versions get only higher counters. Otherwise a stable context could not include
    /// that counter, because a new version below it would count as already deleted. From cluster version 7 on.
    Seal(Vec<(PartitionId, u64)>),
}

/// The response to an [`AntiEntropyRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AntiEntropyResponse {
    /// The hashes of the roots are equal.
    Same,
    /// The hashes differ. The answer has all the roots that the answering node can compare.
    Roots {
        /// The partitions as a bit set, 64 in a word, beginning with partition 0.
        partitions: Vec<u64>,
        /// The roots in the order of the partitions, 8 bytes each, little-endian.
        roots: Bytes,
    },
    /// The digests for each `DigestRequest`, 8 bytes each, little-endian. `None` if there is no tree to compare, or if
    /// the partition may lack writes and awaits a refill.
    Digests(Vec<Option<Bytes>>),
    /// A listing of rows, in order.
    Versions {
        /// Row key, and digest of the object.
        rows: Vec<(Bytes, u64)>,
        /// The last row that the listing covers. `None` if it covers all that was asked for.
        upto: Option<Bytes>,
        /// How complete the answering node's data is in these partitions. The worst of them counts.
        sync_status: PartitionSyncStatus,
    },
    /// The objects of the first rows that were asked for.
    Values {
        /// Row key and envelope, only of rows that contain something the asking node lacks.
        rows: Vec<(Bytes, Bytes)>,
        /// How many of the requested rows this answer covers: at least one.
        examined: u32,
    },
    /// The request has been carried out. After `Merge` or `Keep`, all objects are durable on the answering node. It
    /// also acknowledges `CompleteRound`, `JoinStable` and `Seal`.
    Merged,
    /// The answering node will start a round soon.
    Starting,
    /// The answering node cannot answer now, or did not understand the request. Nothing was changed.
    Refused,
    /// The answering node has not installed the topology in the request, or has a different N for some bucket.
    NotInstalled,
    /// The answering node may lack rows of the partition until it has been refilled. Then the copy must begin again.
    Recovering,
    /// A page of rows.
    Rows(RowPage),
    /// The offered rows that contain something new, as ascending indexes into the offer.
    Lacking(Vec<u32>),
    /// The response to `AntiEntropyRequest::Standing`.
    Standing(Box<MemberReport>),
    /// The stable contexts of the partitions, in the order of the request.
    StableContexts(Vec<StableContext>),
    /// The leaders' terms that the source has promised to follow, one for each replication factor N.
    Rounds(Vec<Round>),
    /// Like [`Merged`](Self::Merged), with the number of rows that were new. It answers [`AntiEntropyRequest::Merge`] from
    /// cluster version 11 on.
    Changed(u64),
}

/// A request for digests from a partition's Merkle tree. In this struct, a *node* is a node of that tree.
///
/// It names some nodes at one depth, and asks for the digests of their descendants. For example, the root (`depth` = 0,
/// `nodes` = `[0]`) with `below` = 6 asks for the 64 digests at depth 6.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DigestRequest {
    /// The partition of the tree.
    pub partition: PartitionId,
    /// The level of the nodes below the root. Each level halves the range of tokens.
    pub depth: u8,
    /// The number of levels from the nodes down to the digests; 0 for the digests of the nodes themselves.
    pub below: u8,
    /// The indexes of the nodes in their level, from 0 to 2^depth − 1.
    pub nodes: Vec<u32>,
}

/// A run of adjacent leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeafSpan {
    /// The partition of the tree.
    pub partition: PartitionId,
    /// The first leaf.
    pub first: u32,
    /// The last leaf, inclusive.
    pub last: u32,
}

/// A page of the rows in a list of spans, and the position at which the next page begins.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RowPage {
    /// Row key and envelope, in order.
    pub rows: Vec<(Bytes, Bytes)>,
    /// The number of spans that are finished.
    pub spans: u32,
    /// The last row that was examined in the next span; `None` if it has not begun.
    pub after: Option<Bytes>,
    /// The number of rows that were read but left out, because the other node does not need them. It is not sent.
    #[serde(skip)]
    pub skipped_rows: usize,
    /// The size of those rows. It is not sent either.
    #[serde(skip)]
    pub skipped_bytes: usize,
}

impl RowPage {
    /// The work that this page has caused on this node, as a share of a full page: from 0 to 1.
    pub fn fullness(&self) -> f64 {
        let sent_bytes: usize = self.rows.iter().map(|(row, envelope)| row.len() + envelope.len()).sum();
        let by_bytes = (sent_bytes + self.skipped_bytes) as f64 / VALUES_BYTES_MAX as f64;
        let by_rows = (self.rows.len() + self.skipped_rows) as f64 / ROWS_MAX as f64;

        by_bytes.max(by_rows).min(1.0)
    }
}

/// What the asking node has of a row. From it, the other node works out what the asking node lacks (in `Values`), or
/// what it lacks itself (in `Offer`).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueRequest {
    /// The row key.
    pub row: Bytes,
    /// The asking node's object without its values, as an envelope. Empty if the node has no object.
    pub summary: Bytes,
}

impl AntiEntropyRequest {
    /// Encodes the request for the wire.
    pub fn encode(&self) -> Vec<u8> {
        encode(self)
    }

    /// Decodes a request. Returns `None` if the bytes are not a request of this release.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }

    /// The same request for a larger page, if there is one. It is meant for idle nodes, because large pages would slow
    /// clients down.
    pub fn enlarged(&self) -> Option<Self> {
        let Self::Rows { spans, after, since } = self else { return None };
        Some(Self::ManyRows { spans: spans.clone(), after: after.clone(), since: *since })
    }

    /// The partitions that the request names, and that must exist for an answer.
    pub(crate) fn partitions(&self) -> Vec<PartitionId> {
        let of_spans = |spans: &[LeafSpan]| spans.iter().map(|span| span.partition).collect();

        match self {
            Self::Versions { spans, .. } | Self::Rows { spans, .. } | Self::ManyRows { spans, .. } => of_spans(spans),
            Self::Leaves { partition, .. } | Self::Rounds { partition, .. } => vec![*partition],
            Self::Standing(partitions)
            | Self::CompleteRound { partitions, .. }
            | Self::StableContexts { partitions, .. } => partitions.clone(),
            Self::JoinStable { contexts, .. } => contexts.iter().map(|(partition, _)| *partition).collect(),
            Self::Seal(counters) => counters.iter().map(|(partition, _)| *partition).collect(),
            Self::Compare { .. } | Self::StartExchange => Vec::new(),
            // Here each `DigestRequest` or row is checked by itself when it is answered, so none is listed.
            Self::Digests(_) | Self::Values(_) | Self::Merge(_) | Self::Offer(_) | Self::Keep(_) => Vec::new(),
        }
    }

    /// Whether the request compares or moves the rows of a partition between a new or former replica and a current one.
    /// The throttle is told of such requests.
    pub fn is_transfer(&self) -> bool {
        matches!(self, Self::Leaves { .. } | Self::Rows { .. } | Self::ManyRows { .. } | Self::Offer(_) | Self::Keep(_))
    }

    /// Whether the request asks for the first page of the rows that a new replica lacks in a range.
    pub fn is_first_page(&self) -> bool {
        matches!(self, Self::Rows { after: None, .. } | Self::ManyRows { after: None, .. })
    }

    /// Whether the next request can be one for a [first page](Self::is_first_page). A copy from a distant node may skip
    /// the leaves, so that its rows follow the stable contexts.
    pub fn precedes_first_page(&self) -> bool {
        matches!(self, Self::Leaves { .. } | Self::StableContexts { .. })
    }

    /// Whether the request moves data, so that it is throttled while clients have to wait.
    pub fn is_bulk(&self) -> bool {
        match self {
            Self::Versions { .. }
            | Self::Values(_)
            | Self::Merge(_)
            | Self::Rows { .. }
            | Self::ManyRows { .. }
            | Self::Offer(_)
            | Self::Keep(_) => true,

            Self::Compare { .. }
            | Self::Digests(_)
            | Self::StartExchange
            | Self::Leaves { .. }
            | Self::Rounds { .. }
            | Self::Seal(_)
            | Self::Standing(_)
            | Self::CompleteRound { .. }
            | Self::StableContexts { .. }
            | Self::JoinStable { .. } => false,
        }
    }
}

impl AntiEntropyResponse {
    /// Encodes the answer for the wire.
    pub fn encode(&self) -> Vec<u8> {
        self.encode_after(Vec::new())
    }

    /// Appends the encoded answer to `bytes`.
    pub fn encode_after(&self, mut bytes: Vec<u8>) -> Vec<u8> {
        // A buffer that grows would copy the rows several times.
        bytes.reserve(self.bytes_expected());
        postcard::to_extend(self, &mut bytes).expect("writing to a vector cannot fail");
        bytes
    }

    /// Estimates the encoded size. Only rows are counted, because only they can make an answer large.
    fn bytes_expected(&self) -> usize {
        /// Room for the length prefixes of a row, and once more for the answer's other fields.
        const OVERHEAD_BYTES: usize = 16;

        let rows = match self {
            Self::Rows(page) => &page.rows[..],
            Self::Values { rows, .. } => &rows[..],
            _ => &[],
        };

        let row_bytes: usize = rows.iter().map(|(row, envelope)| row.len() + envelope.len() + OVERHEAD_BYTES).sum();
        OVERHEAD_BYTES + row_bytes
    }

    /// Decodes an answer. Returns `None` if the bytes are not an answer of this release.
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        postcard::from_bytes(bytes).ok()
    }
}

fn encode(message: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(message).expect("writing to a vector cannot fail")
}

/// Encodes digests for the wire.
pub(crate) fn packed(digests: &[u64]) -> Bytes {
    digests.iter().flat_map(|digest| digest.to_le_bytes()).collect::<Vec<_>>().into()
}

/// Decodes digests. Ignores an incomplete one at the end.
pub(crate) fn unpacked(digests: &[u8]) -> impl Iterator<Item = u64> + '_ {
    digests.as_chunks::<8>().0.iter().map(|digest| u64::from_le_bytes(*digest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_come_back_as_they_were() {
        let group = DigestRequest { partition: PartitionId(300), depth: 6, below: 6, nodes: vec![0, 63] };
        let request = AntiEntropyRequest::Digests(vec![group]);
        assert_eq!(AntiEntropyRequest::decode(&request.encode()), Some(request));
        let answer = AntiEntropyResponse::Digests(vec![None, Some(packed(&[1, u64::MAX]))]);
        assert_eq!(AntiEntropyResponse::decode(&answer.encode()), Some(answer));
        assert_eq!(unpacked(&packed(&[1, u64::MAX])).collect::<Vec<_>>(), [1, u64::MAX]);
        assert_eq!(AntiEntropyResponse::decode(&[200]), None);
    }

    #[test]
    fn a_page_is_as_full_as_its_rows_or_its_bytes_and_only_the_source_counts_skipped_ones() {
        let page =
            |rows, bytes| RowPage { rows: vec![(Bytes::new(), vec![0; bytes].into()); rows], ..RowPage::default() };
        assert_eq!(page(0, 0).fullness(), 0.0);
        assert_eq!(page(256, 10).fullness(), 0.25);
        assert_eq!(page(2, 128 << 10).fullness(), 0.5);
        assert_eq!(page(1, 4 << 20).fullness(), 1.0);

        let filtered = RowPage { skipped_rows: 256, ..page(256, 10) };
        assert_eq!(filtered.fullness(), 0.5);
        assert_eq!(RowPage { skipped_bytes: 512 << 10, ..page(1, 10) }.fullness(), 1.0);

        let received = AntiEntropyResponse::decode(&AntiEntropyResponse::Rows(filtered).encode());
        assert_eq!(received, Some(AntiEntropyResponse::Rows(page(256, 10))));
    }

    /// A node of an earlier release refuses a question that it does not know, and understands the others.
    #[test]
    fn new_messages_follow_the_old_ones() {
        assert_eq!(
            (AntiEntropyRequest::StartExchange.encode(), AntiEntropyRequest::Offer(vec![]).encode()),
            (vec![5], vec![8, 0])
        );
        assert_eq!(
            (AntiEntropyResponse::Refused.encode(), AntiEntropyResponse::NotInstalled.encode()),
            (vec![7], vec![8])
        );
    }
}

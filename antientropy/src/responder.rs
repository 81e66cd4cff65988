//! Serves the [`AntiEntropyRequest`]s that another node sends, for one of three purposes:
//!
//! - A *round*, or *exchange*, repairs two replicas. The asking node descends the Merkle trees (`Compare`, `Digests`),
//!   lists the rows under the leaves that differ (`Versions`), fetches those that it lacks (`Values`), and sends its
//!   own (`Merge`).
//! - A *transfer* copies a partition to a new replica (`Leaves`, `Rows`). Before a former replica removes its rows, it
//!   asks which of them this node lacks (`Offer`), and sends those (`Keep`).
//! - The *agreement* before reaping extends the stable contexts. Each member reports its write counters (`Standing`),
//!   the replicas repair each other (`CompleteRound`), and they add the result to their contexts (`JoinStable`).
//!
//! The server calls [`reply_installed`] for each request. Most are answered directly from the store. If the work
//! involves waiting, such as for a durable write, the returned [`Reply`] tells the server what to do. No state is kept
//! between two requests.
//!
//! A node must never appear to lack a row that it has merely lost or cannot read, because the other node could conclude
//! that the row was deleted (A10). So it refuses after a read error, and reports when a partition may be incomplete.
//!
//! Every function takes a `ReplicaPair`: this node's store and view, together with the asking node (`peer`). The
//! functions are in the order of the three purposes.

use bytes::Bytes;
use rondo_ring::{Epoch, NodeId, PartitionId};
use rondo_storage::store::{PartitionSyncStatus, RowPart, StableContext, StoreError};
use rondo_storage::versions::{ActorId, Object};

use crate::compare::{Configuration, ReplicaPair, Roots, digests};
use crate::listing::{self, Listing};
use crate::request::{
    AntiEntropyRequest, AntiEntropyResponse, DIGESTS_MAX, DigestRequest, LARGE_PAGE, LeafSpan, ROWS_MAX, SPANS_MAX,
    VALUES_BYTES_MAX, ValueRequest, packed,
};
use crate::transfer::pass;

/// What the caller must do for a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Send this answer.
    Answer(AntiEntropyResponse),
    /// Merge these rows (row key and envelope) durably, then answer with [`AntiEntropyResponse::Merged`], or with
    /// [`AntiEntropyResponse::Refused`] if that fails. In a round, [`AntiEntropyResponse::Changed`] can replace
    /// `Merged`, to say how many of the rows were new.
    Merge(Vec<(Bytes, Bytes)>),
    /// Start an exchange with the asking node soon, and answer with [`AntiEntropyResponse::Starting`].
    StartExchange,
    /// Read the store's counters, wait until all earlier writes are done, and answer with the `member_report` for these
    /// partitions.
    Standing(Vec<PartitionId>),
    /// Run a `RepairRound::complete` with the given node. Answer with [`AntiEntropyResponse::Merged`] if it succeeds
    /// and the other node's data is complete, or else with [`AntiEntropyResponse::Refused`]. Such a round fetches
    /// everything that the given node has in the given partitions.
    CompleteRound(NodeId, Vec<PartitionId>),
    /// Add these stable contexts to the store's, then answer with [`AntiEntropyResponse::Merged`], or with
    /// [`AntiEntropyResponse::Refused`] if that fails.
    ///
    /// The contexts hold only while no bucket's N changes, and the given number is a hash of every N. So first take the
    /// store's [`moment`](rondo_storage::store::Stability::moment), and then check that [`ReplicaPair::replication`]
    /// still equals the number. The store refuses the contexts if it has lost or given up rows since that moment.
    JoinStable(Vec<(PartitionId, StableContext)>, u64),
}

/// Like [`reply_installed`], for a node that has installed no topology. It serves rounds, but not the copying of
/// partitions.
pub fn reply(pair: &ReplicaPair<'_>, request: AntiEntropyRequest) -> Reply {
    reply_installed(pair, Epoch(0), request)
}

/// Serves a request from the other node in the pair. Reads from the disk.
///
/// `installed` is the topology that this node has *installed*: its store refuses operations that were planned with
/// older topologies, and has finished all those that it accepted before. The pair's view can be newer than `installed`.
pub fn reply_installed(pair: &ReplicaPair<'_>, installed: Epoch, request: AntiEntropyRequest) -> Reply {
    let partition_count = pair.view.partitions().get();
    if request.partitions().iter().any(|partition| partition.0 >= partition_count) {
        return Reply::Answer(AntiEntropyResponse::Refused);
    }

    // Until this node has installed the topology of a transfer, it can accept writes that the receiver would miss (A8).
    if required_epoch(&request).is_some_and(|required| installed < required) {
        return Reply::Answer(AntiEntropyResponse::NotInstalled);
    }

    let answer = match request {
        // Anti-entropy rounds.
        AntiEntropyRequest::StartExchange => return Reply::StartExchange,
        AntiEntropyRequest::Compare { hash, .. } => compare_roots(pair, hash),
        AntiEntropyRequest::Digests(groups) => all_digests(pair, &groups),
        AntiEntropyRequest::Versions { spans, after, upto } => versions(pair, &spans, after.as_ref(), upto.as_ref()),
        AntiEntropyRequest::Values(wanted) => values(pair, &wanted),
        AntiEntropyRequest::Merge(rows) => return merge_shared_rows(pair, rows),

        // Partition transfers.
        AntiEntropyRequest::Rounds { partition, .. } => promised_rounds(pair, partition),
        AntiEntropyRequest::Leaves { partition, .. } => leaves(pair, partition),
        AntiEntropyRequest::Rows { spans, after, .. } => rows(pair, &spans, after, 1),
        AntiEntropyRequest::ManyRows { spans, after, .. } => rows(pair, &spans, after, LARGE_PAGE),
        AntiEntropyRequest::Offer(offered) => lacking(pair, &offered),
        AntiEntropyRequest::Keep(rows) => return keep_rows(pair, rows),

        // The agreement on stable contexts.
        AntiEntropyRequest::Standing(partitions) => return Reply::Standing(partitions),
        AntiEntropyRequest::Seal(counters) => seal_registers(pair, counters),
        AntiEntropyRequest::CompleteRound { peer, partitions } => return Reply::CompleteRound(peer, partitions),
        AntiEntropyRequest::StableContexts { partitions, replication } => {
            stable_contexts(pair, &partitions, replication)
        }
        AntiEntropyRequest::JoinStable { contexts, configuration, instance } => {
            return join_stable(pair, contexts, configuration, instance);
        }
    };

    Reply::Answer(answer)
}

/// The topology that this node must have installed before it may answer, if the request names one.
fn required_epoch(request: &AntiEntropyRequest) -> Option<Epoch> {
    match request {
        AntiEntropyRequest::Leaves { since, .. }
        | AntiEntropyRequest::Rows { since, .. }
        | AntiEntropyRequest::ManyRows { since, .. }
        | AntiEntropyRequest::Rounds { since, .. } => Some(*since),
        _ => None,
    }
}

/// Whether this node still has every write that it has acknowledged in the partition. If not, it awaits a refill, and
/// answers a transfer with `Recovering`. This is unrelated to a `CompleteRound`.
fn is_complete(pair: &ReplicaPair<'_>, partition: PartitionId) -> bool {
    pair.store.recovery().sync_status(partition) == PartitionSyncStatus::Complete
}

/// Compares one hash over the Merkle roots of the shared partitions. If it differs, answers with the roots.
fn compare_roots(pair: &ReplicaPair<'_>, their_hash: u64) -> AntiEntropyResponse {
    let roots = Roots::of(pair.store, &pair.partitions());
    if roots.hash() == their_hash { AntiEntropyResponse::Same } else { roots.to_answer() }
}

/// Each `DigestRequest` (a *group*) names some nodes of one Merkle tree, and asks for the digests that lie `below`
/// levels under them.
fn all_digests(pair: &ReplicaPair<'_>, groups: &[DigestRequest]) -> AntiEntropyResponse {
    let requested = groups.iter().map(digest_count).fold(0, usize::saturating_add);
    if requested > DIGESTS_MAX || groups.len() > DIGESTS_MAX {
        return AntiEntropyResponse::Refused;
    }

    AntiEntropyResponse::Digests(groups.iter().map(|group| packed_digests(pair, group)).collect())
}

/// The number of digests that a group asks for. It saturates, because the group comes from the network.
fn digest_count(group: &DigestRequest) -> usize {
    let per_node = 1_usize.checked_shl(group.below.into()).unwrap_or(usize::MAX);
    group.nodes.len().saturating_mul(per_node)
}

/// The encoded digests of a group, or `None` if its partition cannot be compared.
fn packed_digests(pair: &ReplicaPair<'_>, group: &DigestRequest) -> Option<Bytes> {
    // Two nodes *share* a partition or a row if both take its writes. A round repairs only what they share.
    if !pair.shares(group.partition) {
        return None;
    }
    let digests = digests(pair.store, group)?;

    // Check this last, so that data lost while the digests were computed is taken into account.
    if !is_complete(pair, group.partition) {
        return None;
    }

    Some(packed(&digests))
}

/// Lists the row keys in the spans, each with the digest of its object, after the row `after` and up to `upto`. A
/// *span* is a run of adjacent Merkle leaves.
fn versions(
    pair: &ReplicaPair<'_>,
    spans: &[LeafSpan],
    after: Option<&Bytes>,
    upto: Option<&Bytes>,
) -> AntiEntropyResponse {
    if spans.len() > SPANS_MAX || !spans.iter().all(|span| pair.shares(span.partition)) {
        return AntiEntropyResponse::Refused;
    }

    match listing::list(pair, spans, after, upto) {
        Ok(Listing { rows, upto, sync_status }) => AntiEntropyResponse::Versions { rows, upto, sync_status },
        Err(_) => AntiEntropyResponse::Refused,
    }
}

/// The requested objects that contain something which the asking node lacks, as many as fit in a *page* (one message).
///
/// Each request has a `summary`: the asking node's own object, without its values. `examined` in the response says how
/// many of the requests were handled.
fn values(pair: &ReplicaPair<'_>, wanted: &[ValueRequest]) -> AntiEntropyResponse {
    if wanted.is_empty() || wanted.len() > ROWS_MAX {
        return AntiEntropyResponse::Refused;
    }

    pair.store.prefetch(wanted.iter().map(|request| &request.row), RowPart::Whole);

    let mut rows = Vec::new();
    let mut bytes = 0;
    let mut examined = 0;
    for ValueRequest { row, summary } in wanted {
        if bytes >= VALUES_BYTES_MAX {
            break;
        }

        examined += 1;
        if !pair.shares_row(row) {
            continue;
        }

        match pair.store.row(row) {
            Ok(Some(envelope)) if adds_to(&envelope, summary) => {
                bytes += row.len() + envelope.len();
                rows.push((row.clone(), envelope));
            }
            Ok(_) => {}
            // The row was listed a moment ago, so it must not seem to be missing.
            Err(_) => return AntiEntropyResponse::Refused,
        }
    }

    AntiEntropyResponse::Values { rows, examined }
}

fn merge_shared_rows(pair: &ReplicaPair<'_>, mut rows: Vec<(Bytes, Bytes)>) -> Reply {
    rows.retain(|(row, _)| pair.shares_row(row));
    Reply::Merge(rows)
}

/// The term numbers of leaders that this node has promised to follow, for the registers of a partition. A new replica
/// takes these promises over. They are called rounds too, but have nothing to do with anti-entropy.
fn promised_rounds(pair: &ReplicaPair<'_>, partition: PartitionId) -> AntiEntropyResponse {
    if !is_complete(pair, partition) {
        return AntiEntropyResponse::Recovering;
    }

    AntiEntropyResponse::Rounds(pair.store.registers().promises(partition))
}

/// The leaves of a partition that is being transferred. The asking node may no longer be a replica of it.
fn leaves(pair: &ReplicaPair<'_>, partition: PartitionId) -> AntiEntropyResponse {
    // This node must be a replica of the partition, either before or after the move.
    if !pair.is_in_table(pair.view.this(), partition) {
        return AntiEntropyResponse::Refused;
    }

    let packed_leaves = match pair.store.merkle().leaves(partition) {
        Some(leaves) if is_complete(pair, partition) => Some(packed(&leaves)),
        _ => None,
    };
    AntiEntropyResponse::Digests(vec![packed_leaves])
}

/// Rows that the asking node copies from this one, in a page as large as `pages` ordinary ones.
fn rows(pair: &ReplicaPair<'_>, spans: &[LeafSpan], after: Option<Bytes>, pages: usize) -> AntiEntropyResponse {
    // The asking node must be a replica of each partition, either before or after the move.
    if spans.len() > SPANS_MAX || !spans.iter().all(|span| pair.is_in_table(pair.peer, span.partition)) {
        return AntiEntropyResponse::Refused;
    }

    // `hands_over_row` selects the rows of the buckets that the asking node gains in this move.
    let (page, damaged_rows) = match pass::read(pair.store, spans, after, pages, |row| pair.hands_over_row(row)) {
        Ok(read) => read,
        Err(StoreError::Damaged) => return AntiEntropyResponse::Recovering,
        Err(_) => return AntiEntropyResponse::Refused,
    };

    // Check this last, so that data lost while the page was read is taken into account.
    if damaged_rows > 0 || !spans.iter().all(|span| is_complete(pair, span.partition)) {
        return AntiEntropyResponse::Recovering;
    }

    AntiEntropyResponse::Rows(page)
}

/// Finds the offered rows that contain something which this node lacks.
fn lacking(pair: &ReplicaPair<'_>, offered: &[ValueRequest]) -> AntiEntropyResponse {
    if offered.len() > ROWS_MAX {
        return AntiEntropyResponse::Refused;
    }

    // A former replica offers its rows to one node, and then removes them. If one of them did not belong here, it could
    // be lost, so the whole offer is refused. A row belongs here if this node serves its reads (`takes_row`).
    //
    // The rare exception is a node that the cluster has forgotten, because the decision that admitted it was lost. It
    // offers its rows to every replica, so each can take just those whose writes it takes.
    let belongs_here = |offer: &ValueRequest| pair.takes_row(&offer.row);
    if !pair.is_peer_forgotten() && !offered.iter().all(belongs_here) {
        return AntiEntropyResponse::Refused;
    }

    pair.store.prefetch(offered.iter().map(|offer| &offer.row), RowPart::Whole);

    let mut indexes = Vec::new();
    for (index, offer) in (0..).zip(offered) {
        if belongs_here(offer) && is_lacking(pair, offer) {
            indexes.push(index);
        }
    }

    AntiEntropyResponse::Lacking(indexes)
}

fn is_lacking(pair: &ReplicaPair<'_>, offer: &ValueRequest) -> bool {
    match pair.store.row(&offer.row) {
        Ok(Some(held)) => adds_to(&offer.summary, &held),
        // A row that cannot be read counts as lacking, so that the offered one replaces it.
        Ok(None) | Err(_) => true,
    }
}

/// Accepts rows that the asking node is about to remove. Either all of them belong here, or the request is refused.
fn keep_rows(pair: &ReplicaPair<'_>, rows: Vec<(Bytes, Bytes)>) -> Reply {
    if !rows.iter().all(|(row, _)| pair.takes_row(row)) {
        return Reply::Answer(AntiEntropyResponse::Refused);
    }

    Reply::Merge(rows)
}

/// Ensures that no new version of a register in each partition gets a counter up to the given one. A stable context may
/// then cover that counter. `Merged` is the general answer for "done".
fn seal_registers(pair: &ReplicaPair<'_>, counters: Vec<(PartitionId, u64)>) -> AntiEntropyResponse {
    for (partition, upto) in counters {
        if pair.store.registers().seal(partition, upto).is_err() {
            return AntiEntropyResponse::Refused;
        }
    }

    AntiEntropyResponse::Merged
}

/// Returns the stable contexts of these partitions: the writes that every replica has seen.
fn stable_contexts(pair: &ReplicaPair<'_>, partitions: &[PartitionId], their_replication: u64) -> AntiEntropyResponse {
    let contexts: Vec<_> = partitions.iter().map(|partition| stable_context(pair, *partition)).collect();

    // The other node drops a version that the context covers and this node lacks, because it must have been replaced or
    // reaped. That is right only if this node stores the version's bucket. So both must agree on every bucket's N, of
    // which `replication` is a hash.
    //
    // If they disagree, the answer is the error `NotInstalled`. With empty contexts instead, the other node would
    // continue, and keep versions that were replaced here.
    if their_replication != pair.replication && contexts.iter().any(|context| !context.seen.is_empty()) {
        return AntiEntropyResponse::NotInstalled;
    }

    AntiEntropyResponse::StableContexts(contexts)
}

/// The stable context of a partition, or an empty one if this node may lack some of the writes that it covers.
fn stable_context(pair: &ReplicaPair<'_>, partition: PartitionId) -> StableContext {
    let context = pair.store.stability().context(partition);
    // A node that does not serve the partition's reads may still be copying it.
    let has_all_writes = pair.reads_from_this(partition) && is_complete(pair, partition);

    if has_all_writes { (*context).clone() } else { StableContext::default() }
}

/// Accepts the contexts that the replicas have agreed on, unless something has changed here since the agreement began.
fn join_stable(
    pair: &ReplicaPair<'_>,
    contexts: Vec<(PartitionId, StableContext)>,
    configuration: Configuration,
    instance: ActorId,
) -> Reply {
    // A configuration is the topology's epoch and a hash of every bucket's N. They determine the replicas of each key.
    if configuration != pair.configuration() {
        return Reply::Answer(AntiEntropyResponse::Refused);
    }

    // A node takes a new storage instance whenever it may have lost writes. So if its instance has changed, it may no
    // longer have what it reported. `instances[0]` is the one under which it writes as a replica.
    let (instances, _) = pair.store.stability().counters_used();
    if instances[0] != instance {
        return Reply::Answer(AntiEntropyResponse::Refused);
    }

    let has_all_writes =
        contexts.iter().all(|&(partition, _)| is_complete(pair, partition) && pair.reads_from_this(partition));
    if !has_all_writes {
        return Reply::Answer(AntiEntropyResponse::Refused);
    }

    let (_, replication) = configuration;
    Reply::JoinStable(contexts, replication)
}

/// Whether the encoded object `candidate` contains anything that `existing` lacks. Either may be a summary, and
/// `existing` is empty if there is no object.
fn adds_to(candidate: &Bytes, existing: &Bytes) -> bool {
    match (Object::decode(candidate), Object::decode(existing)) {
        (Ok(candidate), Ok(existing)) => !existing.dominates(&candidate),
        (Ok(_), Err(_)) => true,
        (Err(_), _) => false,
    }
}

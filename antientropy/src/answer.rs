//! The answering side of an exchange. It keeps no state between two questions.

use bytes::Bytes;
use rondo_ring::{Epoch, NodeId, PartitionId};
use rondo_storage::store::{PartitionSyncStatus, RowPart, StableContext, StoreError};
use rondo_storage::versions::Object;

use crate::compare::{Pair, Roots, digests};
use crate::listing::{self, Listing};
use crate::question::{
    Answer, DIGESTS_MAX, Group, LARGE_PAGE, Question, ROWS_MAX, SPANS_MAX, Span, VALUES_BYTES_MAX, ValueRequest, packed,
};
use crate::transfer::pass;

/// What the caller must do for a question.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    /// Send this answer.
    Answer(Answer),
    /// Merge these rows durably, then answer with [`Answer::Merged`], or with [`Answer::Refused`] if that fails. See also
    /// [`Answer::Changed`].
    Merge(Vec<(Bytes, Bytes)>),
    /// Start an exchange with the asking node soon, and answer with [`Answer::Starting`].
    StartExchange,
    /// Read the store's counters, wait until all earlier writes are done, and answer with
    /// [`standing`](crate::stability::standing) for these partitions.
    Standing(Vec<PartitionId>),
    /// Run a [`Round::complete`](crate::Round::complete) with this node. Answer with [`Answer::Merged`] if it succeeds and
    /// the other node's data is complete, or else with [`Answer::Refused`].
    CompleteRound(NodeId, Vec<PartitionId>),
    /// Join these stable contexts, then answer with [`Answer::Merged`], or with [`Answer::Refused`] if that fails. Read the
    /// [`stable_moment`](rondo_storage::store::Stability::moment), then check that [`Pair::replication`] is still this.
    JoinStable(Vec<(PartitionId, StableContext)>, u64),
}

/// Answers a question of the other node in the pair. Reads from the disk. Refuses to hand over a partition: only
/// [`reply_installed`] can tell whether it may.
pub fn reply(pair: &Pair<'_>, question: Question) -> Reply {
    reply_installed(pair, Epoch(0), question)
}

/// Like [`reply`], for a node that has installed the topology `installed`: its store refuses operations that were
/// planned with older ones, and all that it accepted before are done. The view can be ahead of this.
pub fn reply_installed(pair: &Pair<'_>, installed: Epoch, question: Question) -> Reply {
    let count = pair.view.partitions().get();
    let answer = match question {
        question if question.partitions().iter().any(|partition| partition.0 >= count) => Answer::Refused,
        Question::Leaves { since, .. }
        | Question::Rows { since, .. }
        | Question::ManyRows { since, .. }
        | Question::Rounds { since, .. }
            if installed < since =>
        {
            Answer::NotInstalled
        }
        Question::Rounds { partition, .. }
            if pair.store.recovery().sync_status(partition) != PartitionSyncStatus::Complete =>
        {
            Answer::Recovering
        }
        Question::Rounds { partition, .. } => Answer::Rounds(pair.store.registers().promises(partition)),
        Question::Leaves { partition, .. } => leaves(pair, partition),
        Question::Rows { spans, after, .. } => rows(pair, &spans, after, 1),
        Question::ManyRows { spans, after, .. } => rows(pair, &spans, after, LARGE_PAGE),
        Question::Offer(offered) => lacking(pair, &offered),
        Question::Keep(rows) if rows.iter().all(|(row, _)| pair.takes_row(row)) => return Reply::Merge(rows),
        Question::Keep(_) => Answer::Refused,
        Question::Compare { hash, .. } => {
            let roots = Roots::of(pair.store, &pair.partitions());
            if roots.hash() == hash { Answer::Same } else { roots.to_answer() }
        }
        Question::Digests(groups) => all_digests(pair, &groups),
        Question::Versions { spans, after, upto } => versions(pair, &spans, after.as_ref(), upto.as_ref()),
        Question::Values(wanted) => values(pair, &wanted),
        Question::Merge(mut rows) => {
            rows.retain(|(row, _)| pair.shares_row(row));
            return Reply::Merge(rows);
        }
        Question::StartExchange => return Reply::StartExchange,
        Question::Standing(partitions) => return Reply::Standing(partitions),
        Question::Seal(counters) => {
            let sealed =
                counters.into_iter().try_for_each(|(partition, upto)| pair.store.registers().seal(partition, upto));
            sealed.map_or(Answer::Refused, |()| Answer::Merged)
        }
        Question::CompleteRound { peer, partitions } => return Reply::CompleteRound(peer, partitions),
        Question::StableContexts { partitions, replication } => {
            let contexts: Vec<_> = partitions.iter().map(|partition| stable_context(pair, *partition)).collect();
            // The other node must know which buckets this one owns. It must not go on without the contexts either.
            let is_usable = replication == pair.replication || contexts.iter().all(|context| context.seen.is_empty());
            if is_usable { Answer::StableContexts(contexts) } else { Answer::NotInstalled }
        }
        Question::JoinStable { contexts, configuration, instance } if configuration == pair.configuration() => {
            let (instances, _) = pair.store.stability().counters_used();
            let can_join = |(partition, _): &(PartitionId, _)| {
                pair.store.recovery().sync_status(*partition) == PartitionSyncStatus::Complete && pair.owns(*partition)
            };
            if instances[0] == instance && contexts.iter().all(can_join) {
                return Reply::JoinStable(contexts, configuration.1);
            }
            Answer::Refused
        }
        Question::JoinStable { .. } => Answer::Refused,
    };
    Reply::Answer(answer)
}

/// What this node has seen of a partition, or nothing if it may lack some of it.
fn stable_context(pair: &Pair<'_>, partition: PartitionId) -> StableContext {
    let context = pair.store.stability().context(partition);
    let is_whole =
        pair.owns(partition) && pair.store.recovery().sync_status(partition) == PartitionSyncStatus::Complete;
    if is_whole { (*context).clone() } else { StableContext::default() }
}

fn all_digests(pair: &Pair<'_>, groups: &[Group]) -> Answer {
    let count =
        |group: &Group| group.nodes.len().saturating_mul(1_usize.checked_shl(group.below.into()).unwrap_or(usize::MAX));
    if groups.iter().map(count).fold(0, usize::saturating_add) > DIGESTS_MAX || groups.len() > DIGESTS_MAX {
        return Answer::Refused;
    }
    // Check trust after the digests were computed, so that digests of data that was lost before are not sent.
    let is_whole = |group: &Group| pair.store.recovery().sync_status(group.partition) == PartitionSyncStatus::Complete;
    let of = |group: &Group| {
        pair.shares(group.partition).then(|| digests(pair.store, group)).flatten().filter(|_| is_whole(group))
    };
    Answer::Digests(groups.iter().map(|group| of(group).map(|digests| packed(&digests))).collect())
}

fn versions(pair: &Pair<'_>, spans: &[Span], after: Option<&Bytes>, upto: Option<&Bytes>) -> Answer {
    if spans.len() > SPANS_MAX || !spans.iter().all(|span| pair.shares(span.partition)) {
        return Answer::Refused;
    }
    match listing::list(pair, spans, after, upto) {
        Ok(Listing { rows, upto, sync_status }) => Answer::Versions { rows, upto, sync_status },
        Err(_) => Answer::Refused,
    }
}

fn values(pair: &Pair<'_>, wanted: &[ValueRequest]) -> Answer {
    if wanted.is_empty() || wanted.len() > ROWS_MAX {
        return Answer::Refused;
    }

    pair.store.prefetch(wanted.iter().map(|request| &request.row), RowPart::Whole);

    let (mut rows, mut bytes, mut examined) = (Vec::new(), 0, 0);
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
            Err(_) => return Answer::Refused,
        }
    }
    Answer::Values { rows, examined }
}

/// The leaves of a partition that changes hands. The asking node may own it no longer.
fn leaves(pair: &Pair<'_>, partition: PartitionId) -> Answer {
    if !pair.is_in_table(pair.view.this(), partition) {
        return Answer::Refused;
    }
    let leaves = pair.store.merkle().leaves(partition);
    let leaves = leaves.filter(|_| pair.store.recovery().sync_status(partition) == PartitionSyncStatus::Complete);
    Answer::Digests(vec![leaves.map(|leaves| packed(&leaves))])
}

/// Rows that the asking node copies from this one.
fn rows(pair: &Pair<'_>, spans: &[Span], after: Option<Bytes>, pages: usize) -> Answer {
    if spans.len() > SPANS_MAX || !spans.iter().all(|span| pair.is_in_table(pair.peer, span.partition)) {
        return Answer::Refused;
    }
    let page = pass::read(pair.store, spans, after, pages, |row| pair.hands_over_row(row));
    // Check this last, so that data lost while the page was read is taken into account.
    let is_whole = |span: &Span| pair.store.recovery().sync_status(span.partition) == PartitionSyncStatus::Complete;
    match page {
        Ok((page, 0)) if spans.iter().all(is_whole) => Answer::Rows(page),
        Ok(_) | Err(StoreError::Damaged) => Answer::Recovering,
        Err(_) => Answer::Refused,
    }
}

/// The offered rows that contain anything that is missing here. All of them must belong here, unless every replica gets the offer.
fn lacking(pair: &Pair<'_>, offered: &[ValueRequest]) -> Answer {
    let belongs = |offer: &ValueRequest| pair.takes_row(&offer.row);
    if offered.len() > ROWS_MAX || !(pair.is_peer_forgotten() || offered.iter().all(belongs)) {
        return Answer::Refused;
    }

    pair.store.prefetch(offered.iter().map(|offer| &offer.row), RowPart::Whole);

    let is_lacking = |offer: &ValueRequest| match pair.store.row(&offer.row) {
        Ok(Some(held)) => adds_to(&offer.summary, &held),
        // A row that cannot be read is replaced.
        Ok(None) | Err(_) => true,
    };
    let indexes =
        offered.iter().zip(0..).filter(|(offer, _)| belongs(offer) && is_lacking(offer)).map(|(_, index)| index);
    Answer::Lacking(indexes.collect())
}

/// Whether the object contains anything that is missing in `summary`.
fn adds_to(envelope: &Bytes, summary: &Bytes) -> bool {
    match (Object::decode(envelope), Object::decode(summary)) {
        (Ok(here), Ok(there)) => !there.dominates(&here),
        (Ok(_), Err(_)) => true,
        (Err(_), _) => false,
    }
}

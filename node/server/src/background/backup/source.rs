//! The replica that a partition is copied from. It first fetches what the other replicas have, and the hints that are kept
//! for them. Then any write that a majority has acknowledged before is among its rows.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_antientropy::RoundOutcome;
use rondo_api::backup::{LiveCount, Page, PageRequest, PageRow};
use rondo_coordinator::Conversion;
use rondo_host::spawn_blocking;
use rondo_ring::view::NodeList;
use rondo_ring::{Liveness, NodeId, PartitionId, ReplicationFactor, Token, View};
use rondo_storage::Key;
use rondo_storage::engine::Durability;
use rondo_storage::store::{Merkle, PartitionSyncStatus, Store, StoreError};
use rondo_storage::versions::Object;
use serde::{Deserialize, Serialize};

use super::gaps::{common_replicas, is_in, replicas};
use super::marks::meets_every_majority;
use super::snapshot::Part;
use super::{BackupError, Backups, PAGE_LIMIT, Question, interrupted, name_of, others};
use crate::background::merge::{self, Sender};
use crate::background::usage::BucketUsage;
use crate::catalogue::buckets::Buckets;

/// Maximum number of rows in a page.
const ROWS_MAX: usize = 4_096;
/// Size of the rows after which a page ends, in bytes. The last row may exceed it.
pub(super) const BYTES_MAX: usize = 512 << 10;
/// Why a node sends no rows during a conversion. The bucket lacks keys then, and a backup without them would look complete.
const CONVERTING: &str = "sends no rows while a bucket is being converted (see `rondo status`)";

/// Where the next page of hints begins: the node that they are kept for, and the last row.
pub(super) type HintCursor = (NodeId, Bytes);

/// A page of hints, as rows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HintedRows {
    /// Row key and envelope.
    rows: Vec<(Bytes, Bytes)>,
    /// `None`: there are no more.
    next: Option<HintCursor>,
}

/// The rows of a page, as they are stored.
#[derive(Default)]
pub(super) struct Scanned {
    /// Row key and envelope.
    pub(super) rows: Vec<(Bytes, Bytes)>,
    /// See [`Page::next`].
    next: Option<Bytes>,
}

impl Scanned {
    /// Leaves the rows from this place on to the next page.
    pub(super) fn end_before(&mut self, place: usize) {
        self.rows.truncate(place);
        self.next = Some(self.rows.last().expect("invariant: a page that ends early has a row").0.clone());
    }
}

impl Backups {
    /// Returns a page of this node's rows.
    pub(super) async fn own_page(
        self: &Arc<Self>,
        partition: PartitionId,
        request: PageRequest,
    ) -> Result<Bytes, BackupError> {
        let view = self.view()?;
        let page = self.unless_disk_hangs(self.make_page(partition, request)).await;
        page.unwrap_or_else(|| Err(interrupted(&view, partition, view.this(), "has a disk that hangs")))
    }

    /// Before the first page of a partition, this node catches up with the other replicas.
    async fn make_page(self: &Arc<Self>, partition: PartitionId, request: PageRequest) -> Result<Bytes, BackupError> {
        let view = self.view()?;
        let Ok(_permit) = self.pages.try_acquire() else {
            return Err(interrupted(&view, partition, view.this(), "is busy with other backups"));
        };
        let converted_us = self.parts.buckets.last_conversion_us();
        if converted_us.is_none() {
            return Err(interrupted(&view, partition, view.this(), CONVERTING));
        }

        let without = &request.without.clone();
        let with_part = |id| Ok((id, self.part_for(id, partition).ok_or(BackupError::SnapshotLost)?));
        let snapshot = request.snapshot.map(with_part).transpose()?;
        if request.source.is_none() {
            self.check_whole(&view, partition, without)?;
            let complete = self.catch_up(&view, &[partition], without).await?;
            self.check_replicas(&view, partition, &complete[&partition], without)?;
            // Without some regions, the replicas that suffice for other buckets may lack a write of a register.
            let is_met = |replicas: &NodeList| meets_every_majority(replicas, |it| complete[&partition].contains(&it));
            if snapshot.is_some() && !self.replicas_of_registers(&view, partition).iter().all(is_met) {
                return Err(BackupError::SnapshotLost);
            }
        }
        self.parts.anti_entropy.pace.before_page(Duration::ZERO).await;
        let page = self.read_page(&view, partition, request, snapshot).await;
        // Check this last, so that rows that were lost or removed meanwhile are not missed.
        self.check_whole(&view, partition, without)?;
        if self.parts.buckets.last_conversion_us() != converted_us {
            return Err(interrupted(&view, partition, view.this(), CONVERTING));
        }
        page
    }

    async fn read_page(
        self: &Arc<Self>,
        view: &Arc<View>,
        partition: PartitionId,
        request: PageRequest,
        snapshot: Option<(u64, Arc<Part>)>,
    ) -> Result<Bytes, BackupError> {
        const ENDS: &str = "invariant: the read does not panic and is not cancelled";
        let unreadable =
            |error: StoreError| interrupted(view, partition, view.this(), &format!("cannot read its rows: {error}"));
        let (store, planned) = (self.parts.store.clone(), view.clone());
        let scanning = spawn_blocking(move || Ok((scan(&store, &planned, partition, &request)?, request)));
        let (mut scanned, request) = scanning.await.expect(ENDS).map_err(unreadable)?;
        if let Some(snapshot) = snapshot {
            scanned = self.rewind(snapshot, partition, scanned).await?;
        }
        let (store, buckets, planned) = (self.parts.store.clone(), self.parts.buckets.clone(), view.clone());
        let encoding =
            spawn_blocking(move || Ok(to_page(&store, &buckets, &planned, &request, scanned)?.encode().into()));
        encoding.await.expect(ENDS).map_err(unreadable)
    }

    /// Those of the partitions in which this node owns the rows of every bucket, `without` some regions, and its reads count.
    pub(super) fn whole(&self, partitions: &[PartitionId], without: &[String]) -> Vec<PartitionId> {
        let Ok(view) = self.view() else { return Vec::new() };
        let (factors, untrusted) = (self.parts.buckets.in_force(), self.parts.store.recovery().untrusted());
        let is_whole = |partition: &PartitionId| {
            partition.0 < view.partitions().get()
                && untrusted.binary_search(partition).is_err()
                && common_replicas(&view, *partition, &factors, without).contains(&view.this())
        };
        partitions.iter().copied().filter(is_whole).collect()
    }

    fn check_whole(&self, view: &View, partition: PartitionId, without: &[String]) -> Result<(), BackupError> {
        match self.whole(&[partition], without).is_empty() {
            true => Err(interrupted(view, partition, view.this(), "does not have all of its rows at the moment")),
            false => Ok(()),
        }
    }

    /// Runs one round with each other replica. Returns for each partition the replicas whose writes this node has then.
    pub(super) async fn catch_up(
        &self,
        view: &View,
        partitions: &[PartitionId],
        without: &[String],
    ) -> Result<BTreeMap<PartitionId, Vec<NodeId>>, BackupError> {
        let others = Vec::from_iter(others(view).into_iter().filter(|node| !is_in(view, without, *node)));
        // A hint that is delivered in the meantime is among the rows of a replica, which are fetched later.
        for node in others.iter().copied().chain([view.this()]) {
            self.take_hints(view, node, partitions).await?;
        }
        let mut complete = BTreeMap::from_iter(partitions.iter().map(|&partition| (partition, vec![view.this()])));
        let n_max = self.parts.buckets.n_max();
        for replica in others {
            let is_shared =
                |partition: &PartitionId| view.placement_of(*partition, n_max).read_set().contains(&replica);
            let shared = Vec::from_iter(partitions.iter().copied().filter(is_shared));
            // A replica that may have lost acknowledged writes says nothing about them.
            let has_all = |round: RoundOutcome| round.succeeded && round.sync_status == PartitionSyncStatus::Complete;
            if !shared.is_empty()
                && self.parts.anti_entropy.round_about(replica, shared.clone()).await.is_some_and(has_all)
            {
                shared.into_iter().for_each(|partition| complete.entry(partition).or_default().push(replica));
            }
        }
        Ok(complete)
    }

    /// Fails unless these replicas have every write that a majority has acknowledged, in buckets of any N. `without` some regions,
    /// it is enough to have those of a majority in each of the others.
    pub(super) fn check_replicas(
        &self,
        view: &View,
        partition: PartitionId,
        complete: &[NodeId],
        without: &[String],
    ) -> Result<(), BackupError> {
        let suffice =
            |of: &[NodeId]| of.iter().filter(|replica| complete.contains(replica)).count() >= needed(of.len());
        let lacking = self.parts.buckets.in_force().into_iter().find(|&n| {
            let (all, left) = (view.placement_of(partition, n).read_set(), replicas(view, partition, n, without));
            let mut regions = left.chunk_by(|one, other| view.region(*one) == view.region(*other));
            !(suffice(all) || left.len() < all.len() && regions.all(suffice))
        });
        lacking.map_or(Ok(()), |n| Err(self.too_few(view, partition, n, complete)))
    }

    pub(super) fn too_few(
        &self,
        view: &View,
        partition: PartitionId,
        n: ReplicationFactor,
        complete: &[NodeId],
    ) -> BackupError {
        let replicas = view.placement_of(partition, n).read_set();
        let missing =
            replicas.iter().filter(|replica| !complete.contains(replica)).map(|&replica| name_of(view, replica));
        BackupError::TooFewReplicas {
            partition: partition.0,
            n: n.get(),
            needed: needed(replicas.len()),
            missing: missing.collect(),
        }
    }

    /// Merges the hints that a member keeps for the replicas of these partitions. In a sloppy quorum, a hint can be the only
    /// copy of an acknowledged write that is left.
    async fn take_hints(&self, view: &View, node: NodeId, mut partitions: &[PartitionId]) -> Result<(), BackupError> {
        let mut from = None;
        while let Some(&partition) = partitions.first() {
            let Some((done, HintedRows { mut rows, next })) = self.hints_of(view, node, partitions, from).await else {
                if self.view()?.liveness(node) == Liveness::Down {
                    break;
                }
                return Err(interrupted(view, partition, node, "did not report which hints it holds"));
            };
            rows.retain(|(row, _)| is_owned(&self.parts.buckets, view, row));
            if !rows.is_empty()
                && merge::merge_rows(&self.parts.store, rows, Sender::Any, Durability::Fsync).await.is_none()
            {
                return Err(interrupted(view, partition, view.this(), "cannot store the hints of other nodes"));
            }
            (partitions, from) = (partitions.get(done..).unwrap_or_default(), next);
        }
        Ok(())
    }

    async fn hints_of(
        &self,
        view: &View,
        node: NodeId,
        partitions: &[PartitionId],
        from: Option<HintCursor>,
    ) -> Option<(usize, HintedRows)> {
        match *partitions {
            _ if node == view.this() => self.own_hints(partitions.to_vec(), from).await,
            // Every release knows this question.
            [only] => {
                let page = self.ask::<Option<HintedRows>>(node, &Question::Hints(only, from), PAGE_LIMIT).await??;
                Some((page.next.is_none().into(), page))
            }
            _ => self.ask(node, &Question::ManyHints(partitions.to_vec(), from), PAGE_LIMIT).await?,
        }
    }

    /// Returns a page of the hints that this node keeps, as [`many_hints`] does. `None` if they cannot be read.
    pub(super) async fn own_hints(
        &self,
        partitions: Vec<PartitionId>,
        from: Option<HintCursor>,
    ) -> Option<(usize, HintedRows)> {
        let (count, store) = (self.view().ok()?.partitions(), self.parts.store.clone());
        let ranges = Vec::from_iter(partitions.into_iter().map(|partition| count.tokens(partition)));
        spawn_blocking(move || many_hints(&store, &ranges, from).ok()).await.ok().flatten()
    }
}

/// False for a row of a bucket that this node does not own. It lives in an absent region, and would miss deletes here.
pub(super) fn is_owned(buckets: &Buckets, view: &View, row: &Bytes) -> bool {
    let owns = |key: Key| view.placement(key.token(), buckets.quorums(view, key.bucket()).n).takes_writes(view.this());
    Key::from_row(row.clone()).map_or(true, owns)
}

/// How many of a key's replicas must answer, so that one of them has every write that a majority has acknowledged.
fn needed(replicas: usize) -> usize {
    replicas.div_ceil(2)
}

/// Reads the rows of the page that was asked for.
fn scan(store: &Store, view: &View, partition: PartitionId, request: &PageRequest) -> Result<Scanned, StoreError> {
    let (first, last) = view.partitions().tokens(partition);
    let after = Some(&request.after[..]).filter(|after| !after.is_empty());
    let begin = after.map_or(first, token_of);
    if begin < first || begin > last {
        return Ok(Scanned::default());
    }
    let upto = request.known_upto.map_or(last, Token).clamp(begin, last);
    let scan = store.scan_tokens((first, upto), after, ROWS_MAX, BYTES_MAX)?;
    if scan.damaged > 0 {
        // Another replica may have these rows, and a backup without them would look complete.
        return Err(StoreError::Damaged);
    }
    let next = match scan.last.filter(|_| !scan.complete) {
        None if upto < last => Some(behind(upto)),
        next => next,
    };
    Ok(Scanned { rows: scan.rows, next })
}

/// Counts the rows, and leaves out those that the backup has already.
fn to_page(
    store: &Store,
    buckets: &Buckets,
    view: &View,
    request: &PageRequest,
    scan: Scanned,
) -> Result<Page, StoreError> {
    let (mut usage, now_us) = (BTreeMap::<String, BucketUsage>::new(), store.clock().now_us());
    let (mut rows, mut digest, mut has_commit) = (Vec::with_capacity(scan.rows.len()), 0, false);
    let is_wanted = |(row, _): &(Bytes, Bytes)| request.without.is_empty() || is_owned(buckets, view, row);
    for (row, envelope) in scan.rows.into_iter().filter(is_wanted) {
        // The scan has checked the envelope, and the store checks row keys before it writes them.
        let (Ok(key), Ok(object)) = (Key::from_row(row.clone()), Object::decode_verified(&envelope)) else {
            return Err(StoreError::Damaged);
        };
        digest ^= Merkle::hash_of_row(&row, Object::digest(&envelope).unwrap_or_default());
        if Conversion::is_staging_bucket(key.bucket()) {
            continue;
        }

        let conflict = buckets.get(key.bucket()).conflict;
        match usage.get_mut(key.bucket()) {
            Some(usage) => usage.add_object(&object, now_us, conflict),
            None => usage.entry(key.bucket().into()).or_default().add_object(&object, now_us, conflict),
        }
        has_commit |= object.intent().is_some_and(|intent| intent.is_committed());
        // No restore needs an intent, and earlier releases could not read the row.
        let envelope = if object.intent().is_some() { object.without_intent().encode() } else { envelope };
        let id = (key.token().0, Object::digest(&envelope).unwrap_or_default());
        rows.push(match request.known.binary_search(&id) {
            Ok(_) => PageRow::Known(id),
            Err(_) => PageRow::New(row, envelope),
        });
    }
    let live = |BucketUsage { keys, bytes, .. }| LiveCount { keys, bytes };
    let buckets = usage.into_iter().map(|(name, usage)| (name, live(usage))).collect();
    let (source, is_from_snapshot) = (view.this().0, request.snapshot.is_some());
    Ok(Page { source, rows, next: scan.next, buckets, digest: Some(digest), has_commit, is_from_snapshot })
}

/// The token at the beginning of a row key.
fn token_of(row: &[u8]) -> Token {
    Token(row.first_chunk().map_or(0, |token| u64::from_be_bytes(*token)))
}

/// A text that follows all row keys with this token, and precedes those with the next one. The bucket behind a row
/// key's token is ASCII.
fn behind(token: Token) -> Bytes {
    [&token.0.to_be_bytes()[..], &[u8::MAX]].concat().into()
}

/// Returns the number of ranges that are done, and a page of their hints. Its cursor is in the next range.
fn many_hints(
    store: &Store,
    ranges: &[(Token, Token)],
    from: Option<HintCursor>,
) -> Result<(usize, HintedRows), StoreError> {
    let (mut done, mut bytes, mut page) = (0, 0, HintedRows { rows: Vec::new(), next: from });
    while done < ranges.len() && bytes < BYTES_MAX && page.rows.len() < ROWS_MAX {
        let HintedRows { rows, next } = hints(store, ranges[done], page.next)?;
        bytes += rows.iter().map(|(row, envelope)| row.len() + envelope.len()).sum::<usize>();
        done += usize::from(next.is_none());
        page.rows.extend(rows);
        page.next = next;
    }
    Ok((done, page))
}

fn hints(store: &Store, (first, last): (Token, Token), from: Option<HintCursor>) -> Result<HintedRows, StoreError> {
    let mut targets = store.hints().targets().ok_or(StoreError::Damaged)?;
    targets.sort_unstable();
    let begin = first.0.checked_sub(1).map(|before| behind(Token(before)));
    for target in targets {
        let after = match &from {
            Some((earlier, _)) if target < *earlier => continue,
            Some((current, after)) if target == *current => Some(after.clone()),
            _ => begin.clone(),
        };
        let page = store.hints().page(target, after.as_deref(), ROWS_MAX, BYTES_MAX)?;
        let hints = page.hints.into_iter().take_while(|hint| hint.key.token() <= last);
        let rows: Vec<_> = hints.map(|hint| (hint.key.row().clone(), hint.object)).collect();
        let has_more = !page.complete && page.last.as_deref().is_some_and(|row| token_of(row) <= last);
        let next = page.last.filter(|_| has_more);
        if next.is_some() || !rows.is_empty() {
            // The end of this node's hints is the beginning of those for the next one.
            return Ok(HintedRows { rows, next: Some((target, next.unwrap_or_else(|| behind(last)))) });
        }
    }
    Ok(HintedRows::default())
}

#[cfg(test)]
mod tests;

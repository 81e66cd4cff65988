//! Rewinds a page of a backup: replaces its registers with the versions that they had in a snapshot (B9).
//!
//! A *page* is a range of one partition's rows, which a replica sends to a backup in one response. A *snapshot* is the
//! state of all registers at a moment when no transaction was half done. Each member holds its own *part* of it: its
//! store at that moment.
//!
//! One part alone can lack a write that a majority already had. But after the snapshot, the replica that sends the page
//! has fetched every write that a majority has acknowledged. So it compares each register's current row with its own
//! part. Say replica A sends the page, and B is another replica:
//!
//! | current row on A | A's part | B's part | the page gets |
//! |---|---|---|---|
//! | v1 | v1 | not asked | v1 |
//! | v3 | v1 | v2 | v2 |
//! | v1 | no row | no row | no row |
//!
//! - In the first case, the row stays. If a majority had had a v2 in the snapshot, A would have fetched it since.
//! - In the other two, the row has changed. A cannot tell whether its part was behind, so it asks the other replicas
//!   for the row in their parts, and merges the versions.
//!
//! - Its current row equals the row in the replica's own part. Then no majority had a later version, and the row stays.
//! - The row has changed. The own part may have lagged behind, so the replica asks the other replicas for the row in
//!   their parts, and merges the versions.
//!
//! This file has both sides: `rewind_to_snapshot` asks, and `own_snapshot_rows` responds on the other replicas.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_host::spawn_blocking;
use rondo_ring::view::NodeList;
use rondo_ring::{Liveness, NodeId, PartitionId, View};
use rondo_simulation::{mutant, reached};
use rondo_storage::Key;
use rondo_storage::store::StoreError;
use rondo_storage::versions::{Generation, Object};
use tokio::task::JoinSet;

use super::SnapshotPart;
use crate::background::backup::marks::meets_every_majority;
use crate::background::backup::source::{BYTES_MAX, ScannedPage};
use crate::background::backup::{BackupError, BackupRequest, Backups, interrupted};
use crate::catalogue::buckets::Buckets;

/// Time limit for the rows of another replica, which may have to be read from disk.
const ROWS_LIMIT: Duration = Duration::from_secs(10);

/// A row key, and the digest of the version that the asking member has in its part of the snapshot.
pub(crate) type WantedRow = (Bytes, Option<u64>);
/// The response to a list of [`WantedRow`]s, in the same order. It may end early, but has at least one entry. An entry
/// is the envelope in the member's part, or `None` if the part lacks the row or has the same digest.
pub(crate) type DifferingRows = Vec<Option<Bytes>>;

/// A register that has changed since the snapshot.
struct ChangedRegister {
    /// Its index in the page.
    index: usize,
    /// The merged envelope from the parts that were read so far. `None` if none of them has the key.
    in_snapshot: Option<Bytes>,
}

/// The changed registers of a page, and their replicas at the time of the snapshot.
#[derive(Default)]
struct ChangedRegisters {
    rows: Vec<ChangedRegister>,
    /// One list of replicas for each N among the buckets of `rows`.
    replicas: BTreeSet<NodeList>,
}

impl Backups {
    /// This member's part of the snapshot `id`, if it can send the pages of a partition from it.
    pub(in crate::background::backup) fn part_for(&self, id: u64, partition: PartitionId) -> Option<Arc<SnapshotPart>> {
        let part = self.snapshots.lock().part(id)?;
        // Rare: a bucket was converted to another mode after the snapshot. That has replaced all its registers, so the
        // part is useless. (`self.parts` has the node's components, and has nothing to do with snapshots.)
        if part.converted_us != self.parts.buckets.last_conversion_us() {
            return None;
        }

        // This member must have been a replica in `part.view`, the cluster as it was at the snapshot. A later replica
        // may have copied the partition after some of the snapshot's keys were deleted and reaped, and would not know
        // of those keys.
        let was_replica = |replicas: NodeList| replicas.contains(&part.view.this());
        let can_send = self.replicas_of_registers(&part.view, partition).into_iter().any(was_replica);
        can_send.then_some(part)
    }

    /// The replicas of a partition, for each N that a linearizable bucket has.
    pub(in crate::background::backup) fn replicas_of_registers(
        &self,
        view: &View,
        partition: PartitionId,
    ) -> Vec<NodeList> {
        let registers = self.parts.buckets.by_quorums(view).into_keys().filter(|quorums| quorums.is_linearizable);
        registers.map(|quorums| quorums.placement(view, partition).read_set().into()).collect()
    }

    /// Takes a page with the current rows, and returns it with its registers as the snapshot has them. If the old
    /// versions are too large, `end_before` cuts the page short and leaves the rest to the next page.
    pub(in crate::background::backup) async fn rewind_to_snapshot(
        self: &Arc<Self>,
        id: u64,
        part: Arc<SnapshotPart>,
        partition: PartitionId,
        mut scanned: ScannedPage,
    ) -> Result<ScannedPage, BackupError> {
        let view = self.view()?;
        let buckets = self.parts.buckets.clone();

        let comparing = spawn_blocking(move || {
            // An unreadable part counts as lost, so that the backup turns to another replica.
            let changed = part.changed_registers(&buckets, &mut scanned).map_err(|_| BackupError::SnapshotLost)?;
            Ok::<_, BackupError>((changed, scanned))
        });
        let (changed, mut scanned) = comparing.await.map_err(|_| BackupError::NotServing)??;
        let ChangedRegisters { mut rows, replicas } = changed;

        let wanted = rows.iter().map(|register| register.to_wanted_row(&scanned)).collect();
        let responses = self.ask_replicas(&view, partition, &replicas, BackupRequest::SnapshotRows(id, wanted)).await?;

        for differing in responses {
            // A response ends early if its rows are large. The page must then end before the first register that the
            // response lacks.
            if let Some(first_left_out) = rows.get(differing.len()) {
                scanned.end_before(first_left_out.index);
                rows.truncate(differing.len());
            }

            for (register, envelope) in rows.iter_mut().zip(differing) {
                register.merge(envelope).map_err(|_| BackupError::SnapshotLost)?;
            }
        }

        replace_registers(&mut scanned, rows);
        Ok(scanned)
    }

    /// Asks the other replicas, and collects responses until every majority includes this node or a replica that has
    /// responded. Each version that a majority had is then in one of their parts.
    ///
    /// With N = 3, one response is enough. If no register has changed, `replicas` is empty, and no request is sent.
    async fn ask_replicas(
        self: &Arc<Self>,
        view: &View,
        partition: PartitionId,
        replicas: &BTreeSet<NodeList>,
        request: BackupRequest,
    ) -> Result<Vec<DifferingRows>, BackupError> {
        let request = Arc::new(request);
        let is_live_peer = |node: &NodeId| *node != view.this() && view.liveness(*node) != Liveness::Down;
        let peers = BTreeSet::from_iter(replicas.iter().flatten().copied().filter(is_live_peer));

        let mut requests = JoinSet::new();
        for node in peers {
            let backups = self.clone();
            let request = request.clone();
            requests.spawn(rondo_host::task(async move {
                let response = backups.ask::<Option<DifferingRows>>(node, &request, ROWS_LIMIT).await;
                (node, response)
            }));
        }

        let mut responded = vec![view.this()];
        let mut responses = Vec::new();
        // The error if the responses do not suffice. `SnapshotLost` says that too few members still hold the snapshot.
        // It is replaced below if a replica does not respond, because the backup may then try again.
        let mut failure = BackupError::SnapshotLost;

        while !replicas.iter().all(|replicas| meets_every_majority(replicas, |node| responded.contains(&node))) {
            let Some(joined) = requests.join_next().await else { return Err(failure) };
            let Ok((node, response)) = joined else { continue };

            let Some(response) = response else {
                failure = interrupted(view, partition, node, "is not responding");
                continue;
            };

            // A member that sends no rows does not hold the snapshot.
            let differing = response.unwrap_or_default();
            if differing.is_empty() {
                continue;
            }

            responded.push(node);
            if mutant("trusts its own part of a snapshot") {
                continue;
            }
            responses.push(differing);
        }

        Ok(responses)
    }

    /// Answers [`BackupRequest::SnapshotRows`]. `None` if this member does not hold the snapshot, or cannot read it.
    pub(in crate::background::backup) async fn own_snapshot_rows(
        &self,
        id: u64,
        wanted: Vec<WantedRow>,
    ) -> Option<DifferingRows> {
        let part = self.snapshots.lock().part(id)?;
        spawn_blocking(move || part.differing(&wanted).ok()).await.ok()?
    }
}

impl SnapshotPart {
    /// Finds the registers of a page that differ from this part. Ends the page early if their old versions fill it.
    fn changed_registers(&self, buckets: &Buckets, scanned: &mut ScannedPage) -> Result<ChangedRegisters, StoreError> {
        let mut changes = ChangedRegisters::default();
        let mut bytes = 0;

        for (index, (row, current)) in scanned.rows.iter().enumerate() {
            if bytes >= BYTES_MAX {
                scanned.end_before(index);
                break;
            }

            let key = Key::from_row(row.clone()).map_err(|_| StoreError::Damaged)?;
            if !buckets.get(key.bucket()).is_linearizable() {
                continue;
            }

            let in_snapshot = self.registers.row(row)?;
            if in_snapshot.as_ref() != Some(current) {
                bytes += in_snapshot.as_ref().map_or(0, Bytes::len);

                let n = buckets.quorums(&self.view, key.bucket()).n;
                changes.replicas.insert(self.view.placement(key.token(), n).read_set().into());
                changes.rows.push(ChangedRegister { index, in_snapshot });
            }
        }

        Ok(changes)
    }

    /// Reads the wanted rows from this part, until they fill a page.
    fn differing(&self, wanted: &[WantedRow]) -> Result<DifferingRows, StoreError> {
        let mut differing = DifferingRows::new();
        let mut bytes = 0;

        for (row, digest) in wanted {
            let envelope = self.registers.row(row)?.filter(|envelope| Object::digest(envelope) != *digest);
            bytes += envelope.as_ref().map_or(0, Bytes::len);
            differing.push(envelope);
            if bytes >= BYTES_MAX {
                break;
            }
        }

        Ok(differing)
    }
}

impl ChangedRegister {
    fn to_wanted_row(&self, scanned: &ScannedPage) -> WantedRow {
        let (row, _) = &scanned.rows[self.index];
        let digest = self.in_snapshot.as_ref().and_then(|envelope| Object::digest(envelope));
        (row.clone(), digest)
    }

    /// Merges the envelope from another member's part, if that member has sent one.
    fn merge(&mut self, other: Option<Bytes>) -> Result<(), StoreError> {
        let Some(other) = other else { return Ok(()) };
        reached("parts of a snapshot that differ");

        let decode = |envelope: &Bytes| Object::decode(envelope).map_err(|_| StoreError::Damaged);
        let mut merged = decode(&other)?;
        if let Some(own) = &self.in_snapshot {
            merged.merge(decode(own)?);
        }

        self.in_snapshot = Some(merged.encode());
        Ok(())
    }
}

/// Puts the old versions into the page, and removes the keys that were created after the snapshot.
fn replace_registers(scanned: &mut ScannedPage, changed: Vec<ChangedRegister>) {
    let mut changed = changed.into_iter().peekable();
    let current_rows = std::mem::take(&mut scanned.rows);

    for (index, (row, current)) in current_rows.into_iter().enumerate() {
        let Some(register) = changed.next_if(|register| register.index == index) else {
            scanned.rows.push((row, current));
            continue;
        };
        reached("rows from a snapshot");

        // The key stays in the page only if the snapshot has it in the current generation. A version of an earlier
        // generation belongs to a bucket that has been dropped since.
        if let Some(old) = register.in_snapshot
            && Generation::of(&old) >= Generation::of(&current)
        {
            scanned.rows.push((row, old));
        }
    }
}

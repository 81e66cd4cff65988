//! Replaces the registers in a page by their versions in a snapshot (B9).
//!
//! The replica that sends the page has caught up with the others since the snapshot was taken. So if one of its rows is still the
//! one in its own part of the snapshot, no majority had a later version. For any other row, its part may have lagged behind, and
//! it asks the other replicas for theirs.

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

use super::Part;
use crate::background::backup::marks::meets_every_majority;
use crate::background::backup::source::{BYTES_MAX, Scanned};
use crate::background::backup::{BackupError, Backups, Question, interrupted};
use crate::catalogue::buckets::Buckets;

/// Time limit for the rows of another replica, which may have to be read from disk.
const ROWS_LIMIT: Duration = Duration::from_secs(10);

/// A row key, and the digest of the version that the asking member has in its part of the snapshot.
pub(crate) type Wanted = (Bytes, Option<u64>);
/// For the first rows that were wanted, at least one: the envelope in the snapshot, if it exists and has another digest.
pub(crate) type Differing = Vec<Option<Bytes>>;

/// A register that has changed since the snapshot.
struct Changed {
    /// Its place in the page.
    place: usize,
    /// The latest version that the parts asked so far have.
    before: Option<Bytes>,
}

/// The changed registers of a page, and who owned them at the time of the snapshot.
#[derive(Default)]
struct Changes {
    rows: Vec<Changed>,
    /// One list for each N among their buckets.
    replicas: BTreeSet<NodeList>,
}

impl Backups {
    /// This member's part of a snapshot, if it can send the pages of a partition from it.
    pub(in crate::background::backup) fn part_for(&self, id: u64, partition: PartitionId) -> Option<Arc<Part>> {
        let part = self.snapshots.lock().part(id)?;
        if part.converted_us != self.parts.buckets.last_conversion_us() {
            return None;
        }

        // A later replica may have copied the partition from a member that has reaped some of its keys.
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

    /// Returns the rows with their registers as the snapshot has them. The page ends earlier if those are larger.
    pub(in crate::background::backup) async fn rewind(
        self: &Arc<Self>,
        (id, part): (u64, Arc<Part>),
        partition: PartitionId,
        mut scanned: Scanned,
    ) -> Result<Scanned, BackupError> {
        let (view, buckets) = (self.view()?, self.parts.buckets.clone());
        let comparing = spawn_blocking(move || Ok((part.changes(&buckets, &mut scanned)?, scanned)));
        let compared: Result<_, StoreError> = comparing.await.map_err(|_| BackupError::NotServing)?;
        let (Changes { mut rows, replicas }, mut scanned) = compared.map_err(|_| BackupError::SnapshotLost)?;

        let digest = |changed: &Changed| changed.before.as_ref().and_then(|envelope| Object::digest(envelope));
        let wanted = rows.iter().map(|changed| (scanned.rows[changed.place].0.clone(), digest(changed))).collect();
        for differing in self.ask_replicas(&view, partition, &replicas, Question::SnapshotRows(id, wanted)).await? {
            if let Some(unanswered) = rows.get(differing.len()) {
                scanned.end_before(unanswered.place);
                rows.truncate(differing.len());
            }
            for (changed, other) in rows.iter_mut().zip(differing) {
                changed.merge(other).map_err(|_| BackupError::SnapshotLost)?;
            }
        }
        replace(&mut scanned, rows);
        Ok(scanned)
    }

    /// Returns answers until they come from enough replicas that one of them has each version of a majority.
    async fn ask_replicas(
        self: &Arc<Self>,
        view: &View,
        partition: PartitionId,
        replicas: &BTreeSet<NodeList>,
        question: Question,
    ) -> Result<Vec<Differing>, BackupError> {
        let (mut asked, question) = (JoinSet::new(), Arc::new(question));
        let is_asked = |node: &NodeId| *node != view.this() && view.liveness(*node) != Liveness::Down;
        for node in BTreeSet::from_iter(replicas.iter().flatten().copied().filter(is_asked)) {
            let (backups, question) = (self.clone(), question.clone());
            asked.spawn(rondo_host::task(async move {
                (node, backups.ask::<Option<Differing>>(node, &question, ROWS_LIMIT).await)
            }));
        }
        let (mut answered, mut answers, mut failure) = (vec![view.this()], Vec::new(), BackupError::SnapshotLost);
        while !replicas.iter().all(|replicas| meets_every_majority(replicas, |node| answered.contains(&node))) {
            match asked.join_next().await {
                Some(Ok((node, Some(Some(differing))))) if !differing.is_empty() => {
                    answered.push(node);
                    answers.extend((!mutant("trusts its own part of a snapshot")).then_some(differing));
                }
                Some(Ok((node, None))) => failure = interrupted(view, partition, node, "is not responding"),
                // That member does not hold the snapshot.
                Some(_) => {}
                None => return Err(failure),
            }
        }
        Ok(answers)
    }

    /// Answers [`Question::SnapshotRows`]. `None` if this member does not hold the snapshot, or cannot read it.
    pub(in crate::background::backup) async fn own_snapshot_rows(
        &self,
        id: u64,
        wanted: Vec<Wanted>,
    ) -> Option<Differing> {
        let part = self.snapshots.lock().part(id)?;
        spawn_blocking(move || part.differing(&wanted).ok()).await.ok()?
    }
}

impl Part {
    /// Finds the registers of a page that differ from this part, and ends the page where their old versions exceed its size.
    fn changes(&self, buckets: &Buckets, scanned: &mut Scanned) -> Result<Changes, StoreError> {
        let (mut changes, mut bytes) = (Changes::default(), 0);
        for (place, (row, current)) in scanned.rows.iter().enumerate() {
            if bytes >= BYTES_MAX {
                scanned.end_before(place);
                break;
            }
            let key = Key::from_row(row.clone()).map_err(|_| StoreError::Damaged)?;
            if !buckets.get(key.bucket()).is_linearizable() {
                continue;
            }
            let before = self.registers.row(row)?;
            if before.as_ref() != Some(current) {
                bytes += before.as_ref().map_or(0, Bytes::len);
                let n = buckets.quorums(&self.view, key.bucket()).n;
                changes.replicas.insert(self.view.placement(key.token(), n).read_set().into());
                changes.rows.push(Changed { place, before });
            }
        }
        Ok(changes)
    }

    fn differing(&self, wanted: &[Wanted]) -> Result<Differing, StoreError> {
        let (mut differing, mut bytes) = (Differing::new(), 0);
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

impl Changed {
    fn merge(&mut self, other: Option<Bytes>) -> Result<(), StoreError> {
        let Some(other) = other else { return Ok(()) };
        reached("parts of a snapshot that differ");
        let decode = |envelope: &Bytes| Object::decode(envelope).map_err(|_| StoreError::Damaged);
        let mut merged = decode(&other)?;
        if let Some(own) = &self.before {
            merged.merge(decode(own)?);
        }
        self.before = Some(merged.encode());
        Ok(())
    }
}

/// Puts the old versions into the page, and removes the keys that were created after the snapshot.
fn replace(scanned: &mut Scanned, changed: Vec<Changed>) {
    let mut changed = changed.into_iter().peekable();
    let rewound = |(place, (row, current)): (usize, (Bytes, Bytes))| {
        let Some(Changed { before, .. }) = changed.next_if(|changed| changed.place == place) else {
            return Some((row, current));
        };
        reached("rows from a snapshot");
        // A version of an earlier generation belongs to a bucket that was dropped.
        Some((row, before.filter(|before| Generation::of(before) >= Generation::of(&current))?))
    };
    scanned.rows = std::mem::take(&mut scanned.rows).into_iter().enumerate().filter_map(rewound).collect();
}

//! Takes, keeps and drops this member's part of a snapshot of all linearizable buckets.
//!
//! A backup copies these buckets from a snapshot, so that it has all of a transaction or nothing of it (B9). The member
//! that the backup asks finds a moment at which no transaction is half done (`snapshot/taking.rs`). It does so by
//! sending every member a series of [`SnapshotStep`]s, which this file carries out. A member's *part* is its own store
//! at that moment. To take it, the member only *pins* its storage engine, which means that it keeps the present
//! memtable and tables readable. So a snapshot takes a few round trips however large the data is. `snapshot/rows.rs`
//! later reads rows from the parts.
//!
//! A part is not stored. The member drops it when the backup releases it or stops renewing it, or when the disk needs
//! the space.
//!
//! The response to a step is the member's `TransactionActivity`. A snapshot that succeeds at once has these steps:
//!
//! 1. `Look` finds the members that respond, so that no client waits for a hung one during the pause.
//! 2. `Pause` makes new transactions wait. The response says whether the member is free of running ones.
//! 3. `Take` pins the engine.
//! 4. `Look` shows whether a transaction has reached the member since step 2, from a node that missed the pause. If too
//!    many members have seen one, steps 3 and 4 are repeated.
//! 5. `Confirm` ends the pause. The backup then sends `Renew` while it copies, and `Release` at the end.

pub(crate) mod rows;
mod taking;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rondo_api::backup::Snapshot;
use rondo_coordinator::Now;
use rondo_host::spawn_blocking;
use rondo_ring::View;
use rondo_storage::store::RegisterSnapshot;
use serde::{Deserialize, Serialize};

use super::Backups;
use super::marks::is_quiet;

/// Maximum number of snapshots on a member. Each keeps a memtable in memory, and old tables on disk.
const SNAPSHOTS_MAX: usize = 3;
/// How long a snapshot waits for its confirmation.
const UNCONFIRMED_TTL: Duration = Duration::from_secs(5);
/// How often a member checks whether it should drop a snapshot.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What a member is asked to do about a snapshot. The response is an `Option<TransactionActivity>`. This is a wire
/// format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum SnapshotStep {
    /// Change nothing, and only report the member's [`TransactionActivity`].
    Look,
    /// Pause transactions that write.
    Pause,
    /// Take the member's part. A retry replaces the earlier part with this id.
    Take,
    /// End the pause, and serve rows from the snapshot.
    Confirm,
    /// Keep the snapshot for another [`Snapshot::LIFETIME`].
    Renew,
    /// End the pause, and drop the snapshot.
    Release,
}

/// What a member has seen of transactions. A transaction stores an *intent* in each of its keys until it is resolved.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct TransactionActivity {
    /// The epoch of the member's topology.
    epoch: u64,
    /// A number that changes whenever the member stores an intent of a transaction that writes. Two equal marks prove
    /// that it stored none in between. `None` if it has never stored one.
    mark: Option<u64>,
    /// Whether the member has no such intent now.
    is_quiet: bool,
}

/// This member's part of a snapshot.
pub(super) struct SnapshotPart {
    /// The pinned engine, from which the linearizable keys are read.
    registers: RegisterSnapshot,
    /// The replicas at the time of the snapshot. They hold its rows, wherever the partitions have moved since.
    view: Arc<View>,
    /// The [stamp of the last conversion](crate::Buckets::last_conversion_us) at that time. A conversion changes the
    /// mode of a bucket that has data. A later conversion makes the part useless, because it replaces all registers of
    /// its bucket.
    converted_us: Option<u64>,
}

/// The snapshots on this member, by id.
#[derive(Default)]
pub(super) struct Snapshots(BTreeMap<u64, HeldPart>);

/// A part, with the state that decides whether it is read and how long it is kept.
struct HeldPart {
    part: Arc<SnapshotPart>,
    /// Only a confirmed part is read. A `Take` can arrive late, when transactions run again, so that its part may have
    /// half of one. No `Confirm` follows such a `Take`.
    is_confirmed: bool,
    /// When the part is dropped, unless it is renewed.
    until: Now,
}

impl Snapshots {
    /// This member's part of a snapshot. `None` if it has none, or if the part is not confirmed.
    pub(super) fn part(&self, id: u64) -> Option<Arc<SnapshotPart>> {
        self.0.get(&id).filter(|held| held.is_confirmed).map(|held| held.part.clone())
    }
}

impl Backups {
    /// Carries out a step, and reports what this member has seen of transactions. `None` if this member is out of
    /// the snapshot: the step was `Release` or has failed, or the member's report could not be trusted.
    ///
    /// `self.parts` has the node's components, such as its store, and nothing to do with the parts of a snapshot.
    pub(super) async fn run_snapshot_step(
        self: &Arc<Self>,
        id: u64,
        step: SnapshotStep,
    ) -> Option<TransactionActivity> {
        match step {
            SnapshotStep::Look => {}
            // `holds` makes new transactions wait on this node. A pause also ends by itself after a short time.
            SnapshotStep::Pause => self.holds.pause(id),
            SnapshotStep::Take => self.take_part(id)?,
            SnapshotStep::Confirm => {
                self.holds.resume(id);
                self.snapshots.lock().0.get_mut(&id)?.is_confirmed = true;
                self.renew_snapshot(id)?;
            }
            SnapshotStep::Renew => self.renew_snapshot(id)?,
            SnapshotStep::Release => {
                self.holds.resume(id);
                let released = self.snapshots.lock().0.remove(&id);
                drop_aside(released).await;
                return None;
            }
        }

        self.transaction_status().await
    }

    /// Reports what this member has seen of transactions. `None` if it may lack writes that it has acknowledged, or
    /// cannot read its store.
    async fn transaction_status(&self) -> Option<TransactionActivity> {
        let store = self.parts.store.clone();
        let buckets = self.parts.buckets.clone();
        let view = self.view().ok()?;

        let reading = spawn_blocking(move || {
            // Read the mark first. In the other order, an intent stored between the two reads would go unnoticed: the
            // search would miss it, and the mark would not change again.
            let mark = store.registers().mark().ok()?;
            let is_quiet = is_quiet(&store, &buckets, &view).ok()?;

            // A partition is untrusted while it waits for a refill.
            let may_lack_writes = !store.recovery().untrusted().is_empty();
            if may_lack_writes {
                return None;
            }
            Some(TransactionActivity { epoch: view.topology().epoch().0, mark, is_quiet })
        });
        reading.await.ok()?
    }

    /// Pins the storage engine. `None` if that fails, or if this member already holds too many snapshots.
    fn take_part(self: &Arc<Self>, id: u64) -> Option<()> {
        let view = self.view().ok()?;
        let mut snapshots = self.snapshots.lock();

        let is_new = !snapshots.0.contains_key(&id);
        if is_new && snapshots.0.len() >= SNAPSHOTS_MAX {
            return None;
        }

        let converted_us = self.parts.buckets.last_conversion_us();
        let registers = self.parts.store.registers().snapshot().ok()?;
        let part = Arc::new(SnapshotPart { registers, view, converted_us });

        let until = self.parts.clock.now() + UNCONFIRMED_TTL;
        snapshots.0.insert(id, HeldPart { part, is_confirmed: false, until });

        if is_new {
            rondo_host::spawn(self.clone().drop_when_due(id));
        }
        Some(())
    }

    /// Extends the life of this member's part. `None` unless the part exists and is confirmed.
    fn renew_snapshot(&self, id: u64) -> Option<()> {
        let mut snapshots = self.snapshots.lock();
        let held = snapshots.0.get_mut(&id).filter(|held| held.is_confirmed)?;
        held.until = self.parts.clock.now() + Snapshot::LIFETIME;
        Some(())
    }

    /// Runs as long as a part exists, and drops it once it has expired or the disk needs its space. Clients' writes
    /// matter more than the backup.
    async fn drop_when_due(self: Arc<Self>, id: u64) {
        let is_kept = |held: &HeldPart| self.parts.clock.now() < held.until && !held.part.registers.needs_its_space();
        while self.snapshots.lock().0.get(&id).is_some_and(is_kept) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }

        let dropped = self.snapshots.lock().0.remove(&id);
        drop_aside(dropped).await;
    }
}

/// Drops a part on another thread, because closing the last handle of a removed file can wait for the disk.
async fn drop_aside(held: Option<HeldPart>) {
    if let Some(held) = held {
        drop(spawn_blocking(move || drop(held)).await);
    }
}

//! A snapshot of all linearizable buckets, from which a backup copies them (B9). This file is the part of one member.
//!
//! `taking.rs` finds a moment at which no transaction is half done, and each member then pins its storage engine. That takes a few
//! round trips, however large the data is. `rows.rs` later reads rows from the members that hold the snapshot.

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
const UNCONFIRMED_LIFETIME: Duration = Duration::from_secs(5);
/// How often a member checks whether it should drop a snapshot.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What a member is asked to do about the snapshot with an id. The answer is an `Option<Standing>`. This is a wire format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Step {
    /// Only answer.
    Look,
    /// Pause transactions that write.
    Pause,
    /// Take the snapshot, in place of an earlier one with this id.
    Take,
    /// End the pause, and serve rows from the snapshot.
    Confirm,
    /// Keep the snapshot for another lifetime.
    Renew,
    /// End the pause, and drop the snapshot.
    Release,
}

/// What a member has seen of transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Standing {
    /// The epoch of its topology.
    epoch: u64,
    /// Changes whenever it stores an intent that changes keys.
    mark: Option<u64>,
    /// Whether it has no such intent now.
    is_quiet: bool,
}

/// This member's part of a snapshot.
pub(super) struct Part {
    registers: RegisterSnapshot,
    /// The replicas at the time of the snapshot. They hold its rows, wherever the partitions have moved since.
    view: Arc<View>,
    /// The [stamp](crate::Buckets::last_conversion_us) at that time. A conversion replaces all registers of its bucket.
    converted_us: Option<u64>,
}

/// The snapshots on this member, by id.
#[derive(Default)]
pub(super) struct Snapshots(BTreeMap<u64, Held>);

struct Held {
    part: Arc<Part>,
    /// A request to take a snapshot can arrive late, when transactions run again. Such a snapshot is never confirmed.
    is_confirmed: bool,
    until: Now,
}

impl Snapshots {
    /// `None` unless this member holds the snapshot.
    pub(super) fn part(&self, id: u64) -> Option<Arc<Part>> {
        self.0.get(&id).filter(|held| held.is_confirmed).map(|held| held.part.clone())
    }
}

impl Backups {
    /// Carries out a step. `None` if this member takes no further part in the snapshot.
    pub(super) async fn own_step(self: &Arc<Self>, id: u64, step: Step) -> Option<Standing> {
        match step {
            Step::Look => {}
            Step::Pause => self.holds.pause(id),
            Step::Take => self.pin(id)?,
            Step::Confirm => {
                self.holds.resume(id);
                self.snapshots.lock().0.get_mut(&id)?.is_confirmed = true;
                self.prolong(id)?;
            }
            Step::Renew => self.prolong(id)?,
            Step::Release => {
                self.holds.resume(id);
                let released = self.snapshots.lock().0.remove(&id);
                drop_aside(released).await;
                return None;
            }
        }
        self.standing().await
    }

    /// `None` if this member may lack writes that it has acknowledged, or cannot read its store.
    async fn standing(&self) -> Option<Standing> {
        let (store, buckets, view) = (self.parts.store.clone(), self.parts.buckets.clone(), self.view().ok()?);
        let reading = spawn_blocking(move || {
            // The mark comes first. Otherwise it could be that of a commit which the search for intents has missed.
            let mark = store.registers().mark().ok()?;
            let is_quiet = is_quiet(&store, &buckets, &view).ok()?;
            let standing = Standing { epoch: view.topology().epoch().0, mark, is_quiet };
            store.recovery().untrusted().is_empty().then_some(standing)
        });
        reading.await.ok()?
    }

    fn pin(self: &Arc<Self>, id: u64) -> Option<()> {
        let (view, mut snapshots) = (self.view().ok()?, self.snapshots.lock());
        let is_new = !snapshots.0.contains_key(&id);
        if is_new && snapshots.0.len() >= SNAPSHOTS_MAX {
            return None;
        }
        let converted_us = self.parts.buckets.last_conversion_us();
        let part = Arc::new(Part { registers: self.parts.store.registers().snapshot().ok()?, view, converted_us });
        let until = self.parts.clock.now() + UNCONFIRMED_LIFETIME;
        snapshots.0.insert(id, Held { part, is_confirmed: false, until });
        if is_new {
            rondo_host::spawn(self.clone().drop_when_due(id));
        }
        Some(())
    }

    fn prolong(&self, id: u64) -> Option<()> {
        let mut snapshots = self.snapshots.lock();
        let held = snapshots.0.get_mut(&id).filter(|held| held.is_confirmed)?;
        held.until = self.parts.clock.now() + Snapshot::LIFETIME;
        Some(())
    }

    /// Drops a snapshot that was not renewed, or whose space the disk needs. Clients' writes matter more than the backup.
    async fn drop_when_due(self: Arc<Self>, id: u64) {
        let is_kept = |held: &Held| self.parts.clock.now() < held.until && !held.part.registers.needs_its_space();
        while self.snapshots.lock().0.get(&id).is_some_and(is_kept) {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        let dropped = self.snapshots.lock().0.remove(&id);
        drop_aside(dropped).await;
    }
}

/// Closing the last handle of a removed file can wait for the disk.
async fn drop_aside(held: Option<Held>) {
    if let Some(held) = held {
        drop(spawn_blocking(move || drop(held)).await);
    }
}

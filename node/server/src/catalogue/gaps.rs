//! Decides which buckets have a gap in their kept changes after a loss of data, and tells all members.
//!
//! A follower gets a state only once a [quorum](Bucket::follower_quorum) of the key's owners has it. So its copy can only be
//! ahead of the bucket if all of such a quorum have lost data together. The node that finds this notes it on its own disk at once.
//! It may be away or gone when a follower asks, so the gap then goes into the bucket's entry in the catalogue.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use rondo_coordinator::quorum::Quorum;
use rondo_coordinator::sites::site;
use rondo_coordinator::{Bucket, LevelUse};
use rondo_gossip::catalogue::{Entries, Writes};
use rondo_host::spawn_blocking;
use rondo_ring::topology::Role;
use rondo_ring::{NodeId, PartitionId, Topology};
use rondo_simulation::{mutant, reached};
use rondo_storage::store::Store;
use rondo_storage::store::kept::{DRIFT_US_MAX, Gaps};
use serde_json::Value;

use super::buckets::{Buckets, entry_fields, read_entry};
use super::defaults::Defaults;
use crate::background::workers::Worker;
use crate::service::SharedServices;

/// Pause before the gaps that are left are offered to the voters again.
const PAUSE: Duration = Duration::from_secs(1);

/// What a partition has lost.
pub(crate) struct Loss {
    pub(crate) partition: PartitionId,
    /// The nodes whose disks have lost writes. Members that were declared lost count without being named.
    pub(crate) disks: Vec<NodeId>,
    /// Only buckets with so many owners are judged. A refill can end earlier for those with few.
    pub(crate) owners: RangeInclusive<usize>,
}

impl Loss {
    /// The loss of no more than the members that were declared lost.
    pub(super) fn of_members(partition: PartitionId) -> Self {
        Self { partition, disks: Vec::new(), owners: 1..=usize::MAX }
    }
}

impl Buckets {
    /// Notes a gap in each bucket that these losses may have set back. May wait for the disk.
    pub(crate) fn note_losses(&self, topology: &Topology, losses: &[Loss], store: &Store) {
        let mut hit = self.all();
        hit.retain(|(name, bucket)| {
            bucket.keep_changes.is_some() && losses.iter().any(|loss| may_set_back(topology, name, bucket, loss))
        });
        if !hit.is_empty() && !mutant("notes no gaps") {
            store.kept().note_gaps(hit.into_iter().map(|(name, _)| name).collect());
            self.gaps_noted.notify_one();
        }
    }
}

fn may_set_back(topology: &Topology, name: &str, bucket: &Bucket, loss: &Loss) -> bool {
    let Loss { partition, disks, owners } = loss;
    let placement = topology.placement(*partition, topology.replication(name, bucket.first_n()));
    let has_lost = |node: NodeId| disks.contains(&node) || topology.member(node).is_none_or(|it| it.role == Role::Lost);
    let quorum_at =
        |node| Quorum::of(topology, &placement, (LevelUse::Read, bucket.follower_quorum()), site(topology, node));
    owners.contains(&placement.read_set().len())
        && placement.read_set().iter().any(|&owner| has_lost(owner) && quorum_at(owner).is_met_by(has_lost))
}

/// Puts the gaps of this disk into the catalogue, for as long as the process lives.
pub(crate) async fn share(shared: Arc<SharedServices>, store: Arc<Store>, worker: Worker) {
    loop {
        let here = store.clone();
        let Ok(mut gaps) = spawn_blocking(move || here.kept().unshared_gaps()).await else { return };
        if gaps.is_empty() {
            shared.buckets.gaps_noted.notified().await;
            continue;
        }
        // All disks go on above such a stamp, so that of a wrong clock must stay here.
        gaps.retain(|_, stamp| *stamp <= store.clock().now_us().saturating_add(DRIFT_US_MAX));
        if !gaps.is_empty() {
            let (_job, defaults) = (worker.job(), shared.buckets.chosen());
            let edit = shared.membership.edit(move |entries, writes| {
                add(&gaps, &defaults.of(entries), entries, writes);
                Ok(())
            });
            match edit.await {
                Ok(_) => reached("gaps shared"),
                Err(error) => tracing::debug!(%error, "the other members learn of a gap later"),
            }
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// Lets the kept changes of these buckets begin after their gaps.
fn add(gaps: &Gaps, defaults: &Defaults, entries: &dyn Entries, writes: &mut Writes) {
    writes.extend(gaps.iter().filter_map(|(name, stamp)| {
        let mut bucket = read_entry(entries.value(name)?, defaults)?;
        bucket.state.kept_since.as_mut().filter(|since| since.after_us < *stamp)?.after_us = *stamp;
        Some((name.clone(), Some(Value::Object(entry_fields(&bucket, entries)).to_string())))
    }));
}

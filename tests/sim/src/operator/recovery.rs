//! The operator after a disaster: gives up members with `recover`, or restores all disks from snapshots.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rondo_ring::NodeId;
use rondo_ring::topology::{Change, Role};
use rondo_server::Service;
use rondo_storage::Key;
use rondo_storage::engine::memory::CrashLoss;
use rondo_storage::store::StoredKey;

use crate::exclusions::Extent;
use crate::plan::setup::BucketPlan;
use crate::world::World;
use crate::world::process::Presence;

/// Name of the invariant that a refill waits only for its own sources.
pub const INDEPENDENT: &str = "recoveries never wait for each other";

/// Time in which damage is found and refilled, if the other replicas answer.
const REFILL_MAX: Duration = Duration::from_secs(6);
/// Pause between two attempts at a recovery.
const RETRY_AFTER: Duration = Duration::from_secs(3);
/// Age of the snapshots that are restored.
const SNAPSHOT_AGE: Duration = Duration::from_secs(2);

impl World {
    /// Loses this member with its disk, and often a second one.
    pub(crate) fn lose_and_recover(&mut self, member: NodeId) -> bool {
        let members = self.members_with(Role::Normal);
        if members.len() < 3 {
            return false;
        }
        // A survivor that has missed the properties of a bucket would go on with other ones than the clients expect.
        let is_known = |plan: &BucketPlan| {
            plan.exists
                && members
                    .iter()
                    .map(|&id| self.index_of(id))
                    .all(|node| self.nodes[node].is_answering(self.now) && self.shows(node, plan))
        };
        let may_be_two = self.setup.buckets.iter().all(is_known);
        let second = self.random.pick(&members).copied().filter(|_| may_be_two && self.random.chance(850));
        let lost: BTreeSet<NodeId> = second.into_iter().chain([member]).collect();
        self.note_loss(self.index_of(member), Extent::OneDisk);
        if lost.len() > 1 || self.setup.has_only_copies() {
            self.note_double_loss();
        }
        // An empty node that comes early waits for the recovery if it cannot simply take a member's place.
        let are_early = self.random.chance(300);
        for &id in &lost {
            let node = self.index_of(id);
            self.crash(node, CrashLoss::Process);
            self.nodes[node].presence = Presence::Gone;
            if are_early {
                self.start_namesake(node, Duration::ZERO);
            }
        }
        if lost.len() > 1 {
            self.forget_destroyed_changes();
        }
        self.recover(lost, are_early);
        true
    }

    /// Asks until the lost members are given up. Then empty nodes get their names, unless they have them already.
    fn recover(&mut self, lost: BTreeSet<NodeId>, have_namesakes: bool) {
        self.requested_until = self.now + 2 * RETRY_AFTER;
        let left: BTreeSet<_> =
            lost.iter().copied().filter(|&id| !self.topology().is_carried_out(&Change::Remove(id))).collect();
        if left.is_empty() {
            self.accept_losses();
            let waiting = lost.into_iter().filter(|_| !have_namesakes);
            return waiting.for_each(|id| self.start_namesake(self.index_of(id), Duration::ZERO));
        }
        self.after(RETRY_AFTER, move |world| world.recover(lost, have_namesakes));
        let Some(node) = self.any_answering() else { return };
        self.ask(
            node,
            |service| async move { service.admin().recover(left, "operator".into()).await.map(drop) },
            move |world, answer| {
                world.history.add("recoveries", answer.is_ok().into());
                world.trace.event(world.now, node, "recovers", 0, || format!("{answer:?}"));
            },
        );
    }

    /// Reopens the linearizable buckets that a recovery has closed, until every member takes their requests.
    pub(crate) fn accept_losses(&mut self) {
        let mut is_done = true;
        for node in (0..self.nodes.len()).filter(|&node| self.nodes[node].presence == Presence::Here) {
            let service = self.nodes[node].is_answering(self.now).then(|| self.process(node).service.clone());
            let knows =
                |it: &Arc<Service>| it.view().is_some_and(|it| it.topology().losses() == self.topology().losses());
            let Some(service) = service.filter(knows) else {
                is_done &= self.topology().losses().is_empty();
                continue;
            };
            for (name, _) in service.buckets().all().into_iter().filter(|(name, _)| service.is_lost(name)) {
                is_done = false;
                self.requested_until = self.requested_until.max(self.now + 2 * RETRY_AFTER);
                self.ask(node, |it| async move { drop(it.accept_loss(&name, "operator").await) }, |_, ()| ());
            }
        }
        if !is_done {
            self.after(RETRY_AFTER, Self::accept_losses);
        }
    }

    /// Takes snapshots of all disks at once, and goes back to them later. No node can notice that.
    pub(crate) fn restore_all(&mut self) -> bool {
        let snapshots: Vec<_> = self.nodes.iter().map(|node| node.disk.snapshot()).collect();
        self.after(SNAPSHOT_AGE, move |world| {
            world.note_double_loss();
            for (node, snapshot) in snapshots.into_iter().enumerate() {
                world.crash(node, CrashLoss::Process);
                world.nodes[node].disk = snapshot;
                world.start_later(node, Duration::from_millis(100));
            }
        });
        true
    }

    /// Damages two rows of one node. The refill of the first must wait for the member `absent`, that of the second must not.
    pub(crate) fn damage_twice_without(&mut self, absent: usize) -> bool {
        let Some(node) = self.any_answering().filter(|&node| node != absent) else { return false };
        let is_held = |key: &Key| matches!(self.process(node).store.stored(key), StoredKey::Found(_));
        let held = self.setup.keys().into_iter().filter(is_held);
        let (shared, other): (Vec<_>, Vec<_>) = held.partition(|key| self.replicas(key).contains(&absent));
        let (Some(first), Some(second)) = (shared.first(), other.first().cloned()) else { return false };
        self.crash(absent, CrashLoss::Process);
        self.damage(node, first);
        self.after(REFILL_MAX, move |world| {
            world.damage(node, &second);
            world.after(REFILL_MAX, move |world| {
                let partition = world.topology().current().partition_of(second.token());
                let waits = world.process(node).store.recovery().untrusted().contains(&partition);
                world.violated(INDEPENDENT, waits.then(|| format!("node {node} has not refilled {partition:?}")));
            });
        });
        true
    }
}

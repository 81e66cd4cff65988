//! Watches of a group, which must not fail for want of the replicas of other partitions (docs/decisions/0100-groups.md).
//!
//! All watchers of a bucket share one subscription to its members, so that a thousand rooms cost no more than one. Only while
//! that lacks members, a group has the subscription of its partition. What a client has missed always comes from those replicas.
//!
//! Kept changes need a majority of these replicas. If reads need fewer, a watch goes on *provisionally* without that majority: from
//! the logs in memory, with their ids. An id of the other kind is a gap, so a client is told when that begins and when it ends.

use std::sync::Arc;

use rondo_coordinator::quorum::Quorum;
use rondo_coordinator::sites::site;
use rondo_coordinator::{LevelUse, QuorumKind};
use rondo_ring::{KeyGroup, Liveness, NodeId, Token};
use rondo_simulation::reached;

use super::{Scope, Subscription, WatchRefused, Watches, Witnesses};

impl Watches {
    /// Begins to watch the group with this token. The subscription can have other keys of the bucket too.
    pub async fn subscribe_to_group(self: &Arc<Self>, name: &str, group: Token) -> Result<Subscription, WatchRefused> {
        if let Some(provisional) = self.provisional_scope(name, group) {
            reached("provisional watches");
            return self.subscribe_to(provisional).await;
        }
        if !self.lacks_members(name)
            && let Ok(shared) = self.subscribe(name).await
        {
            return Ok(shared);
        }
        reached("watches of one partition");
        self.subscribe_to(self.partition_of(name, group).ok_or(WatchRefused::Unreachable)?).await
    }

    /// Another subscription for the watcher of a group, if its own is stuck, or dearer than it need be. The watcher must then
    /// catch up, which repeats events. So it stays while only ids in memory stand still: its events still arrive.
    pub async fn better_for_group(self: &Arc<Self>, present: &Subscription, group: Token) -> Option<Subscription> {
        let name = &present.scope.bucket;
        let is_stuck = || present.is_cut_off() || present.feed_id().is_some() && self.lacks_members(name);
        let better = match (self.provisional_scope(name, group), present.scope.is_whole()) {
            (Some(provisional), _) => provisional,
            (None, true) if !is_stuck() => return None,
            (None, false) if !self.lacks_members(name) => Scope::whole(name),
            (None, _) => self.partition_of(name, group)?,
        };
        self.subscribe_to(Some(better).filter(|better| *better != present.scope)?).await.ok()
    }

    /// The scope for a group whose kept changes lack their majority, while enough nodes are left for its reads.
    fn provisional_scope(&self, name: &str, group: Token) -> Option<Scope> {
        let (view, bucket) = (self.membership.now().view.clone()?, self.buckets.get(name));
        if bucket.keep_changes.is_none() || bucket.is_linearizable() {
            return None;
        }
        let (topology, n) = (view.topology(), view.replication(name, bucket.first_n()));
        let (placement, is_left) = (view.placement(group, n), |node: NodeId| view.liveness(node) != Liveness::Down);
        let votes = |level| Quorum::of(topology, &placement, (LevelUse::Read, level), site(topology, view.this()));
        let read = votes(bucket.r);
        let replicas = placement.read_set().iter().filter(|&&replica| is_left(replica) && read.counts(replica)).count();
        let fallbacks = match bucket.quorum {
            QuorumKind::Strict => 0,
            QuorumKind::Sloppy => view.fallbacks(group, n).into_iter().filter(|&node| is_left(node)).count(),
        };
        let can_read = replicas > 0 && replicas + fallbacks >= read.required().into();
        let can_follow = votes(bucket.follower_quorum()).is_met_by(is_left);
        (can_read && !can_follow).then(|| Scope::around(name, group, view.partitions()).provisional())
    }

    /// The scope that has all keys with a prefix.
    pub(super) fn scope_of(&self, name: &str, prefix: &str) -> Scope {
        let partition = KeyGroup::of_prefix(name, prefix).and_then(|group| self.partition_of(name, group.token()));
        partition.unwrap_or_else(|| Scope::whole(name))
    }

    fn partition_of(&self, name: &str, group: Token) -> Option<Scope> {
        Some(Scope::around(name, group, self.membership.now().view.as_ref()?.partitions()))
    }

    /// Whether so many members seem to be away that they may be the only ones with a write, or most replicas of a key.
    fn lacks_members(&self, name: &str) -> bool {
        let Some(view) = self.membership.now().view.clone() else { return false };
        let witnesses = Witnesses::of(&view, &Scope::whole(name), &self.buckets.get(name));
        let replicas = view.topology().members().iter().filter(|member| witnesses.may_own_keys(member.id));
        replicas.filter(|member| view.liveness(member.id) != Liveness::Up).count() >= witnesses.writes_min.min(2)
    }
}

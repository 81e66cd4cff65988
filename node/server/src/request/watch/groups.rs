//! Chooses the subscription for the watch of a group, which must not fail because replicas of other partitions are down
//! (docs/internals/listings.md#groups). There are three kinds, each with its own [`WatchScope`]:
//!
//! 1. Normally all watchers of a bucket share one subscription to the *whole* bucket, so that a thousand watched groups
//!    cost no more than one.
//! 2. While too many members are away for that, a group has a subscription to its *partition*. What a client has missed
//!    always comes from the replicas of that partition.
//! 3. A change feed needs a majority of those replicas. If the majority is down but reads need fewer, the watch goes on
//!    *provisionally*, from the logs in memory and with their ids. An id of the other kind counts as a gap, so a client
//!    is told when this begins and when it ends.
//!
//! A *subscription* is a client's stream of live events, and its *scope* is the set of keys that it covers. Every event
//! has an *id*, from which a client can resume. The ids come from the bucket's change feed if it has one, and otherwise
//! from the *logs* of recent writes that members keep in memory. `name` is always the name of the bucket.

use std::sync::Arc;

use rondo_coordinator::quorum::Quorum;
use rondo_coordinator::sites::site;
use rondo_coordinator::{LevelUse, QuorumKind};
use rondo_ring::{KeyGroup, Liveness, NodeId, Token};
use rondo_simulation::reached;

use super::{Subscription, WatchRefused, WatchScope, Watches, Witnesses};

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
        let partition = self.partition_scope(name, group).ok_or(WatchRefused::Unreachable)?;
        self.subscribe_to(partition).await
    }

    /// Returns another subscription for the watcher of a group, if its present one is stuck or costs more than
    /// necessary. The watcher must then catch up, which repeats events.
    pub async fn better_for_group(self: &Arc<Self>, present: &Subscription, group: Token) -> Option<Subscription> {
        let best = self.best_scope(present, group)?;
        if best == present.scope {
            return None;
        }

        self.subscribe_to(best).await.ok()
    }

    /// The scope that the watcher of a group should have now. `None` means that it keeps its present one.
    fn best_scope(&self, present: &Subscription, group: Token) -> Option<WatchScope> {
        let name = &present.scope.bucket;
        if let Some(provisional) = self.provisional_scope(name, group) {
            return Some(provisional);
        }

        if present.scope.is_whole() {
            // Without a change feed, absent members only make the id stand still. The events still arrive, so the
            // watcher is spared the repeated events of a switch.
            // A subscription is cut off if it reaches too few members. It has a `feed_id` if it uses a change feed.
            let is_stuck = present.is_cut_off() || (present.feed_id().is_some() && self.lacks_members(name));
            return if is_stuck { self.partition_scope(name, group) } else { None };
        }

        if self.lacks_members(name) { self.partition_scope(name, group) } else { Some(WatchScope::whole(name)) }
    }

    /// The provisional scope for a group, if its change feed lacks a majority while enough nodes are left for reads.
    fn provisional_scope(&self, name: &str, group: Token) -> Option<WatchScope> {
        let view = self.membership.now().view.clone()?;
        let bucket = self.buckets.get(name);
        if bucket.keep_changes.is_none() || bucket.is_linearizable() {
            return None;
        }

        let topology = view.topology();
        let n = view.replication(name, bucket.first_n());
        let placement = view.placement(group, n);
        // "Left" means remaining: the node is not known to be down.
        let is_left = |node: NodeId| view.liveness(node) != Liveness::Down;
        let quorum_at = |level| Quorum::of(topology, &placement, (LevelUse::Read, level), site(topology, view.this()));

        let read = quorum_at(bucket.r);
        let replicas = placement.read_set().iter().filter(|&&replica| is_left(replica) && read.counts(replica)).count();
        let fallbacks = match bucket.quorum {
            QuorumKind::Strict => 0,
            QuorumKind::Sloppy => view.fallbacks(group, n).into_iter().filter(|&node| is_left(node)).count(),
        };

        let can_read = replicas > 0 && replicas + fallbacks >= read.required().into();
        // The follower quorum is the majority that must have a write before the change feed reports it.
        let can_follow_feed = quorum_at(bucket.follower_quorum()).is_met_by(is_left);
        if !can_read || can_follow_feed {
            return None;
        }

        Some(WatchScope::around(name, group, view.partitions()).provisional())
    }

    /// The smallest scope that has all keys with a prefix.
    pub(super) fn scope_of(&self, name: &str, prefix: &str) -> WatchScope {
        if let Some(group) = KeyGroup::of_prefix(name, prefix)
            && let Some(partition) = self.partition_scope(name, group.token())
        {
            return partition;
        }

        WatchScope::whole(name)
    }

    /// The scope of a group's partition. `None` until this node has a view.
    fn partition_scope(&self, name: &str, group: Token) -> Option<WatchScope> {
        let partitions = self.membership.now().view.as_ref()?.partitions();
        Some(WatchScope::around(name, group, partitions))
    }

    /// Whether so many members seem to be away that they may be the only ones with a write, or most replicas of a key.
    fn lacks_members(&self, name: &str) -> bool {
        let Some(view) = self.membership.now().view.clone() else { return false };
        let witnesses = Witnesses::of(&view, &WatchScope::whole(name), &self.buckets.get(name));

        let replicas = view.topology().members().iter().filter(|member| witnesses.may_own_keys(member.id));
        let away = replicas.filter(|member| view.liveness(member.id) != Liveness::Up).count();
        // Each acknowledged write is on at least `writes_min` members, so that many could have its only copies. With N
        // = 3, two could be a majority of a key's replicas.
        away >= witnesses.writes_min.min(2)
    }
}

//! Chooses the subscription for the watch of a group, which must not fail because replicas of other partitions are down
//! (docs/internals/listings.md#groups). There are three kinds, each with its own [`WatchScope`]:
//!
//! 1. *Whole bucket.* Normally all watchers of a bucket share one subscription, so that a thousand watched groups cost
//!    no more than one. But it depends on the replicas of all partitions.
//! 2. *Partition.* While too many members are away for that, the subscription covers only the group's partition.
//! 3. *Provisional.* Reading a change feed needs a majority of the partition's replicas. If the majority is down but
//!    reads need fewer, the subscription covers the partition and ignores the feed.
//!
//! For example, take a bucket with a change feed, N=3, R=1 and W=2, and a group on n1, n2 and n3. With n5 down, its
//! watch is of kind 1. With n4 and n5 down, it is of kind 2. With n2 and n3 down, it is of kind 3.
//!
//! A *subscription* is a client's stream of live events, and its *scope* says which keys it covers. Every event has an
//! *id*, from which the client can resume. Ids come from the bucket's change feed if that is used, and otherwise from
//! the logs of recent writes that members keep in memory. The two are unrelated, so the client gets a gap event when
//! kind 3 begins and when it ends.
//!
//! `Watches` is this node's state for all watches. `name` is always the name of the bucket.

use std::sync::Arc;

use rondo_coordinator::quorum::Quorum;
use rondo_coordinator::sites::site;
use rondo_coordinator::{LevelUse, QuorumKind};
use rondo_ring::{KeyGroup, Liveness, NodeId, Token};
use rondo_simulation::reached;

use super::{Subscription, WatchRefused, WatchScope, Watches, Witnesses};

impl Watches {
    /// Begins to watch the group whose partition key hashes to the ring token `group`. The subscription can have other
    /// keys of the bucket too.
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

        // A watcher of the whole bucket switches only if it has to, because a switch repeats events.
        if present.scope.is_whole() {
            // It has to if too few members are in reach to go on (`is_cut_off`), or if it uses a change feed
            // (`feed_id`) while too many are away. Without a feed, absent members only keep the id from advancing, and
            // the events still arrive.
            let is_stuck = present.is_cut_off() || (present.feed_id().is_some() && self.lacks_members(name));
            return if is_stuck { self.partition_scope(name, group) } else { None };
        }

        // Any other watcher returns to the shared subscription as soon as enough members are back.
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
        // The view derives the bucket's current N from the N with which it was created.
        let n = view.replication(name, bucket.first_n());
        let placement = view.placement(group, n);
        // "Left" means remaining: the node is not known to be down.
        let is_left = |node: NodeId| view.liveness(node) != Liveness::Down;
        // The read quorum of the group's replicas at a consistency level, for a client in this node's site.
        let quorum_at = |level| Quorum::of(topology, &placement, (LevelUse::Read, level), site(topology, view.this()));

        let read = quorum_at(bucket.r);
        // `counts` leaves out the replicas in other sites if reads use a local quorum.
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

    /// Whether so many members seem to be away that a subscription to the whole bucket may miss a write, or lack a
    /// majority in some partition. This only counts members, and does not look at the single partitions.
    fn lacks_members(&self, name: &str) -> bool {
        let Some(view) = self.membership.now().view.clone() else { return false };
        let witnesses = Witnesses::of(&view, &WatchScope::whole(name), &self.buckets.get(name));

        // `witnesses` knows which members may have keys of the bucket, and on how few of them an acknowledged write can
        // be (`writes_min`, normally W).
        let replicas = view.topology().members().iter().filter(|member| witnesses.may_own_keys(member.id));
        let away = replicas.filter(|member| view.liveness(member.id) != Liveness::Up).count();
        // With W=1, one absent member may have the only copy of a write. With any higher W the limit is two, because
        // two members can be the majority of a key with N=3.
        away >= witnesses.writes_min.min(2)
    }
}

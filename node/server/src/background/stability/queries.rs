//! Finds out why a write that a client's context names is missing from the key's replicas.
//!
//! Either the write's row has been reaped, or the write has not reached the replicas yet, or it is lost.
//! `service/objects.rs` tells these cases apart with the two queries here. They are called on a worker thread, and run
//! their requests on the control thread, which owns the connections.
//!
//! `without_stable_writes` removes from the context the writes that may have been reaped. `live_instances_if_no_hints` tells whether one of
//! the remaining writes can still arrive.

use std::collections::BTreeSet;
use std::sync::Arc;

use rondo_antientropy::{AntiEntropyRequest, AntiEntropyResponse};
use rondo_ring::topology::Role;
use rondo_ring::{Liveness, NodeId};
use rondo_storage::Key;
use rondo_storage::versions::{ActorId, CausalContext};

use crate::background::anti_entropy::AntiEntropy;

impl AntiEntropy {
    /// Returns a client's context without the writes that all replicas of the key have seen. Returns `None` if that
    /// removes nothing, or if no replica responds.
    ///
    /// Only the replicas' stable contexts can tell this, because the rows that had those writes may have been reaped.
    pub(crate) async fn without_stable_writes(
        self: &Arc<Self>,
        key: Key,
        context: CausalContext,
    ) -> Option<CausalContext> {
        let anti_entropy = self.clone();
        let query = async move { anti_entropy.remove_stable_writes(&key, &context).await };

        self.control.spawn(rondo_host::task(query)).await.ok()?
    }

    /// Asks the replicas for their stable contexts, the nearest first, until one covers some of `context`.
    async fn remove_stable_writes(&self, key: &Key, context: &CausalContext) -> Option<CausalContext> {
        let view = self.view()?;
        let partition = view.partition_of(key.token());

        let mut replicas = view.placement_of(partition, self.n_max()).read_set().to_vec();
        replicas.sort_by_key(|replica| view.distance(*replica));

        for replica in replicas {
            if view.liveness(replica) != Liveness::Up {
                continue;
            }

            // `replication_hash` is a hash of the N of all buckets. Stable contexts are valid only for one value of it.
            let request = AntiEntropyRequest::StableContexts {
                partitions: vec![partition],
                replication: self.replication_hash(),
            };
            let Some((AntiEntropyResponse::StableContexts(contexts), _)) = self.ask(replica, &request).await else {
                continue;
            };
            let stable = contexts.into_iter().next()?;

            let mut remaining = context.clone();
            // This removes the writes that the stable context covers.
            stable.settle(&mut remaining);
            if remaining != *context {
                return Some(remaining);
            }
        }

        None
    }

    /// Returns the storage instances under which the members write now. Any other instance has ended, and has no write
    /// of this key still on its way. So a write of such an instance is lost if no replica has it.
    ///
    /// Returns `None` if that is not certain, because a member keeps a hint in the key's partition or does not respond.
    pub(crate) async fn live_instances_if_no_hints(self: &Arc<Self>, key: Key) -> Option<BTreeSet<ActorId>> {
        let view = self.view()?;
        let members = view.topology().members().iter().filter(|member| member.role != Role::Lost);
        let members: Vec<NodeId> = members.map(|member| member.id).collect();
        if members.iter().any(|member| view.liveness(*member) != Liveness::Up) {
            return None;
        }

        let mut requests = Vec::with_capacity(members.len());
        for member in members {
            // A member's standing has its storage instances and its epoch, and says if it has hints in this partition.
            let request = AntiEntropyRequest::Standing(vec![view.partition_of(key.token())]);
            let asking = self.clone().ask_member(member, request);
            requests.push(self.control.spawn(rondo_host::task(asking)));
        }

        let mut instances = BTreeSet::new();
        for asking in requests {
            let Ok(Some(AntiEntropyResponse::Standing(standing))) = asking.await else { return None };

            // A hint may hold a write from an instance that has ended.
            if !standing.hinted.is_empty() {
                return None;
            }

            // In another topology, there may be a member that was not asked.
            let (members_epoch, _) = standing.configuration;
            if members_epoch != view.topology().epoch() {
                return None;
            }

            instances.extend(standing.instances);
        }

        Some(instances)
    }
}

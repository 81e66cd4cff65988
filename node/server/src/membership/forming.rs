//! The first state of the membership task, in which this node has no cluster yet.
//!
//! The membership task is the one task that handles gossip and changes of the topology. In this state it runs only the
//! bootstrap state machine, which forms a new cluster or joins an existing one. Either way, the result is the
//! *bootstrap record*: the cluster's first members and its first ring. Once that record is on disk,
//! [`FormingNode::into_member`] creates the task's second state. A member that restarts already has the record, and
//! takes this step at once.
//!
//! A *member's record* (`NodeInfo`) is something else: what gossip spreads about one member, such as its addresses.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use rondo_gossip::{BootstrapRecord, Gossip, GossipOptions, Message, NodeInfo, Registry};
use rondo_ring::{NodeId, Topology};

use super::durable::HasDurableState;
use super::health::HealthDriver;
use super::member::Member;
use super::registry::RegistryState;
use super::task::{MembershipTask, random_id};
use super::topology::{TopologyChain, TopologyVotes};
use super::upgrade::UpgradeDriver;
use super::{MembershipEvent, PublishedMembership};
use crate::catalogue::error::BucketError;
use crate::membership::files::StoredCatalogue;

/// A node without a cluster. It holds the settings and the stored state that the [`Member`] will need.
pub(super) struct FormingNode {
    pub(super) task: MembershipTask,
    pub(super) options: GossipOptions,
    pub(super) upgrade: UpgradeDriver,
    /// The topology and this node's votes on it, if the data directory has them.
    pub(super) votes: Option<TopologyVotes>,
    /// The members' records that an earlier process has stored.
    pub(super) remembered: Vec<NodeInfo>,
    pub(super) catalogue: Option<StoredCatalogue>,
    pub(super) registry: Registry,
}

impl FormingNode {
    pub(super) fn on_event(&mut self, event: MembershipEvent) {
        // The bootstrap state machine consumes its own events, and returns the others.
        let Some(event) = self.task.offer_to_bootstrap(event) else { return };
        match event {
            MembershipEvent::Message { reply, .. } => {
                let _ = reply.send(Message::Declined("not a member of a formed cluster".into()));
            }
            MembershipEvent::Edit(edit) => {
                let _ = edit.reply.send(Err(BucketError::NotServing));
            }
            MembershipEvent::Disk { .. } => self.publish(),
            // The other events need a cluster. Dropping one closes its reply channel, which the caller treats as a
            // refusal.
            _ => {}
        }
    }

    /// Tells the rest of the process what this node is waiting for before it can form or join a cluster.
    pub(super) fn publish(&self) {
        self.task.publish(PublishedMembership {
            waiting_for: self.task.bootstrap.waiting_for(),
            ..PublishedMembership::default()
        });
    }

    /// Makes this node a member. The bootstrap record must be durable, because the node now sends messages that depend
    /// on it.
    pub(super) fn into_member(self, bootstrap_record: BootstrapRecord) -> Member {
        let Self { task, options, upgrade, mut votes, mut remembered, catalogue, registry } = self;
        // A node is new if its data directory had no topology when the process started.
        let is_new = votes.is_none();

        // A node that has just joined starts from what the member that admitted it has sent.
        if let Some(admission) = task.bootstrap.admission() {
            votes = Some(TopologyVotes::new(admission.topology.clone()));
            remembered = admission.members.clone();
        }
        // `chain` is this node's part in the decisions on the topology, and `chain.in_force` the topology that it uses.
        let chain = TopologyChain::new(task.this.id, &bootstrap_record, votes);
        let records = newest_records(&bootstrap_record, remembered, &chain.in_force);
        // Tell the network layer at which addresses the members are reached.
        task.network.addresses(&records);

        // The default N is that of the cluster, even if this node's own setting differs.
        task.buckets.adopt_bootstrap_n(bootstrap_record.layout.n());
        // Load the bucket properties and the access tokens from the registry, where an older cluster without a
        // catalogue keeps them. If there is a catalogue, `begin_catalogue` below replaces them.
        task.buckets.adopt_entries(&registry, &task.store);
        task.access.take(&registry, &registry);
        // The topology has the present N of each bucket whose N was changed.
        task.buckets.follow_topology(&chain.in_force, &task.store);

        let this = task.this.clone();
        let seeds = task.seeds.clone();
        let gossip = Gossip::new(this, records, registry.clone(), seeds, options, task.now(), random_id() as u64);
        let mut member = Member {
            gossip,
            task,
            bootstrap_record: Arc::new(bootstrap_record),
            chain,
            upgrade,
            is_new,
            catalogue: None,
            registry: RegistryState::new(registry),
            start: None,
            serving: false,
            clocks: Default::default(),
            departure: Default::default(),
            end: None,
            published_liveness: HashMap::new(),
            unheard_since: HashMap::new(),
            members_unsaved: false,
            next_save: Duration::ZERO,
            next_invitation: Duration::ZERO,
        };

        member.begin_catalogue(catalogue);
        // Pass the topology to gossip and to the network layer.
        member.announce_topology();
        // Give the store the time on which the members' clocks agree, by which values expire.
        member.agree_on_time();
        HealthDriver::spawn(&member.task);
        member
    }
}

/// Returns the newest record that this node has of each member of the topology, in order of ids.
fn newest_records(bootstrap_record: &BootstrapRecord, remembered: Vec<NodeInfo>, topology: &Topology) -> Vec<NodeInfo> {
    let mut newest: BTreeMap<NodeId, NodeInfo> = BTreeMap::new();

    // A remembered record comes last, so it replaces the one from the bootstrap unless it is older (G4).
    for info in bootstrap_record.members.iter().cloned().chain(remembered) {
        let is_newest = newest.get(&info.id).is_none_or(|held| info.incarnation >= held.incarnation);
        if is_newest && topology.member(info.id).is_some() {
            newest.insert(info.id, info);
        }
    }
    newest.into_values().collect()
}

//! The state of the task until this node has founded or joined a cluster, durably.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;

use rondo_gossip::{BootstrapRecord, Gossip, GossipOptions, Message, NodeInfo, Registry};

use super::durable::HasDurableState;
use super::health::HealthDriver;
use super::member::Member;
use super::registry::Properties;
use super::task::{Task, random_id};
use super::topology::{TopologyChain, Votes};
use super::upgrade::UpgradeDriver;
use super::{MembershipEvent, Published};
use crate::catalogue::error::BucketError;
use crate::membership::files::StoredCatalogue;

/// A node without a cluster. It keeps what the [`Member`] will need of the settings and the data directory.
pub(super) struct Forming {
    pub(super) task: Task,
    pub(super) options: GossipOptions,
    pub(super) upgrade: UpgradeDriver,
    pub(super) votes: Option<Votes>,
    pub(super) remembered: Vec<NodeInfo>,
    pub(super) catalogue: Option<StoredCatalogue>,
    pub(super) registry: Registry,
}

impl Forming {
    pub(super) fn on_event(&mut self, event: MembershipEvent) {
        match self.task.take(event) {
            Some(MembershipEvent::Message { reply, .. }) => {
                let _ = reply.send(Message::Declined("not a member of a formed cluster".into()));
            }
            Some(MembershipEvent::Edit(edit)) => drop(edit.reply.send(Err(BucketError::NotServing))),
            Some(MembershipEvent::Disk { .. }) => self.publish(),
            // The rest needs a cluster. A caller takes a reply that is dropped for a refusal.
            _ => {}
        }
    }

    pub(super) fn publish(&self) {
        self.task.publish(Published { waiting_for: self.task.bootstrap.waiting_for(), ..Published::default() });
    }

    /// Makes this node a member. The founding must be durable, because messages to other nodes follow from it.
    pub(super) fn into_member(self, bootstrap_record: BootstrapRecord) -> Member {
        let Self { task, options, upgrade, mut votes, mut remembered, catalogue, registry } = self;
        let is_new = votes.is_none();
        if let Some(admission) = task.bootstrap.admission() {
            (votes, remembered) = (Some(Votes::new(admission.topology.clone())), admission.members.clone());
        }
        let chain = TopologyChain::new(task.this.id, &bootstrap_record, votes);
        let mut known: BTreeMap<_, NodeInfo> = BTreeMap::new();
        // Remembered records come last, so they count if they are not older than the founding (G4).
        for info in bootstrap_record.members.iter().cloned().chain(remembered) {
            let is_newer = known.get(&info.id).is_none_or(|held| info.incarnation >= held.incarnation);
            if is_newer && chain.in_force.member(info.id).is_some() {
                known.insert(info.id, info);
            }
        }
        let known: Vec<_> = known.into_values().collect();
        task.network.addresses(&known);
        task.buckets.follow(bootstrap_record.layout.n());
        task.buckets.take(&registry, &task.store);
        task.access.take(&registry);
        task.buckets.follow_topology(&chain.in_force, &task.store);
        let (this, seeds) = (task.this.clone(), task.seeds.clone());
        let mut member = Member {
            gossip: Gossip::new(this, known, registry.clone(), seeds, options, task.now(), random_id() as u64),
            task,
            bootstrap_record: Arc::new(bootstrap_record),
            chain,
            upgrade,
            is_new,
            catalogue: None,
            properties: Properties::new(registry),
            start: None,
            serving: false,
            clocks: Default::default(),
            departure: Default::default(),
            end: None,
            states: HashMap::new(),
            unheard_since: HashMap::new(),
            members_unsaved: false,
            next_save: Duration::ZERO,
            next_invitation: Duration::ZERO,
        };
        member.begin_catalogue(catalogue);
        member.announce_topology();
        member.agree_on_time();
        HealthDriver::spawn(&member.task);
        member
    }
}

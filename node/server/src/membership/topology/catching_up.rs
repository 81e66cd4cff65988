//! Decides how long a starting node waits to learn what was decided while it was away.
//!
//! The node may have missed many decisions, and may even have been removed. So it asks other members for the latest
//! topology and catalogue before it acts on what it knows. They may be down, so most waits have a time limit:
//!
//! | the node waits before it | until | or at most | method |
//! |---|---|---|---|
//! | serves, or acts on its role | half of the asked members have responded | 1 s | `has_waited_for_topology` |
//! | serves | it has the latest catalogue | 5 s | `has_waited_for_catalogue` |
//! | receives partitions | all live members have connected to it | 10 s | `has_waited_to_be_reached` |
//! | changes the N of a bucket | it has the latest bucket properties | | `knows_buckets` |
//!
//! The limits count from `able_to_serve_since`, the moment at which the node has checked that its disk is not an old
//! copy.
//!
//! The voters decide two separate *chains* of versions. `TopologyChain` is this node's state for the topology:
//! `in_force` is the version that the node uses, and `informants` are the nodes that have responded about it.
//! `CatalogueChain` is the same for the catalogue, which has the bucket properties.

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_gossip::decisions::DecisionRequest;
use rondo_gossip::{Message, bootstrap};
use rondo_ring::{Epoch, NodeId};

use super::{ASK_INTERVAL, TopologyChain};
use crate::membership::catalogue::CatalogueChain;
use crate::membership::member::Member;

/// Maximum number of members that are asked, because each responds with its whole topology.
const ASKED_MAX: usize = 16;
/// How long the node waits for half of these members to respond.
const RESPONSES_WAIT: Duration = Duration::from_secs(1);
/// How long the node waits for a later catalogue, if the other members have one.
const CATALOGUE_WAIT: Duration = Duration::from_secs(5);
/// How long the node waits for all live members to connect to it before it may receive partitions. Their writes have to
/// reach it as soon as it does.
const REACHED_WAIT: Duration = Duration::from_secs(10);
/// In a cluster without a catalogue, how long the node waits for gossip to bring the latest bucket properties. Until
/// then it changes no bucket's replication factor.
const REGISTRY_WAIT: Duration = Duration::from_secs(3);
/// The epoch of the topology with which a cluster is bootstrapped.
const INITIAL_EPOCH: Epoch = Epoch(1);

impl TopologyChain {
    /// Whether this node has been able to serve for at least `wait`.
    fn has_waited(&self, wait: Duration, now: Duration) -> bool {
        self.able_to_serve_since.is_some_and(|since| now >= since + wait)
    }

    /// Whether this node has done what it can to learn the latest topology.
    pub(in crate::membership) fn has_waited_for_topology(&self, this: NodeId, now: Duration) -> bool {
        // Rare: if `topology.json` was damaged, the node starts from the initial topology. A node that joined later is
        // missing from that topology, and must not conclude that it was removed. It waits, without a time limit, for a
        // later one.
        if self.in_force.epoch() == INITIAL_EPOCH && self.in_force.member(this).is_none() {
            return false;
        }
        if self.able_to_serve_since.is_none() {
            return false;
        }

        let asked = self.in_force.members().len().saturating_sub(1).min(ASKED_MAX);
        let have_half_responded = self.informants.len() >= asked.div_ceil(2);
        have_half_responded || self.has_waited_for_responses(now)
    }

    /// Whether the members have had enough time to respond to this node before it serves.
    pub(in crate::membership) fn has_waited_for_responses(&self, now: Duration) -> bool {
        self.has_waited(RESPONSES_WAIT, now)
    }

    /// Whether the members have had enough time to connect to this node. The caller checks whether they all have.
    pub(in crate::membership) fn has_waited_to_be_reached(&self, now: Duration) -> bool {
        self.has_waited(REACHED_WAIT, now)
    }

    /// Whether this node has done what it can to learn the latest catalogue.
    pub(in crate::membership) fn has_waited_for_catalogue(&self, catalogue: &CatalogueChain, now: Duration) -> bool {
        // There are two steps. First the node finds out which version is the latest: half of the other members name
        // theirs (`is_informed`), or the time for that runs out. Then it needs the latest version that it has heard of
        // to be in force here (`is_up_to_date`).
        let has_asked = catalogue.machine.is_informed(&self.in_force) || self.has_waited_for_responses(now);
        let has_latest = has_asked && catalogue.is_up_to_date();
        has_latest || self.has_waited(CATALOGUE_WAIT, now)
    }

    /// Whether this node has the bucket properties that were decided before its start.
    pub(in crate::membership) fn knows_buckets(&self, catalogue: Option<&CatalogueChain>, now: Duration) -> bool {
        match catalogue {
            // The usual case. The catalogue is *complete*: it has replaced the *registry*, in which early releases
            // gossip the bucket properties. `has_caught_up` says that a majority of the voters has reported no later
            // version than this node's. This wait has no time limit.
            Some(catalogue) if catalogue.is_complete() => {
                catalogue.machine.has_caught_up(&self.in_force) && catalogue.is_up_to_date()
            }
            // The cluster still uses a registry. That has no version number to show whether it is up to date, so gossip
            // is given some time.
            _ => self.has_waited(REGISTRY_WAIT, now),
        }
    }

    /// The members that a starting node asks: the voters first, and then others that differ from node to node.
    pub(in crate::membership) fn members_to_ask(&self, this: NodeId) -> BTreeSet<NodeId> {
        let members = self.in_force.members().iter().map(|member| member.id);
        let mut others = Vec::from_iter(members.filter(|&id| id != this));

        others.sort_by_key(|id| {
            let is_voter = self.in_force.voters().contains(id);
            let shuffled = id.0 ^ this.0;
            (!is_voter, shuffled)
        });
        others.into_iter().take(ASKED_MAX).collect()
    }
}

impl Member {
    /// Asks the others for the latest topology, until this node serves and at least one of them has responded. Must be
    /// called often.
    pub(super) fn ask_for_topology(&mut self, now: Duration) {
        let has_caught_up = self.serving && !self.chain.informants.is_empty();
        if has_caught_up || now < self.chain.next_ask {
            return;
        }
        self.chain.next_ask = now + ASK_INTERVAL;

        let members = self.chain.members_to_ask(self.task.this.id);
        // `decisions` is the Paxos state machine of the topology. This queues its requests.
        self.chain.decisions.ask(members);

        // The seeds are asked too, because all members that this node knows may have been replaced.
        for address in self.task.seeds.iter().filter(|address| **address != self.task.this.peer_addr) {
            let message = Message::Decision(Box::new(DecisionRequest::Ask));
            self.task.call(bootstrap::Request { address: address.clone(), node: None, message });
        }
    }
}

//! How nodes without a cluster, called *candidates*, find each other before a bootstrap.
//!
//! In every round, a candidate sends an introduction to its seeds and to all candidates that it knows. An introduction
//! describes the sender and lists the addresses of the candidates that the sender knows, so nodes that share a seed
//! soon know each other. A node that already belongs to a cluster responds with a description of that cluster.
//!
//! For example, B and C both have only the seed A:
//!
//! 1. B introduces itself to A, which responds with its own introduction. Each now has the other in `candidates`.
//! 2. C introduces itself to A, whose response lists B. C has only heard of B, and puts it in `indirect_candidates`.
//! 3. In the next round, C introduces itself to B too. Each now has the other in `candidates`.
//!
//! An introduction has the type `Candidates`, whereas a `Candidate` is what this node remembers of one sender.
//!
//! This file also describes, for the operator, why the known candidates cannot form a cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_ring::NodeId;

use super::{Bootstrap, BootstrapState, CANDIDATES_MAX, Candidate, CandidateAddress, Candidates, Request, request_at};
use crate::message::Message;
use crate::records::node_info::NodeInfo;

impl Bootstrap {
    /// Responds to another node's introduction.
    pub(super) fn on_introduction(&mut self, from: NodeId, introduction: Candidates, now: Duration) -> Message {
        if let BootstrapState::Formed(record) = &self.state {
            return Message::Formed(record.clone());
        }

        self.note_candidates(from, introduction, now);
        Message::Introduce(self.introduction())
    }

    /// This node's introduction. Besides this node and the candidates that it knows, it has:
    ///
    /// - `options`: the bootstrap settings that all initial members must share. `None` if this node only waits to join.
    /// - `formed`: the id of an existing cluster that this node has heard of. A node that hears of one forms no other.
    /// - `version`: the highest cluster version with which this node would form a cluster.
    pub(super) fn introduction(&self) -> Candidates {
        Candidates {
            this: self.this.clone(),
            options: self.options,
            known: self.candidates.values().map(|candidate| address_of(&candidate.info)).collect(),
            formed: self.existing_cluster,
            version: self.offered,
        }
    }

    /// Remembers the sender of an introduction, and the candidates and the cluster that it has heard of.
    pub(super) fn note_candidates(&mut self, from: NodeId, introduction: Candidates, now: Duration) {
        let info = introduction.this;
        // Ignore an introduction that describes another node than its sender, or that this node has sent to itself.
        if info.id != from || from == self.this.id {
            return;
        }

        if self.existing_cluster.is_none() {
            self.existing_cluster = introduction.formed;
        }

        // The nodes that the sender knows go into `indirect_candidates`, and the sender itself into `candidates`. Both
        // tables are bounded (G6): a full one accepts no new node, but still updates the nodes that it has.
        for CandidateAddress { node, peer_addr, .. } in introduction.known {
            let fits = self.indirect_candidates.len() < CANDIDATES_MAX || self.indirect_candidates.contains_key(&node);
            if fits && node != self.this.id {
                self.indirect_candidates.insert(node, peer_addr);
            }
        }

        if self.candidates.len() < CANDIDATES_MAX || self.candidates.contains_key(&from) {
            let sender =
                Candidate { info, options: introduction.options, version: introduction.version, last_heard: now };
            self.candidates.insert(from, sender);
        }
    }

    /// This node, and then the candidates that have introduced themselves.
    pub(super) fn known_nodes(&self) -> impl Iterator<Item = &NodeInfo> {
        let candidates = self.candidates.values().map(|candidate| &candidate.info);
        std::iter::once(&self.this).chain(candidates)
    }

    /// Why the known candidates cannot bootstrap a cluster together, as text for `/readyz` and the log. It names what
    /// this node is waiting for, such as "a unique name".
    pub(super) fn obstacle(&self) -> Option<String> {
        self.duplicate_name().or_else(|| self.mismatched_settings())
    }

    /// Describes the first two nodes that have the same name.
    fn duplicate_name(&self) -> Option<String> {
        for one in self.known_nodes() {
            let namesake = self.known_nodes().find(|other| other.name == one.name && other.id > one.id);
            if let Some(other) = namesake {
                return Some(format!(
                    "a unique name: {} at {} and {} at {} are both called {:?}",
                    one.id, one.peer_addr, other.id, other.peer_addr, one.name
                ));
            }
        }
        None
    }

    /// Describes the first candidate whose bootstrap settings differ from this node's.
    fn mismatched_settings(&self) -> Option<String> {
        let ours = self.options?;

        for candidate in self.candidates.values() {
            if let Some(theirs) = candidate.options
                && theirs != ours
            {
                return Some(format!(
                    "matching settings: {:?} has bootstrap-expect {}, {} partitions and N {}; this node has {}, {} and {}",
                    candidate.info.name,
                    theirs.expect,
                    theirs.partitions.get(),
                    theirs.n.get(),
                    ours.expect,
                    ours.partitions.get(),
                    ours.n.get()
                ));
            }
        }
        None
    }

    /// The addresses of the seeds and of all candidates that this node has heard of, except for its own address.
    pub(super) fn known_addresses(&self) -> BTreeSet<String> {
        let direct = self.candidates.values().map(|candidate| &candidate.info.peer_addr);
        let indirect = self.indirect_candidates.values();

        let addresses = self.seeds.iter().chain(direct).chain(indirect);
        addresses.filter(|address| **address != self.this.peer_addr).cloned().collect()
    }

    /// This node's introduction, for every known address.
    pub(super) fn introductions(&self) -> Vec<Request> {
        let message = Message::Introduce(self.introduction());
        self.known_addresses().into_iter().map(|address| request_at(address, message.clone())).collect()
    }
}

fn address_of(info: &NodeInfo) -> CandidateAddress {
    CandidateAddress { node: info.id, peer_addr: info.peer_addr.clone(), peer_socket: info.peer_socket }
}

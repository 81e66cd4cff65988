//! Introductions: candidates get to know each other.

use std::collections::BTreeSet;
use std::time::Duration;

use rondo_ring::NodeId;

use super::{Bootstrap, BootstrapState, CANDIDATES_MAX, Candidate, CandidateAddress, Candidates, Request};
use crate::message::Message;
use crate::records::node_info::NodeInfo;

impl Bootstrap {
    pub(super) fn on_introduction(&mut self, from: NodeId, candidates: Candidates, now: Duration) -> Message {
        if let BootstrapState::Formed(bootstrap_record) = &self.state {
            return Message::Formed(bootstrap_record.clone());
        }
        self.note_candidates(from, candidates, now);
        Message::Introduce(self.introduction())
    }

    pub(super) fn introduction(&self) -> Candidates {
        let known = |NodeInfo { id, peer_addr, peer_socket, .. }: &NodeInfo| CandidateAddress {
            node: *id,
            peer_addr: peer_addr.clone(),
            peer_socket: *peer_socket,
        };
        let known = self.candidates.values().map(|candidate| known(&candidate.info)).collect();
        Candidates {
            this: self.this.clone(),
            options: self.options,
            known,
            formed: self.foreign_cluster,
            version: self.offered,
        }
    }

    pub(super) fn note_candidates(&mut self, from: NodeId, candidates: Candidates, now: Duration) {
        let info = candidates.this;
        if info.id != from || from == self.this.id {
            return;
        }
        self.foreign_cluster = self.foreign_cluster.or(candidates.formed);
        for CandidateAddress { node, peer_addr, .. } in candidates.known {
            if node != self.this.id
                && (self.indirect_candidates.len() < CANDIDATES_MAX || self.indirect_candidates.contains_key(&node))
            {
                self.indirect_candidates.insert(node, peer_addr);
            }
        }
        if self.candidates.len() < CANDIDATES_MAX || self.candidates.contains_key(&from) {
            let (options, version) = (candidates.options, candidates.version);
            self.candidates.insert(from, Candidate { info, options, version, last_heard: now });
        }
    }

    /// Why the known candidates cannot found a cluster together, as text for `waiting_for`.
    pub(super) fn obstacle(&self) -> Option<String> {
        let infos = || std::iter::once(&self.this).chain(self.candidates.values().map(|candidate| &candidate.info));
        let namesake = |info: &NodeInfo| infos().find(|other| other.name == info.name && other.id > info.id);
        if let Some((one, other)) = infos().find_map(|info| Some((info, namesake(info)?))) {
            return Some(format!(
                "a unique name: {} at {} and {} at {} are both called {:?}",
                one.id, one.peer_addr, other.id, other.peer_addr, one.name
            ));
        }
        let ours = self.options?;
        self.candidates.values().find_map(|Candidate { info, options, .. }| {
            let theirs = options.filter(|theirs| *theirs != ours)?;
            Some(format!(
                "matching settings: {:?} has bootstrap-expect {}, {} partitions and N {}; this node has {}, {} and {}",
                info.name,
                theirs.expect,
                theirs.partitions.get(),
                theirs.n.get(),
                ours.expect,
                ours.partitions.get(),
                ours.n.get()
            ))
        })
    }

    /// All addresses at which there may be a node that knows more.
    pub(super) fn known_addresses(&self) -> BTreeSet<String> {
        let direct = self.candidates.values().map(|candidate| &candidate.info.peer_addr);
        let known = self.seeds.iter().chain(direct).chain(self.indirect_candidates.values()).cloned();
        known.filter(|address| *address != self.this.peer_addr).collect()
    }

    pub(super) fn introductions(&self) -> Vec<Request> {
        let message = Message::Introduce(self.introduction());
        let request = |address| Request { address, node: None, message: message.clone() };
        self.known_addresses().into_iter().map(request).collect()
    }
}

//! An empty node joins a formed cluster (G10).
//!
//! It asks at every address that it knows. The members pass the request on to the voters, and answer with the topology
//! once that names the node as a member. If the node has the name of a member that is down, it takes that member's place.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Admission, Bootstrap, BootstrapRecord, BootstrapState, Request};
use crate::message::Message;

/// Interval between two rounds of requests.
const INTERVAL: Duration = Duration::from_millis(500);

/// The request of this node to join a cluster.
#[derive(Clone, Debug)]
pub(super) struct JoinRequest {
    cluster: u128,
    /// The addresses of the founders. Some may have moved.
    initial_members: BTreeSet<String>,
    /// Why the last member that answered has not admitted this node yet.
    obstacle: Option<String>,
}

impl Bootstrap {
    /// Begins to ask for admission to a formed cluster.
    pub(super) fn begin_join(&mut self, bootstrap_record: &BootstrapRecord) {
        if self.state == BootstrapState::Free && self.join_request.is_none() {
            let initial_members = bootstrap_record.members.iter().map(|member| member.peer_addr.clone()).collect();
            self.join_request =
                Some(JoinRequest { cluster: bootstrap_record.cluster, initial_members, obstacle: None });
        }
    }

    pub(super) fn join_requests(&mut self, now: Duration) -> Vec<Request> {
        let Some(join_request) = &self.join_request else { return Vec::new() };
        self.next_round = now + INTERVAL;
        let mut addresses = self.known_addresses();
        addresses.extend(join_request.initial_members.iter().cloned());
        addresses.remove(&self.this.peer_addr);
        let message = Message::Join(Box::new(self.this.clone()), self.highest);
        addresses.into_iter().map(|address| Request { address, node: None, message: message.clone() }).collect()
    }

    pub(super) fn on_not_admitted(&mut self, why: String) {
        if let Some(join_request) = &mut self.join_request {
            join_request.obstacle = Some(why);
        }
    }

    /// Becomes a member. The driver takes the admission and makes it durable together with the state.
    pub(super) fn on_admitted(&mut self, admission: Admission) {
        let is_awaited =
            self.join_request.as_ref().is_some_and(|join| join.cluster == admission.bootstrap_record.cluster);
        if is_awaited && self.state == BootstrapState::Free && admission.topology.member(self.this.id).is_some() {
            self.state = BootstrapState::Formed(Box::new(admission.bootstrap_record.clone()));
            self.admission = Some(Box::new(admission));
        }
    }

    /// The admission, if this process has joined a cluster that others had founded.
    pub fn admission(&self) -> Option<&Admission> {
        self.admission.as_deref()
    }

    /// The state of the request, as text for `waiting_for`.
    pub(super) fn waiting_for_admission(&self) -> Option<String> {
        let join_request = self.join_request.as_ref().filter(|_| self.state == BootstrapState::Free)?;
        let why = join_request.obstacle.as_deref().unwrap_or("contacting its members");
        Some(format!("admission to the existing cluster {:032x}: {why}", join_request.cluster))
    }
}

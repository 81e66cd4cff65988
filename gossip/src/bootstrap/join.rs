//! How an empty node joins an existing cluster.
//!
//! The node sends its request to every address that it knows, again and again. The members pass the request on to the
//! voters, and respond with an [`Admission`] once the voters have decided a topology that includes the node. If the
//! node has the name of a member that is down, it replaces that member (G10).
//!
//! The node's state is `Free` until it is admitted, and `Formed` afterwards. A `BootstrapRecord` describes how a
//! cluster was formed: its id and its initial members.

use std::collections::BTreeSet;
use std::time::Duration;

use super::{Admission, Bootstrap, BootstrapRecord, BootstrapState, Request, request_at};
use crate::message::Message;

/// Interval between two rounds of requests.
const INTERVAL: Duration = Duration::from_millis(500);

/// This node's request to join a cluster.
#[derive(Clone, Debug)]
pub(super) struct JoinRequest {
    cluster: u128,
    /// The addresses that the initial members had when the cluster was formed. Some may have changed since.
    initial_addresses: BTreeSet<String>,
    /// Why the last member that responded has not admitted this node yet.
    obstacle: Option<String>,
}

impl Bootstrap {
    /// Begins to ask for admission to the cluster that `record` describes.
    pub(super) fn begin_join(&mut self, record: &BootstrapRecord) {
        if self.state != BootstrapState::Free || self.join_request.is_some() {
            return;
        }

        let initial_addresses = record.members.iter().map(|member| member.peer_addr.clone()).collect();
        self.join_request = Some(JoinRequest { cluster: record.cluster, initial_addresses, obstacle: None });
    }

    /// The request to join, for every address at which there may be a member.
    pub(super) fn join_requests(&mut self, now: Duration) -> Vec<Request> {
        let Some(join_request) = &self.join_request else { return Vec::new() };
        self.next_round = now + INTERVAL;

        let mut addresses = self.known_addresses();
        addresses.extend(join_request.initial_addresses.iter().cloned());
        addresses.remove(&self.this.peer_addr);

        // The request describes this node, and names the highest cluster version that it supports.
        let message = Message::Join(Box::new(self.this.clone()), self.highest);
        addresses.into_iter().map(|address| request_at(address, message.clone())).collect()
    }

    pub(super) fn on_not_admitted(&mut self, why: String) {
        if let Some(join_request) = &mut self.join_request {
            join_request.obstacle = Some(why);
        }
    }

    /// Becomes a member, if the admission is for the requested cluster and includes this node. The caller reads the
    /// [admission](Self::admission), and persists it together with the state.
    pub(super) fn on_admitted(&mut self, admission: Admission) {
        let Some(join_request) = &self.join_request else { return };
        if join_request.cluster != admission.bootstrap_record.cluster || self.state != BootstrapState::Free {
            return;
        }
        if admission.topology.member(self.this.id).is_none() {
            return;
        }

        self.state = BootstrapState::Formed(Box::new(admission.bootstrap_record.clone()));
        self.admission = Some(Box::new(admission));
    }

    /// The admission, if this process has joined a cluster that other nodes had bootstrapped.
    pub fn admission(&self) -> Option<&Admission> {
        self.admission.as_deref()
    }

    /// The progress of the request to join, as text for `waiting_for`. `None` unless this node is asking to join.
    pub(super) fn waiting_for_admission(&self) -> Option<String> {
        if self.state != BootstrapState::Free {
            return None;
        }

        let join_request = self.join_request.as_ref()?;
        let why = join_request.obstacle.as_deref().unwrap_or("contacting its members");
        Some(format!("admission to the existing cluster {:032x}: {why}", join_request.cluster))
    }
}

//! Lets the incidents of a run happen, and counts which of them meet.

use std::sync::Arc;
use std::time::Duration;

use rondo_host::simulated;
use rondo_ring::topology::Role;
use rondo_storage::engine::memory::CrashLoss;
use serde_json::json;

use crate::clients::ledger::{EVENTUAL, LATE};
use crate::plan::incidents::{Incident, Step};
use crate::world::World;
use crate::world::faults::HOUR_US;
use crate::world::http::request;
use crate::world::machine::Machine;
use crate::world::process::Presence;

/// A move that has not begun after this time waits for something.
const MOVE_BEGINS_WITHIN: Duration = Duration::from_secs(5);
/// More nodes than such a run ever has. Those that start later are on the near side of a partition.
const NODES_MAX: usize = 24;

impl World {
    /// Carries out the steps of the setup.
    pub(crate) async fn cause_incidents(&mut self) {
        for Step { incident, node, pause } in self.setup.incidents.clone() {
            let mut candidates = (node..node + self.nodes.len()).map(|node| node % self.nodes.len());
            let Some(node) = candidates.find(|&node| self.can_strike(incident, node)) else { continue };
            let lasting = self.incidents.iter().filter(|(earlier, at)| self.lasts(*earlier, *at));
            for meeting in Vec::from_iter(lasting.filter_map(|(earlier, _)| earlier.meeting(incident))) {
                self.history.count(meeting);
            }
            self.trace.event(self.now, node, "incident", incident as u64, || format!("{incident:?}"));
            self.incidents.push((incident, node));
            self.cause_incident(incident, node);
            if incident.destroys() && self.has_several_losses() {
                self.note_destroyed_writes();
                self.forget_destroyed_changes();
            }
            let begins_by = self.now + MOVE_BEGINS_WITHIN;
            while incident.moves_partitions() && !self.topology().is_changing() && self.now < begins_by {
                self.run_for(Duration::from_millis(10)).await;
            }
            self.run_for(pause).await;
        }
    }

    pub(crate) fn cause_incident(&mut self, incident: Incident, node: usize) {
        simulated::on(Arc::<Machine>::default(), || self.strike(incident, node));
    }

    /// Whether incidents have destroyed enough to take all copies of a write or a decision.
    pub(crate) fn has_several_losses(&self) -> bool {
        self.incidents.iter().filter(|(incident, _)| incident.destroys()).count() > 1
    }

    /// Whether several undeclared old disks are cut off from members that could tell them so.
    pub(crate) fn have_old_disks_lost_their_witnesses(&self) -> bool {
        !self.cuts.is_empty() && self.has_several_old_disks()
    }

    /// Whether nodes may go by different branches of the topology. After the cut, that lasts until all have the same members.
    pub(crate) fn may_have_two_majorities(&self) -> bool {
        let mut views = self.running().filter_map(|(_, process)| process.service.view());
        self.has_several_old_disks() && views.any(|view| view.topology().members() != self.topology().members())
    }

    /// Whether each machine is destroyed, or has an undeclared old disk and has not served with it yet.
    pub(crate) fn are_only_old_disks_left(&self) -> bool {
        let mut left = self.nodes.iter().enumerate().filter(|(_, node)| node.presence != Presence::Gone);
        left.all(|(index, node)| self.incidents.contains(&(Incident::OldDisk, index)) && !node.is_answering(self.now))
    }

    fn has_several_old_disks(&self) -> bool {
        self.incidents.iter().filter(|(incident, _)| *incident == Incident::OldDisk).count() > 1
    }

    fn can_strike(&self, incident: Incident, node: usize) -> bool {
        let is_left = |other: usize| other != node && self.nodes[other].presence != Presence::Gone;
        let is_possible = match incident {
            Incident::OldDisk | Incident::DeclaredOldDisk => self.nodes[node].old_disk.is_some(),
            // Without any member there is no cluster to ask.
            Incident::LostMember | Incident::LostDirectory => {
                self.members_with(Role::Normal).into_iter().any(|id| is_left(self.index_of(id)))
            }
            Incident::Join => return true,
            _ => true,
        };
        let is_starting = incident == Incident::LostMember && self.nodes[node].process.is_some();
        is_possible
            && (is_starting || self.nodes[node].is_answering(self.now))
            && !self.incidents.contains(&(incident, node))
    }

    /// Whether the cluster has yet to get over an incident. A change of the catalogue lasts because the snapshots lack it.
    fn lasts(&self, incident: Incident, node: usize) -> bool {
        match incident {
            Incident::LostDisk | Incident::OldDisk | Incident::DeclaredOldDisk => {
                !self.is_refilled(node) || self.nodes[node].disk.votes.as_ref().is_some_and(|votes| votes.lacks_votes)
            }
            Incident::LostDirectory => self.nodes[node].id.is_some_and(|id| self.topology().member(id).is_some()),
            _ => !incident.moves_partitions() || self.topology().is_changing(),
        }
    }

    fn strike(&mut self, incident: Incident, node: usize) {
        match incident {
            Incident::LostDisk => _ = self.lose_disk(node),
            Incident::LostDirectory => {
                self.switch_off(node, Presence::Gone);
                self.nodes[node].disk.lose_engine();
                self.start_namesake(node, Duration::from_secs(1));
            }
            Incident::OldDisk => self.put_old_disk_back(node),
            Incident::DeclaredOldDisk => {
                self.declare_restore(node);
                self.put_old_disk_back(node);
            }
            Incident::LostMember => self.switch_off(node, Presence::Gone),
            Incident::Down => self.switch_off(node, Presence::Away),
            Incident::Partition => {
                let is_far = |node| self.incidents.contains(&(Incident::Partition, node));
                let links = (0..NODES_MAX).flat_map(|from| (0..NODES_MAX).map(move |to| (from, to)));
                self.cuts = links.filter(|&(from, to)| is_far(from) != is_far(to)).collect();
            }
            Incident::WrongClock => self.nodes[node].wall.jump([HOUR_US, -HOUR_US][self.random.index(2)]),
            Incident::Join => _ = self.join(),
            Incident::Leave => self.send_http(node, request("POST", "/v1/admin/leave", "{}"), |_, _| ()),
            Incident::Resize => {
                let fields = json!({ "n": 2 + 2 * self.random.below(2) });
                self.send_http(node, request("PUT", format!("/v1/buckets/{EVENTUAL}"), fields), |_, _| ());
            }
            Incident::Catalogue => self.revoke_token_and_change_mode(node, LATE),
            Incident::Documents => self.store_documents(node),
        }
    }

    fn switch_off(&mut self, node: usize, presence: Presence) {
        self.crash(node, CrashLoss::Power);
        self.nodes[node].presence = presence;
    }
}

//! Start, end and periodic maintenance of a process.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use rondo_antientropy::Handoff;
use rondo_coordinator::HedgeBudget;
use rondo_gossip::FoundingState;
use rondo_storage::engine::Engine;
use rondo_storage::engine::memory::CrashLoss;
use rondo_storage::store::{Rebuild, StartVerdict, Store};
use rondo_storage::versions::ActorId;

use super::disk_records::DiskRecords;
use super::exchange::Exchanges;
use super::files::FileWriter;
use super::membership::{Membership, address, info};
use super::registers::Registers;
use super::stability::RunningStability;
use super::transfers::RunningTransfers;
use super::{Disk, Presence, Process};
use crate::mutant::Mutant;
use crate::world::{Event, ProcessEvent, World};

/// Interval of the maintenance.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);

impl World {
    /// Starts a process on the node's disk.
    pub(crate) fn start(&mut self, node: usize) {
        if self.nodes[node].process.is_some() || self.nodes[node].presence != Presence::Here {
            return;
        }
        self.nodes[node].lives += 1;
        let start = self.nodes[node].lives;
        self.nodes[node].wall.advance(self.now);
        let store = self.open_store(node);
        let clock_began = self.random.duration(Duration::ZERO, Duration::from_secs(1_000));
        let (seeds, id) = (self.seeds_for(node), self.nodes[node].id);
        let this = info(node, self.nodes[node].name.clone(), self.setup.zone(node), start);
        let (release, upgrade) = (self.nodes[node].release, self.setup.upgrade.clone().unwrap_or_default());
        let files = &self.nodes[node].disk.files;
        let (founding, installed) = (files.founding.clone(), files.installed);
        self.nodes[node].process = Some(Process {
            life: start,
            began: self.now,
            clock_began,
            store,
            membership: Membership::new(this, seeds, founding.clone(), release, upgrade),
            files: FileWriter::default(),
            view: None,
            machines: BTreeMap::new(),
            registers: Registers::default(),
            lists: BTreeMap::new(),
            calls: BTreeMap::new(),
            peers: BTreeMap::new(),
            disk_records: DiskRecords::new(self.now),
            hedges: HedgeBudget::default(),
            refill: None,
            exchanges: Exchanges::new(id),
            stability: RunningStability::default(),
            transfers: RunningTransfers::new(id, installed),
            late_merges: BTreeMap::new(),
            handoff: Handoff::default(),
            delivering: BTreeMap::new(),
            accepted_hints: super::AcceptedHints::default(),
            inbox: VecDeque::new(),
            done: Arc::default(),
            committing: 0,
        });
        self.history.count("starts");
        self.trace.event(self.now, node, "starts", start, String::new);
        if let FoundingState::Formed(founding) = founding {
            self.on_formed(node, *founding);
        }
        let turn = self.random.duration(Duration::ZERO, MAINTENANCE_INTERVAL);
        self.at_node(self.now, node, ProcessEvent::Tick);
        self.at_node(self.now, node, ProcessEvent::Exchange);
        self.at_node(self.now, node, ProcessEvent::Settle);
        self.at_node(self.now, node, ProcessEvent::Handoff);
        self.at_node(self.now, node, ProcessEvent::DiskRecords);
        self.at_node(self.now, node, ProcessEvent::Transfers { is_check: true });
        self.at_node(self.now + turn, node, ProcessEvent::Maintenance);
    }

    /// Opens the store under a new storage instance id, as `storage/src/store/lifecycle.rs` does after an unclean end.
    fn open_store(&mut self, node: usize) -> Arc<Store> {
        let mut instance = self.random.bits();
        if self.mutant == Mutant::ReusesDots {
            instance = node as u64 + 1;
        }
        let (wall, partitions) = (self.nodes[node].wall.clone(), self.topology.current().partitions());
        let Disk { engine, starts, untrusted, .. } = &mut self.nodes[node].disk;
        engine.hold();
        starts.count(ActorId(instance));
        starts.note_opened(engine.published());
        starts.serve(StartVerdict::Unconfirmed, ActorId(instance));
        let store = Store::over_distrusting(engine.clone(), wall, starts.clone(), partitions, untrusted);
        store.follow_leases(self.setup.leases.then(|| self.setup.replication()));
        Arc::new(store)
    }

    /// Ends the process at once. Its disk keeps everything except what `loss` takes.
    pub(crate) fn crash(&mut self, node: usize, loss: CrashLoss) {
        let Some(process) = self.nodes[node].process.take() else { return };
        let engine = Arc::new(self.nodes[node].disk.engine.crash(loss));
        let is_written = self.random.chance(500);
        let disk = &mut self.nodes[node].disk;
        (disk.engine, disk.untrusted) = (engine, process.store.untrusted());
        process.files.crash(&mut disk.files, is_written);
        self.nodes[node].paused_until = self.nodes[node].paused_until.min(self.now);
        self.drop_requests_to(node);
        if loss == CrashLoss::Process {
            self.hang_up(node);
        }
        self.trace.event(self.now, node, "dies", process.life, || format!("{loss:?}"));
    }

    /// Addresses at which a starting node looks for others. An operator names nodes that run.
    fn seeds_for(&mut self, node: usize) -> Vec<String> {
        let others = (0..self.nodes.len()).filter(|&other| other != node);
        let mut running: Vec<usize> = others.filter(|&other| self.nodes[other].process.is_some()).collect();
        self.random.shuffle(&mut running);
        running.into_iter().take(3).map(address).collect()
    }

    /// Writes the records of the members, if they have changed.
    fn save_members(&mut self, node: usize) {
        let Some(gossip) = &self.nodes[node].running().membership.gossip else { return };
        let members = gossip.members().infos();
        if members != self.nodes[node].disk.files.members {
            self.write_file(node, |files| files.members = members, |_, _, _| {});
        }
    }

    /// Schedules the next start of a node.
    pub(crate) fn start_later(&mut self, node: usize, after: Duration) {
        self.at(self.now + after, Event::Start { node });
    }

    pub(crate) fn run_maintenance(&mut self, node: usize) {
        let store = self.nodes[node].running().store.clone();
        store.tick();
        let reaped = store.status().reaped_total;
        // About as many steps as fit into half a second.
        for _ in 0..10_000 {
            if store.rebuild_digests() != Rebuild::Advanced {
                break;
            }
        }
        (reaped..store.status().reaped_total).for_each(|_| self.history.count("rows reaped"));
        self.save_members(node);
        self.begin_refill(node);
        if self.nodes[node].old_disk.is_none() || self.random.chance(100) {
            self.nodes[node].disk.untrusted = store.untrusted();
            self.nodes[node].old_disk = Some(self.nodes[node].disk.snapshot());
        }
        self.at_node(self.now + MAINTENANCE_INTERVAL, node, ProcessEvent::Maintenance);
    }
}

//! Injects the faults of the plan, and ends them.

use std::time::Duration;

use rondo_ring::TopologyMember;
use rondo_storage::Key;
use rondo_storage::engine::memory::CrashLoss;
use rondo_storage::engine::{Engine, Keyspace};

use crate::exclusions::{self, Extent, Loss};
use crate::plan::faults::{Fault, Rates};
use crate::world::World;
use crate::world::machine::SlowDisks;
use crate::world::process::{Node, Presence};

/// How long the clients go on after the end of the faults.
const CLIENTS_GO_ON: Duration = Duration::from_secs(2);
/// Delay before the next attempt at a fault that is not possible now.
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// A connection stays silent for 2 s after a lost message. A link that broke sooner after another could cut a node off.
const LINK_RECOVERS: Duration = Duration::from_secs(5);
/// The longest time for which a node runs that is short of CPU.
const TIME_SLICE_MAX: Duration = Duration::from_millis(20);
/// The latest beginning of each kind of fault.
const FIRST_FAULT_MAX: Duration = Duration::from_secs(25);
/// Furthest that a wall clock is set, in µs.
pub(super) const HOUR_US: i64 = 3_600_000_000;

impl World {
    /// Returns whether the clients have stopped.
    pub(crate) fn clients_are_stopped(&self) -> bool {
        self.now >= self.setup.heals_at + CLIENTS_GO_ON
    }

    /// Returns whether the faults have ended.
    pub(crate) fn is_healed(&self) -> bool {
        self.now >= self.setup.heals_at
    }

    /// Schedules the first fault of each kind, and the end of all.
    pub(crate) fn begin_faults(&mut self) {
        (self.has_faults, self.rates) = (true, self.setup.plan.rates.clone());
        *self.slow_disks.lock() =
            SlowDisks { store: self.setup.members.slow_pages, files: self.setup.members.slow_files };
        for index in 0..self.setup.plan.faults.len() {
            // Without further writes, faults meet a cluster that has reaped what it can.
            let earliest = self.setup.writes_until.map_or(Duration::from_secs(2), |until| 2 * until);
            let at = self.random.duration(earliest, FIRST_FAULT_MAX.min(self.setup.heals_at / 2));
            self.at(at, move |world| world.inject_fault(index));
        }
        if self.setup.plan.has(Fault::OldDisk) {
            self.copy_disks();
        }
        (0..self.nodes.len()).for_each(|node| self.starve(node));
        self.pass_ailment_on();
        self.at(self.setup.heals_at, Self::heal);
    }

    /// Lets a node wait for the CPU, and then run for a time slice.
    fn starve(&mut self, node: usize) {
        let Some(longest) = self.rates.starved_for else { return };
        let until = self.now + self.random.duration(Duration::ZERO, longest);
        self.nodes[node].paused_until = self.nodes[node].paused_until.max(until);
        let slice = self.random.duration(Duration::from_millis(1), TIME_SLICE_MAX);
        self.at(until + slice, move |world| world.starve(node));
    }

    /// Takes snapshots of the disks from time to time.
    fn copy_disks(&mut self) {
        for node in self.answering() {
            if self.nodes[node].old_disk.is_none() || self.random.chance(100) {
                self.nodes[node].old_disk = Some(self.nodes[node].disk.snapshot());
                self.nodes[node].old_progress = self.progress_of(node);
            }
        }
        if self.now < self.setup.writes_until.unwrap_or(self.setup.heals_at) {
            self.after(Duration::from_secs(1), Self::copy_disks);
        }
    }

    fn inject_fault(&mut self, index: usize) {
        if self.is_healed() {
            return;
        }
        let (fault, mean) = self.setup.plan.faults[index];
        // A kind of fault that has not happened yet goes first, if it needs a node to be away.
        let others = self.waiting_faults.iter().any(|&waiting| waiting != index);
        let gives_way = others && fault.takes_a_node_away() && self.has_caused(fault);
        let made = !gives_way && self.cause(fault);
        let next = if made { self.random.around(mean) } else { RETRY_AFTER };
        if made {
            self.history.count(Self::name_of(fault));
            self.waiting_faults.remove(&index);
        } else if !self.has_caused(fault) && self.is_due_before_others(fault) {
            self.waiting_faults.insert(index);
        }
        self.after(next.max(RETRY_AFTER), move |world| world.inject_fault(index));
    }

    /// The loss of a disk has to wait for much, which would hold up the other faults. So it goes first only if the run may
    /// otherwise end without one.
    fn is_due_before_others(&self, fault: Fault) -> bool {
        match fault.loses_a_disk() {
            true => {
                self.now > self.setup.heals_at / 2
                    && self.has_time_for_all_faults()
                    && self.missing_faults().contains(&Self::name_of(fault))
            }
            false => fault.takes_a_node_away(),
        }
    }

    fn has_caused(&self, fault: Fault) -> bool {
        self.history.times(Self::name_of(fault)) > 0
    }

    /// The name under which the history counts a fault.
    pub(crate) fn name_of(fault: Fault) -> &'static str {
        match fault {
            Fault::Crash => "crashes",
            Fault::PowerLoss => "power losses",
            Fault::Pause => "pauses",
            Fault::Partition | Fault::BrokenLink | Fault::Split | Fault::Outage => "partitions",
            Fault::SiteCut => "cuts of a site",
            Fault::Flap => "flaps",
            Fault::ClockJump => "clock jumps",
            Fault::DiskLoss => "lost disks",
            Fault::OldDisk => "old disks",
            Fault::Damage => "damaged rows",
            Fault::Restart => "restarts",
            Fault::BlockedFile => "blocked files",
        }
    }

    fn cause(&mut self, fault: Fault) -> bool {
        let running: Vec<usize> = (0..self.nodes.len()).filter(|&node| self.nodes[node].process.is_some()).collect();
        let Some(&node) = self.random.pick(&running) else { return false };
        let is_first_loss = |world: &mut Self| match fault {
            _ if !world.all_disks_are_whole() => false,
            Fault::OldDisk => world.are_all_members_here(),
            _ => fault == Fault::Damage || world.may_lose_votes_of(node),
        };
        if exclusions::SECOND_LOSS.applies_if(fault.loses_a_disk() && !is_first_loss(self)) {
            return false;
        }
        if (fault.takes_a_node_away() || matches!(fault, Fault::Partition | Fault::SiteCut | Fault::Flap))
            && self.an_old_disk_needs_witnesses()
        {
            return false;
        }
        match fault {
            Fault::BrokenLink if self.has_caused(fault) && self.now < self.rejoined_at + LINK_RECOVERS => false,
            Fault::Partition | Fault::BrokenLink | Fault::Split | Fault::Outage | Fault::SiteCut => {
                self.partition(fault)
            }
            Fault::Flap => self.flap(),
            Fault::ClockJump => self.clock_jumps(node),
            Fault::Damage => {
                let used = [self.contract_keys(), self.transaction_keys()].concat();
                let key = used.into_iter().nth_back(node).unwrap_or_else(|| self.any_key());
                self.damage(node, &key)
            }
            Fault::BlockedFile => self.block_file(node),
            _ if !self.may_go_away(node) => false,
            Fault::Restart => {
                self.shut_down(node);
                self.kill(node, CrashLoss::Process)
            }
            Fault::Pause => self.pause(node, Duration::from_secs(5)),
            Fault::Crash => self.kill(node, CrashLoss::Process),
            Fault::PowerLoss => self.kill(node, CrashLoss::Power),
            Fault::DiskLoss => self.lose_disk(node),
            Fault::OldDisk => self.restore_disk(node),
        }
    }

    /// Returns whether this node may stop to answer without too many members being away.
    pub(crate) fn may_go_away(&self, node: usize) -> bool {
        let members = self.topology().members().iter().map(|member| self.index_of(member.id));
        let away = members.filter(|&member| !self.nodes[member].is_answering(self.now)).count();
        away < self.setup.plan.away_max && self.nodes[node].is_answering(self.now)
    }

    /// Returns whether every disk is complete. Losses happen one at a time, and each is repaired before the next, so
    /// everything that two replicas have survives.
    pub(crate) fn all_disks_are_whole(&mut self) -> bool {
        for node in 0..self.nodes.len() {
            self.nodes[node].has_loss &= !self.is_refilled(node);
            self.nodes[node].is_restored &= self.nodes[node].has_loss;
        }
        // After a recovery, one member may be all that is left.
        let topology = self.topology();
        if topology.epoch().recovery() > 0 && (topology.voters().len() < 3 || topology.is_changing()) {
            return false;
        }
        // A replacement that has done without a later region has not repaired the loss before its refill.
        let lacks_a_region = |node: &Node| {
            !topology.places().is_empty()
                && node.process.as_ref().is_some_and(|it| !it.store.recovery().untrusted().is_empty())
        };
        let is_whole = |node: &Node| !node.has_loss && !lacks_a_region(node);
        self.nodes.iter().all(|node| node.presence == Presence::Gone || is_whole(node)) && self.no_member_is_lost()
    }

    /// Whether a node has heard what all members remember of its disk, and trusts all of it.
    pub(super) fn is_refilled(&self, node: usize) -> bool {
        self.has_heard_all(node)
            && self.nodes[node].disk.engine.damage().is_empty()
            && self.process(node).store.recovery().untrusted().is_empty()
    }

    fn has_heard_all(&self, node: usize) -> bool {
        let Node { id, process: Some(process), .. } = &self.nodes[node] else { return false };
        let mut others = self.topology().members().iter().filter(|member| Some(member.id) != *id);
        process.service.view().is_some() && others.all(|member| process.store.peer_disks().has_reported_all(member.id))
    }

    /// Whether a node has an old disk, and no member has reported to it yet. By itself it cannot tell that from a restart.
    pub(crate) fn has_unnoticed_old_disk(&self, node: usize) -> bool {
        let Node { is_restored: true, process: Some(process), .. } = &self.nodes[node] else { return false };
        let has_reported = |member: &TopologyMember| process.store.peer_disks().has_reported_all(member.id);
        !self.topology().members().iter().any(has_reported)
    }

    /// The start and the durable batch that a running node reports of its disk.
    fn progress_of(&self, node: usize) -> Option<(u64, u64)> {
        let disks = self.process(node).store.peer_disks();
        let own = self.topology().members().iter().find_map(|member| disks.report_for(member.id).sender);
        own.map(|own| (own.start.counter, own.durable))
    }

    /// Whether a node has written since its snapshot, and some member has not heard of that. To this member, the snapshot
    /// looks like the present disk.
    fn can_snapshot_deceive(&self, node: usize) -> bool {
        let Node { id: Some(id), old_progress, .. } = self.nodes[node] else { return false };
        let is_deceived = |member: &TopologyMember| {
            let process = self.nodes[self.index_of(member.id)].process.as_ref();
            let heard = process.and_then(|process| process.store.peer_disks().last_reported(id));
            member.id != id && heard.map(|heard| (heard.start.counter, heard.durable)) <= old_progress
        };
        self.progress_of(node) > old_progress && self.topology().members().iter().any(is_deceived)
    }

    /// Whether an old disk that needs all members has yet to hear from one. Only the others can tell it from a restart, so
    /// the operator keeps them within reach (docs/start/exceptions.md).
    pub(crate) fn an_old_disk_needs_witnesses(&mut self) -> bool {
        let waits = |&node: &usize| self.nodes[node].presence == Presence::Here && !self.has_heard_all(node);
        self.restored = self.restored.filter(waits);
        exclusions::OLD_DISK_ALONE.applies_if(self.restored.is_some())
    }

    /// Records that what a node holds now is lost. The keys of its hints are not known.
    pub(crate) fn note_loss(&mut self, node: usize, extent: Extent) {
        let has_hints = self.process(node).store.hints().counts().into_iter().any(|(_, kept)| kept.count > 0);
        let rows = self.nodes[node].disk.engine.scan(Keyspace::Objects, &[], None, usize::MAX).ok();
        let keys = rows.map(|rows| rows.into_iter().filter_map(|(row, _)| Key::from_row(row).ok()).collect());
        self.history.losses.push(Loss { extent, at: self.now, until: self.now, keys: keys.filter(|_| !has_hints) });
    }

    /// Records that every copy of any earlier write may be lost.
    pub(crate) fn note_double_loss(&mut self) {
        self.history.losses.push(Loss { extent: Extent::AllCopies, ..Loss::of_any_key(self.now, self.now) });
    }

    fn kill(&mut self, node: usize, loss: CrashLoss) -> bool {
        if loss == CrashLoss::Power {
            self.note_loss(node, Extent::Unsynced);
        }
        self.crash(node, loss);
        let away = self.random.duration(Duration::from_millis(100), Duration::from_secs(8));
        self.start_later(node, away);
        true
    }

    /// Replaces the disk by an empty one. The node notices that.
    pub(crate) fn lose_disk(&mut self, node: usize) -> bool {
        self.note_loss(node, Extent::OneDisk);
        self.crash(node, CrashLoss::Process);
        let lost = &mut self.nodes[node];
        lost.disk.lose_engine();
        (lost.has_loss, lost.old_disk) = (true, None);
        self.trace.event(self.now, node, "loses its engine", 0, String::new);
        let away = self.random.duration(Duration::from_millis(100), Duration::from_secs(4));
        self.start_later(node, away);
        true
    }

    /// Puts the disk back to an earlier state. The older copy looks healthy to the node.
    fn restore_disk(&mut self, node: usize) -> bool {
        let needs_all = self.setup.has_registers() || self.can_snapshot_deceive(node);
        let is_answering = |member: &TopologyMember| self.nodes[self.index_of(member.id)].is_answering(self.now);
        let is_whole = self.cuts.is_empty() && !self.is_stalled() && self.topology().members().iter().all(is_answering);
        if self.nodes[node].old_disk.is_none() {
            return false;
        }
        let is_declared = exclusions::OLD_DISK_ALONE.applies_if(needs_all && !is_whole);
        self.nodes[node].declared_restores.clear();
        if is_declared {
            self.declare_restore(node);
        }
        self.restored = (needs_all && !is_declared).then_some(node);
        self.put_old_disk_back(node);
        true
    }

    pub(super) fn declare_restore(&mut self, node: usize) {
        self.nodes[node].declared_restores = vec![format!("{}:{}", self.nodes[node].name, self.now.as_micros())];
    }

    pub(super) fn put_old_disk_back(&mut self, node: usize) {
        let old = self.nodes[node].old_disk.take().expect("the node has a snapshot");
        self.note_loss(node, Extent::OneDisk);
        self.crash(node, CrashLoss::Process);
        let restored = &mut self.nodes[node];
        (restored.disk, restored.has_loss, restored.is_restored) = (old, true, true);
        self.trace.event(self.now, node, "gets an old disk", 0, String::new);
        let away = self.random.duration(Duration::from_millis(100), Duration::from_secs(4));
        self.start_later(node, away);
    }

    pub(crate) fn pause(&mut self, node: usize, at_most: Duration) -> bool {
        let lasts = self.random.duration(Duration::from_millis(50), at_most);
        self.nodes[node].paused_until = self.now + lasts;
        self.clients_wait_for(node);
        self.trace.event(self.now, node, "stops", lasts.as_millis() as u64, || format!("for {lasts:?}"));
        true
    }

    fn clock_jumps(&mut self, node: usize) -> bool {
        let by_us = self.random.below(2 * HOUR_US as u64) as i64 - HOUR_US;
        self.nodes[node].wall.jump(by_us);
        self.check_clocks();
        self.trace.event(self.now, node, "clock", by_us as u64, || format!("set by {} s", by_us / 1_000_000));
        true
    }

    pub(crate) fn damage(&mut self, node: usize, key: &Key) -> bool {
        let engine = &self.nodes[node].disk.engine;
        if !matches!(engine.get(Keyspace::Objects, key.row()), Ok(Some(_))) {
            return false;
        }
        engine.damage_row(Keyspace::Objects, key.row());

        self.trace.event(self.now, node, "damage", 0, || format!("{key:?}"));
        self.history.losses.push(Loss { keys: Some([key.clone()].into()), ..Loss::of_any_key(self.now, self.now) });
        self.nodes[node].has_loss = true;
        true
    }

    /// Cuts the network: one node from all others, all messages from a node, one direction between two nodes, two
    /// random halves, or the replicas of a key from all other nodes. In the last case the other nodes act as fallbacks,
    /// and deliver their hints when the network is whole again.
    fn partition(&mut self, fault: Fault) -> bool {
        if exclusions::SECOND_PARTITION.applies_if(!self.cuts.is_empty()) {
            return false;
        }
        let nodes = self.nodes.len();
        let (one, other) = (self.random.index(nodes), self.random.index(nodes));
        let kind = match fault {
            Fault::Outage => 0,
            Fault::BrokenLink => 2,
            Fault::Split | Fault::SiteCut => 3,
            _ => self.random.below(6),
        };
        let key = &self.any_key();
        let replicas = self.replicas(key);
        let side: Vec<bool> = match kind {
            _ if fault == Fault::Split => (0..nodes).map(|node| node == one || node == (one + 1) % nodes).collect(),
            _ if fault == Fault::SiteCut => self.nodes.iter().map(|node| node.site == self.nodes[one].site).collect(),
            4.. => (0..nodes).map(|node| replicas.contains(&node)).collect(),
            _ => (0..nodes).map(|_| self.random.chance(500)).collect(),
        };
        for from in 0..nodes {
            for to in (0..nodes).filter(|&to| to != from) {
                let cut = match kind {
                    0 => from == one || to == one,
                    1 => from == one,
                    2 => from == one && to == other,
                    _ => side[from] != side[to],
                };
                if cut {
                    self.cuts.insert((from, to));
                }
            }
        }
        let lasts = self.random.duration(Duration::from_millis(300), Duration::from_secs(12));
        let lasts = if fault == Fault::Outage { self.setup.heals_at - self.now } else { lasts };
        self.after(lasts, Self::rejoin);
        self.trace.event(self.now, one, "partition", kind, || format!("{:?} for {lasts:?}", self.cuts));
        !self.cuts.is_empty()
    }

    fn is_stalled(&self) -> bool {
        self.stalled.is_some_and(|(_, until)| self.now < until)
    }

    fn flap(&mut self) -> bool {
        if self.is_stalled() {
            return false;
        }
        let lasts = self.random.duration(Duration::from_millis(300), Duration::from_millis(1_500));
        self.stalled = Some((0, self.now + lasts));
        self.trace.event(self.now, 0, "link is down", 0, || format!("for {lasts:?}"));
        true
    }

    pub(crate) fn rejoin(&mut self) {
        self.rejoined_at = self.now;
        self.cuts.clear();
        self.trace.event(self.now, 0, "rejoined", 0, String::new);
    }

    /// Ends all faults and starts the nodes that are down.
    fn heal(&mut self) {
        (self.has_faults, self.rates) = (false, Rates::default());
        *self.slow_disks.lock() = SlowDisks::default();
        self.cuts.clear();
        (0..self.nodes.len()).for_each(|node| self.start(node));
        self.trace.event(self.now, 0, "heals", 0, String::new);
    }
}

//! The simulated world: virtual time, and the queue of events.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rondo_antientropy::transfer::Event as TransferEvent;
use rondo_coordinator::register::ElectionEvent;
use rondo_coordinator::{CoordinatorOptions, Now, ReplicaError};
use rondo_ring::topology::Change;
use rondo_ring::{Epoch, NodeId, PartitionId, Random, Topology};

use crate::client::Client;
use crate::fault_plan::Rates;
use crate::history::{At, History};
use crate::mutant::Mutant;
use crate::network::Network;
use crate::node::Node;
use crate::node::packet::Packet;
use crate::registers::RegisterHistory;
use crate::setup::Setup;
use crate::trace::Trace;

/// An event in the queue.
#[derive(Debug)]
pub enum Event {
    /// Something happens to one process of a node. The event is dropped if that process has ended.
    Process {
        /// Index of the node.
        node: usize,
        /// Which of the node's processes.
        life: u64,
        /// What happens to it.
        what: ProcessEvent,
    },
    /// A message reaches a node, whichever of its processes runs by then.
    Arrives {
        /// Index of the sender.
        from: usize,
        /// Index of the receiver.
        to: usize,
        /// The message.
        packet: Box<Packet>,
    },
    /// A node is started.
    Start {
        /// Index of the node.
        node: usize,
    },
    /// A client sends its next request.
    Client {
        /// Index of the client.
        client: usize,
    },
    /// A fault of the plan is due.
    Fault {
        /// Index of the fault in the plan.
        index: usize,
    },
    /// An operator takes the next step of an upgrade.
    Upgrade,
    /// The network partition ends.
    Rejoined,
    /// A change of the members is due.
    Members {
        /// Index of the change in the plan.
        index: usize,
    },
    /// An operator requests a change, as often as it takes.
    Request {
        /// The change.
        change: Box<Change>,
        /// Number of attempts so far.
        attempts: u32,
    },
}

/// What happens to a process.
#[derive(Clone, Copy, Debug)]
pub enum ProcessEvent {
    /// A call failed.
    Broke {
        /// Number of the call.
        call: u64,
        /// The reason.
        error: ReplicaError,
    },
    /// The wake-up time of a machine has come. Ignored if the machine has set a later one.
    Wake {
        /// Number of the machine.
        machine: u64,
    },
    /// The wake-up time of a request on a register has come.
    WakeRegister {
        /// Number of the request.
        request: u64,
    },
    /// A promise may have been made by now.
    Promise {
        /// Number of the promise.
        number: u64,
    },
    /// The lease for which a promise waits is over.
    LeaseOver {
        /// Number of the promise.
        number: u64,
    },
    /// The time for an election is over.
    ElectionOver {
        /// Number of the election.
        number: u64,
    },
    /// The membership's tick.
    Tick,
    /// The periodic maintenance.
    Maintenance,
    /// The wake-up time of the refill has come.
    Refill,
    /// The check for due anti-entropy rounds.
    Exchange,
    /// The pause of a round is over.
    Waited {
        /// The other node of the round.
        peer: NodeId,
    },
    /// The next attempt to settle partitions is due, or the current one goes on.
    Settle,
    /// An answer to another node's attempt waits for earlier writes.
    Standing {
        /// Number of the answer.
        number: u64,
    },
    /// The check for hints to deliver.
    Handoff,
    /// The check for nodes that have not said what they remember of this node's disk.
    DiskRecords,
    /// The disk has finished a commit.
    Disk,
    /// A file is written.
    File,
    /// The fences of the topology in force are to be raised.
    Fences,
    /// There may be partitions to copy or to remove.
    Transfers {
        /// True for the periodic check.
        is_check: bool,
    },
    /// The pause of a copy is over.
    Transfer {
        /// Number of the exchange.
        number: u64,
    },
    /// The pause of a removal is over.
    Removal {
        /// The partition.
        partition: PartitionId,
    },
    /// A merge begins that was accepted before.
    LateMerge {
        /// Number of the merge.
        number: u64,
    },
    /// The process ends, because the node is no member any more.
    End,
    /// A page for a listing has been read on this node.
    Page {
        /// Number of the listing.
        list: u64,
        /// Index of the stream.
        stream: usize,
    },
}

/// A cluster, its clients and its faults.
pub struct World {
    /// Virtual time since the start of the run.
    pub now: At,
    /// The only source of randomness.
    pub random: Random,
    /// Current rates of faults.
    pub rates: Rates,
    /// Faults that have not been possible so far, by their index in the plan.
    pub(crate) waiting_faults: BTreeSet<usize>,
    /// The network.
    pub network: Network,
    /// The nodes, in the order of their ids, which begin at 1.
    pub nodes: Vec<Node>,
    /// The latest topology that a node has on disk.
    pub topology: Arc<Topology>,
    /// All decided topologies that a node has had on disk.
    pub decided: BTreeMap<Epoch, Arc<Topology>>,
    /// Options of the coordinators.
    pub options: CoordinatorOptions,
    /// The clients.
    pub clients: Vec<Client>,
    /// What the seed has drawn.
    pub setup: Setup,
    /// The defect of the driver, if any.
    pub mutant: Mutant,
    /// The history that the checkers judge.
    pub history: History,
    /// What the clients have done with registers.
    pub registers: RegisterHistory,
    /// The events, as a hash and as text.
    pub trace: Trace,
    queue: BTreeMap<(At, u64), Event>,
    serial: u64,
}

impl World {
    /// Creates a cluster and starts its nodes.
    #[must_use]
    pub fn new(setup: Setup, mutant: Mutant, readable: bool) -> Self {
        let mut random = Random::new(setup.seed ^ 0x05ee_d0fd_a7a0);
        let files = setup.files();
        let topology = Arc::new(setup.topology());
        let node = |index| Node::new(index, Setup::name(index), files.clone(), &mut random);
        let nodes = (0..setup.nodes).map(node).collect();
        let clients = (0..setup.clients).map(|_| Client::default()).collect();
        let mut world = Self {
            now: Duration::ZERO,
            random,
            rates: setup.plan.rates.clone(),
            waiting_faults: BTreeSet::new(),
            network: Network::default(),
            nodes,
            decided: BTreeMap::from([(topology.epoch(), topology.clone())]),
            topology,
            options: CoordinatorOptions::default(),
            clients,
            mutant,
            history: History { is_calm: setup.is_calm(), ..History::default() },
            registers: RegisterHistory::default(),
            trace: Trace::new(readable),
            queue: BTreeMap::new(),
            serial: 0,
            setup,
        };
        world.schedule_start();
        world
    }

    fn schedule_start(&mut self) {
        (0..self.nodes.len()).for_each(|node| self.start(node));
        for client in 0..self.clients.len() {
            let at = self.random.duration(Duration::from_millis(500), Duration::from_millis(1_500));
            self.at(at, Event::Client { client });
        }
        for index in 0..self.setup.plan.faults.len() {
            // A disk cannot be lost while another is being refilled, so this kind of fault begins early.
            let patient = self.setup.plan.faults[index].0.loses_a_disk();
            let latest = Duration::from_secs(if patient { 8 } else { 20 });
            let at = self.random.duration(Duration::from_secs(2), latest);
            self.at(at, Event::Fault { index });
        }
        if self.setup.upgrade.is_some() {
            self.at(Duration::from_secs(2), Event::Upgrade);
        }
        for index in 0..self.setup.members.changes.len() {
            self.at(self.setup.members.changes[index].0, Event::Members { index });
        }
    }

    /// Returns a number that is unique in the run.
    pub fn serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    /// Schedules an event.
    pub fn at(&mut self, time: At, event: Event) {
        let serial = self.serial();
        self.queue.insert((time.max(self.now), serial), event);
    }

    /// Returns whether an operator still has a change to request.
    pub(crate) fn has_requests(&self) -> bool {
        self.queue.values().any(|event| matches!(event, Event::Request { .. }))
    }

    /// Drops all messages that would arrive after this time.
    pub(crate) fn drop_messages_after(&mut self, latest: At) {
        self.queue.retain(|(time, _), event| *time <= latest || !matches!(event, Event::Arrives { .. }));
    }

    /// Schedules an event for the running process of a node.
    pub fn at_node(&mut self, time: At, node: usize, what: ProcessEvent) {
        if let Some(life) = self.nodes[node].life() {
            self.at(time, Event::Process { node, life, what });
        }
    }

    /// Handles all events that are due by `until`.
    pub fn run_until(&mut self, until: At) {
        while let Some((&(time, serial), _)) = self.queue.first_key_value() {
            if time > until {
                break;
            }
            let event = self.queue.remove(&(time, serial)).expect("the queue has this event");
            self.now = time;
            self.handle(event);
        }
        self.now = until;
    }

    fn handle(&mut self, event: Event) {
        let node = match &event {
            Event::Process { node, life, .. } if self.nodes[*node].life() == Some(*life) => Some(*node),
            Event::Process { .. } => return,
            Event::Arrives { to, .. } => Some(*to),
            Event::Start { .. } | Event::Client { .. } | Event::Fault { .. } | Event::Rejoined => None,
            Event::Members { .. } | Event::Upgrade | Event::Request { .. } => None,
        };
        if let Some(node) = node {
            let paused_until = self.nodes[node].paused_until;
            if paused_until > self.now {
                // A stopped node gets its events when it resumes, in any order.
                let late = self.random.duration(Duration::ZERO, Duration::from_millis(3));
                return self.at(paused_until + late, event);
            }
            self.nodes[node].wall.advance(self.now);
        }
        match event {
            Event::Process { node, what, .. } => self.handle_process_event(node, what),
            Event::Arrives { from, to, packet } => self.on_packet(from, to, *packet),
            Event::Start { node } => self.start(node),
            Event::Client { client } => self.client_acts(client),
            Event::Fault { index } => self.inject_fault(index),
            Event::Upgrade => self.steer_upgrade(),
            Event::Rejoined => self.rejoin(),
            Event::Members { index } => self.change_members(index),
            Event::Request { change, attempts } => self.request(*change, attempts),
        }
        if let Some(node) = node {
            self.finish_commits(node);
        }
    }

    fn handle_process_event(&mut self, node: usize, what: ProcessEvent) {
        match what {
            ProcessEvent::Broke { call, error } => self.on_call_broken(node, call, error),
            ProcessEvent::Wake { machine } => self.wake(node, machine),
            ProcessEvent::WakeRegister { request } => self.wake_register(node, request),
            ProcessEvent::Promise { number } => self.advance_promise(node, number),
            ProcessEvent::LeaseOver { number } => self.lease_is_over(node, number),
            ProcessEvent::ElectionOver { number } => self.on_election_event(node, number, ElectionEvent::TimedOut),
            ProcessEvent::Tick => self.membership_ticks(node),
            ProcessEvent::Maintenance => self.run_maintenance(node),
            ProcessEvent::Refill => self.advance_refill(node),
            ProcessEvent::Exchange => self.begin_due_rounds(node),
            ProcessEvent::Waited { peer } => self.round_has_waited(node, peer),
            ProcessEvent::Settle => self.settle(node),
            ProcessEvent::Standing { number } => self.advance_standing(node, number),
            ProcessEvent::Handoff => self.begin_deliveries(node),
            ProcessEvent::DiskRecords => self.ask_disk_records(node),
            ProcessEvent::Disk => self.on_commit(node),
            ProcessEvent::File => self.on_file_written(node),
            ProcessEvent::Fences => self.raise_fences(node),
            ProcessEvent::Transfers { is_check } => self.run_transfers(node, is_check),
            ProcessEvent::Transfer { number } => self.step_transfer(node, number, TransferEvent::Continue),
            ProcessEvent::Removal { partition } => self.advance_removal(node, partition),
            ProcessEvent::LateMerge { number } => self.begin_late_merge(node, number),
            ProcessEvent::End => self.end_membership(node),
            ProcessEvent::Page { list, stream } => self.page_was_read(node, list, stream),
        }
    }

    /// Returns the time on a node's monotonic clock.
    pub fn clock(&self, node: usize) -> Now {
        self.nodes[node].clock(self.now)
    }

    /// Returns the index of a node.
    #[must_use]
    pub fn index_of(&self, id: NodeId) -> usize {
        id.0 as usize - 1
    }
}

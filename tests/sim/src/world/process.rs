//! Starts and ends the processes of nodes. Each is a [`Server`] with one worker.

use std::net::SocketAddr;
use std::sync::{Arc, LazyLock, OnceLock};
use std::time::Duration;

use rondo_config::Settings;
use rondo_host::simulated;
use rondo_http::Http;
use rondo_peers::{PeerServer, SimulatedSession};
use rondo_ring::{ClusterVersion, NodeId, PartitionCount};
use rondo_server::{MembershipEnd, Server, ServerError, Service};
use rondo_simulation::reached;
use rondo_storage::Key;
use rondo_storage::engine::memory::CrashLoss;
use rondo_storage::store::{DataDirectory, Store};
use rondo_storage::versions::Dot;

use crate::exclusions;
use crate::history::At;
use crate::plan::geography::site_name;
use crate::plan::setup::factor;
use crate::world::World;
use crate::world::clock::Wall;
use crate::world::disk::Disk;
use crate::world::machine::Machine;
use crate::world::tap::Tap;

/// How long a process that ends by itself goes on with the requests that it has.
const DRAINING: Duration = Duration::from_millis(500);
/// A large cluster names only some of its nodes as seeds.
const SEEDS_MAX: usize = 12;

pub(crate) static DEFAULTS: LazyLock<Settings> = LazyLock::new(Settings::default);

/// A node. Everything except `process` outlives the process.
pub(crate) struct Node {
    /// Known from its first start on.
    pub(crate) id: Option<NodeId>,
    /// A node that takes the place of another one has its name.
    pub(crate) name: String,
    /// Its peer port. Nothing listens there.
    pub(crate) address: SocketAddr,
    pub(crate) presence: Presence,
    /// The number of its data centre.
    pub(crate) site: usize,
    /// The highest cluster version that the node's release knows.
    pub(crate) release: ClusterVersion,
    pub(crate) wall: Arc<Wall>,
    pub(crate) disk: Disk,
    /// An earlier state of the disk.
    pub(crate) old_disk: Option<Disk>,
    /// The start and the durable batch of that state.
    pub(crate) old_progress: Option<(u64, u64)>,
    /// True if the disk has lost something, and may not have it back yet.
    pub(crate) has_loss: bool,
    /// True if that loss is a return to an earlier state.
    pub(crate) is_restored: bool,
    /// The setting `restored`.
    pub(crate) declared_restores: Vec<String>,
    /// A file of the node cannot be written until this time.
    pub(crate) blocked_until: At,
    /// The process is stopped until this time.
    pub(crate) paused_until: At,
    /// Until this time, a request to remove the node may be carried out as soon as it is down.
    pub(crate) removable_until: At,
    /// The acknowledged writes of which it was the only replica when its removal was requested.
    pub(crate) only_copies: Vec<(Key, Dot)>,
    pub(crate) process: Option<Process>,
}

/// Whether a node is to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Presence {
    /// The node runs, or is down for a while.
    Here,
    /// The node stays down until the end of the run, or until the status advises its start. It remains a member.
    Away,
    /// The node has left, or is lost with its disk. It never returns under this id.
    Gone,
}

/// Everything that SIGKILL destroys.
pub(crate) struct Process {
    pub(crate) machine: Arc<Machine>,
    pub(crate) service: Arc<Service>,
    /// The handlers for clients, from the first request on.
    pub(crate) http: Arc<OnceLock<Arc<Http>>>,
    pub(crate) store: Arc<Store>,
    pub(crate) peer_port: Arc<PeerServer>,
    /// The accepted connections. If their clients owned them, two dead processes would keep each other in memory.
    pub(crate) sessions: Vec<Arc<SimulatedSession>>,
    pub(crate) is_committing: bool,
    server: Server,
}

impl Node {
    /// Returns whether the node would answer a client now.
    pub(crate) fn is_answering(&self, now: At) -> bool {
        let serves = |process: &Process| process.service.view().is_some() && !process.machine.is_closed();
        self.process.as_ref().is_some_and(serves) && self.paused_until <= now
    }
}

impl World {
    /// Adds an empty node, which is not started yet.
    pub(crate) fn add_node(&mut self) -> usize {
        let index = self.nodes.len();
        self.nodes.push(Node {
            id: None,
            name: format!("n{index}"),
            address: ([127, 0, 0, 1], 10_000 + index as u16).into(),
            presence: Presence::Here,
            site: self.setup.geography.map_or(0, |geography| geography.site_of(index)),
            release: if self.setup.upgrade.is_some() { self.earlier_release(index) } else { ClusterVersion::HIGHEST },
            wall: Wall::draw(self.created, self.setup.clock_error, &mut self.random),
            disk: Disk::default(),
            old_disk: None,
            old_progress: None,
            has_loss: false,
            is_restored: false,
            declared_restores: Vec::new(),
            blocked_until: At::ZERO,
            paused_until: At::ZERO,
            removable_until: At::ZERO,
            only_copies: Vec::new(),
            process: None,
        });
        index
    }

    /// Starts a process on the node's disk.
    pub(crate) fn start(&mut self, mut node: usize) {
        if self.nodes[node].process.is_some() || self.nodes[node].presence != Presence::Here {
            return;
        }
        let directory = Arc::new(DataDirectory::open(self.nodes[node].disk.path()).expect("the directory opens"));
        if self.nodes[node].id.is_some_and(|id| id != directory.node()) {
            node = self.succeed(node);
        }
        self.nodes[node].id = Some(directory.node());
        self.trace.event(self.now, node, "starts", 0, || directory.node().to_string());
        let machine = Machine::new(self, node);
        let process = simulated::on(machine.clone(), || self.assemble(machine, directory));
        self.nodes[node].process = Some(process.expect("the node starts"));
        self.check_clocks();
        self.take_facts(node);
    }

    /// Hands the machine of a node that is no member any more to the new node that begins there.
    fn succeed(&mut self, former: usize) -> usize {
        let index = self.add_node();
        let [former, new] = self.nodes.get_disjoint_mut([former, index]).expect("two nodes");
        std::mem::swap(&mut former.disk, &mut new.disk);
        (new.disk.engine, new.disk.votes) = (Arc::default(), None);
        (new.name, new.address, new.release) = (former.name.clone(), former.address, former.release);
        (new.site, former.presence) = (former.site, Presence::Gone);
        index
    }

    fn assemble(&self, machine: Arc<Machine>, directory: Arc<DataDirectory>) -> Result<Process, ServerError> {
        let (node, settings) = (&self.nodes[machine.node], self.settings(machine.node));
        let engine = node.disk.engine.clone();
        engine.hold();
        let store = Arc::new(Store::open_with(directory, &settings.store, node.wall.clone(), move |folder| {
            std::fs::create_dir_all(folder).expect("the temporary folder can be used");
            Ok(engine.clone())
        })?);
        let server = Server::simulated(store.clone(), settings)?;
        let (service, peer_port) = server.worker()();
        let (service, ended) = (Arc::new(service), machine.clone());
        let peer_port = peer_port.behind(|inner| Tap::before(inner, service.clone(), store.clone()));
        machine.call(server.join(), move |world, end| world.on_end(ended, end));
        let (http, sessions) = Default::default();
        Ok(Process { machine, service, http, store, peer_port, sessions, is_committing: false, server })
    }

    fn settings(&self, index: usize) -> Settings {
        let (node, setup) = (&self.nodes[index], &self.setup);
        let may_return = |other: &Node| other.presence == Presence::Away && !setup.incidents.is_empty();
        let seeds =
            self.nodes.iter().filter(|other| other.presence == Presence::Here || may_return(other)).take(SEEDS_MAX);
        let mut settings = Settings {
            name: node.name.clone(),
            zone: format!("z{}", index % setup.zones),
            peer_addr: node.address,
            seeds: seeds.map(|other| other.address.to_string()).collect(),
            bootstrap_expect: (index < setup.nodes).then_some(setup.nodes as u8),
            partitions: PartitionCount::new(setup.partitions).expect("a power of two"),
            n: factor(setup.n),
            worker_threads: 2,
            restored: node.declared_restores.clone(),
            upgrade: setup.upgrade.clone().unwrap_or_default(),
            ..DEFAULTS.clone()
        };
        match setup.geography {
            Some(geography) if geography.has_regions => settings.region = Some(site_name(node.site)),
            Some(_) => settings.zone = site_name(node.site),
            None => {}
        }
        settings.anti_entropy.interval_ms = setup.compare_interval.as_millis() as u32;
        settings.anti_entropy.reap_interval_ms = setup.reap_interval.as_millis() as u32;
        // Large enough that nothing is evicted, which would not follow from the seed.
        settings.store.recent_bytes = [0, 4 << 20][index % 2];
        // A clock that jumps makes hints old.
        settings.store.hint_age_s = 60;
        settings.store.hint_bytes = setup.hint_bytes.or(settings.store.hint_bytes);
        settings
    }

    /// Ends a process that wants to end. A supervisor starts it again, unless the node has left.
    fn on_end(&mut self, machine: Arc<Machine>, end: Result<MembershipEnd, ServerError>) {
        let node = machine.node;
        self.trace.event(self.now, node, "ends", 0, || format!("{end:?}"));
        let Node { blocked_until, paused_until, is_restored, .. } = self.nodes[node];
        let was_blocked = blocked_until > At::ZERO && self.now <= blocked_until.max(paused_until);
        match end {
            Ok(MembershipEnd::Left) => self.nodes[node].presence = Presence::Gone,
            Ok(MembershipEnd::Removed) => {}
            Ok(MembershipEnd::Outdated) if is_restored => reached("starts again after news of a later start"),
            Ok(MembershipEnd::Outdated) => {
                self.history.violated(
                    "no node gives up",
                    self.now,
                    format!("node {node} takes its disk for an old one"),
                );
            }
            Err(ServerError::System(_)) if exclusions::FAILED_START.applies_if(was_blocked) => {}
            Err(error) => self.history.violated("no node gives up", self.now, format!("node {node}: {error}")),
        }
        machine.close();
        self.after(DRAINING, move |world| {
            if machine.is_alive() {
                world.shut_down(node);
                world.start(node);
            }
        });
    }

    /// Does what SIGTERM does first. The node closes its peer port, and still serves its own clients.
    pub(crate) fn begin_to_stop(&mut self, node: usize) {
        self.trace.event(self.now, node, "drains", 0, String::new);

        let process = self.process(node);
        let machine = process.machine.clone();
        process.machine.call(process.server.drain(), move |_, ()| machine.close());
    }

    /// Ends the process with a store that is closed.
    pub(crate) fn shut_down(&mut self, node: usize) {
        self.process(node).machine.kill();
        self.process(node).store.close().expect("the store closes");
        self.crash(node, CrashLoss::Process);
    }

    /// Ends the process at once. Its disk keeps everything except what `loss` takes.
    pub(crate) fn crash(&mut self, node: usize, loss: CrashLoss) {
        let Some(Process { machine, .. }) = self.nodes[node].process.take() else { return };
        machine.kill();
        self.nodes[node].disk.crash(loss);
        self.nodes[node].paused_until = At::ZERO;
        match loss {
            CrashLoss::Process => machine.close(),
            CrashLoss::Power => self.after(Duration::from_secs(2), move |_| machine.close()),
        }
        self.drop_dead_tasks();
        self.drop_requests_to(node);
        self.trace.event(self.now, node, "dies", 0, || format!("{loss:?}"));
    }

    /// Schedules the next start of a node.
    pub(crate) fn start_later(&mut self, node: usize, after: Duration) {
        self.after(after, move |world| world.start(node));
    }

    pub(crate) fn process(&self, node: usize) -> &Process {
        self.nodes[node].process.as_ref().expect("the process is running")
    }

    pub(crate) fn running(&self) -> impl Iterator<Item = (usize, &Process)> {
        self.nodes.iter().enumerate().filter_map(|(index, node)| Some((index, node.process.as_ref()?)))
    }

    /// The nodes that would answer a client now.
    pub(crate) fn answering(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&node| self.nodes[node].is_answering(self.now)).collect()
    }

    /// Draws one of them.
    pub(crate) fn any_answering(&mut self) -> Option<usize> {
        let answering = self.answering();
        self.random.pick(&answering).copied()
    }

    /// Calls a node as its HTTP server would. `then` gets the answer, unless the process dies first.
    pub(crate) fn ask<F: Future<Output: Send> + Send + 'static>(
        &self,
        node: usize,
        ask: impl FnOnce(Arc<Service>) -> F + Send + 'static,
        then: impl FnOnce(&mut Self, F::Output) + Send + 'static,
    ) {
        let service = self.process(node).service.clone();
        self.process(node).machine.call(async move { ask(service).await }, then);
    }
}

//! The system as one simulated process sees it.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use rondo_host::simulated::{BoxFuture, DiskWork, Host, Link};
use rondo_ring::{ClusterVersion, Random};
use rondo_simulation as simulation;
use rondo_storage::store::WallClock;

use crate::world::World;
use crate::world::clock::Wall;
use crate::world::network;
use crate::world::tasks::Inbox;

/// How often the disks are slow at present, per thousand.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct SlowDisks {
    pub(crate) store: u64,
    pub(crate) files: u64,
}

/// The host of one process. The default is that of none: what begins there never runs.
#[derive(Default)]
pub(crate) struct Machine {
    /// Index of the node.
    pub(crate) node: usize,
    this: Weak<Self>,
    inbox: Arc<Inbox>,
    wall: Arc<Wall>,
    release: ClusterVersion,
    slow: Arc<parking_lot::Mutex<SlowDisks>>,
    is_alive: AtomicBool,
    is_closed: AtomicBool,
}

/// Draws something within a process.
pub(crate) fn draw<T>(draw: impl FnOnce(&mut Random) -> T) -> T {
    simulation::with(|simulation| draw(&mut simulation.random)).expect("a simulation is running")
}

impl Machine {
    pub(crate) fn new(world: &World, node: usize) -> Arc<Self> {
        Arc::new_cyclic(|this| Self {
            node,
            this: this.clone(),
            inbox: world.inbox.clone(),
            wall: world.nodes[node].wall.clone(),
            release: world.nodes[node].release,
            slow: world.slow_disks.clone(),
            is_alive: true.into(),
            is_closed: false.into(),
        })
    }

    fn this(&self) -> Arc<Self> {
        self.this.upgrade().expect("the machine is that of a process")
    }

    pub(crate) fn is_alive(&self) -> bool {
        self.is_alive.load(Ordering::Relaxed)
    }

    pub(crate) fn kill(&self) {
        self.is_alive.store(false, Ordering::Relaxed);
    }

    /// Whether other nodes can see that the connections to this process have ended.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }

    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    /// Lets the process act on the world, unless it has ended.
    pub(crate) fn emit(&self, event: impl FnOnce(&mut World) + Send + 'static) {
        if self.is_alive() {
            self.inbox.add(|work| work.events.push(Box::new(event)));
        }
    }

    /// Runs work in the process, and then passes its result to the world.
    pub(crate) fn call<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
        then: impl FnOnce(&mut World, T) + Send + 'static,
    ) {
        let this = self.this();
        self.run(Box::pin(async move {
            let result = work.await;
            this.emit(|world| then(world, result));
        }));
    }
}

impl Host for Machine {
    fn run(&self, task: BoxFuture<'static, ()>) {
        if self.is_alive() {
            self.inbox.add(|work| work.spawned.push((self.this(), task)));
        }
    }

    fn disk_time(&self, work: DiskWork) -> Duration {
        let slow = *self.slow.lock();
        draw(|random| {
            let most_ms = match work {
                DiskWork::Store if random.chance(slow.store) => 300,
                DiskWork::File if random.chance(slow.files) => 2_000,
                DiskWork::Store if random.chance(900) => 0,
                DiskWork::Store | DiskWork::File => 5,
            };
            Duration::from_millis(random.below(most_ms))
        })
    }

    fn wall_us(&self) -> u64 {
        self.wall.now_us()
    }

    fn highest_version(&self) -> ClusterVersion {
        self.release
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Link>>> {
        Box::pin(network::connect(self.this(), address.parse().expect("simulated nodes have no host names")))
    }
}

//! The tasks, threads and randomness of a node: those of the system, or those of a simulation.
//!
//! A simulation runs many nodes on one thread. To stop or kill one of them, it must know whose each task is. So `node/server`
//! and `node/peers` start their tasks here. In a shipped binary, these functions only call tokio and the system
//! ([`rondo_simulation`]).

pub mod simulated;
pub mod workers;

use std::io;

use futures_util::future::Either;
use rondo_ring::ClusterVersion;
use rondo_simulation as simulation;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;

use simulated::{DiskWork, host};

/// Marks a future as a task of this node, before it goes to a `JoinSet` or to another runtime.
pub fn task<F: Future<Output: Send> + Send + 'static>(work: F) -> impl Future<Output = F::Output> + Send + 'static {
    match host() {
        None => Either::Left(work),
        Some(host) => Either::Right(simulated::adopt(&*host, Box::pin(work))),
    }
}

/// Starts a task on the current runtime.
pub fn spawn<F: Future<Output: Send> + Send + 'static>(work: F) -> JoinHandle<F::Output> {
    tokio::spawn(task(work))
}

/// Runs work that waits for the disk. It must not wait for the engine's writer or for a timer: a simulation has one thread.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    match host() {
        None => tokio::task::spawn_blocking(work),
        Some(_) => spawn(simulated::blocking(Box::new(work))),
    }
}

/// Lets the time pass that the write of a file takes in a simulation.
pub async fn before_file() {
    simulated::wait_for(DiskWork::File).await;
}

/// A thread with a runtime of its own, which has timers, and sockets only on request.
pub struct Thread(Option<Runtime>);

impl Thread {
    /// Creates the runtime.
    pub fn new() -> io::Result<Self> {
        let runtime = || Builder::new_current_thread().enable_time().build();
        host().is_none().then(runtime).transpose().map(Self)
    }

    /// Like [`new`](Self::new), for work that connects to other nodes.
    pub fn with_sockets() -> io::Result<Self> {
        let runtime = || Builder::new_current_thread().enable_all().build();
        host().is_none().then(runtime).transpose().map(Self)
    }

    /// The runtime, for further [tasks](task).
    pub fn handle(&self) -> Handle {
        self.0.as_ref().map_or_else(Handle::current, |runtime| runtime.handle().clone())
    }

    /// Starts the thread. It ends with the work.
    pub fn run(self, name: &str, work: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
        match self.0 {
            Some(runtime) => drop(std::thread::Builder::new().name(name.into()).spawn(move || runtime.block_on(work))?),
            None => drop(spawn(work)),
        }
        Ok(())
    }
}

/// Returns 64 random bits.
pub fn random() -> u64 {
    simulation::random().unwrap_or_else(|| getrandom::u64().expect("invariant: the system has a source of randomness"))
}

/// The highest cluster version that this node offers. In a simulation, some nodes stand for the previous release.
pub fn highest_version() -> ClusterVersion {
    host().map_or(ClusterVersion::HIGHEST, |host| host.highest_version())
}

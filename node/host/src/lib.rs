//! Gives a node its tasks, threads and random numbers: those of the operating system, or those of the simulator.
//!
//! The simulator runs many nodes on one thread. To pause or kill one of them, it must know to which node each task
//! belongs. So `node/server` and `node/peers` start their tasks through this crate. In a shipped binary, no simulation
//! runs ([`rondo_simulation`]), and these functions only call tokio and the operating system.
//!
//! Start with [`spawn`] and [`Thread`]. [`simulated`] has the traits that the simulator implements, and [`workers`] has
//! the state of each worker thread.

pub mod simulated;
pub mod workers;

use std::io;

use futures_util::future::Either;
use rondo_ring::ClusterVersion;
use rondo_simulation as simulation;
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;

use simulated::{DiskWork, host};

/// Marks a future as a task of this node. Use this for a future that is not started with [`spawn`], but on a `JoinSet`
/// or on another runtime.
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

/// Runs work that blocks on the disk.
///
/// The work must not wait for the storage engine's writer or for a timer. A simulation has only one thread, so such a
/// wait would never end.
pub fn spawn_blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> JoinHandle<T> {
    match host() {
        None => tokio::task::spawn_blocking(work),
        Some(_) => spawn(simulated::run_blocking(Box::new(work))),
    }
}

/// In a simulation, waits for as long as the simulated disk takes to write a file. Otherwise returns at once.
pub async fn before_file() {
    simulated::wait_for_disk(DiskWork::File).await;
}

/// A thread with a tokio runtime of its own. In a simulation, it is only a task on the simulator's runtime.
pub struct Thread {
    /// `None` in a simulation.
    runtime: Option<Runtime>,
}

impl Thread {
    /// Creates a runtime that has timers, but no sockets. [`run`](Self::run) starts the thread.
    pub fn new() -> io::Result<Self> {
        if host().is_some() {
            return Ok(Self { runtime: None });
        }

        let runtime = Builder::new_current_thread().enable_time().build()?;
        Ok(Self { runtime: Some(runtime) })
    }

    /// Like [`new`](Self::new), for work that connects to other nodes.
    pub fn with_sockets() -> io::Result<Self> {
        if host().is_some() {
            return Ok(Self { runtime: None });
        }

        let runtime = Builder::new_current_thread().enable_all().build()?;
        Ok(Self { runtime: Some(runtime) })
    }

    /// A handle with which further [tasks](task) can be started on this thread.
    pub fn handle(&self) -> Handle {
        match &self.runtime {
            Some(runtime) => runtime.handle().clone(),
            None => Handle::current(),
        }
    }

    /// Starts the thread. It is detached, and ends when the work is complete.
    pub fn run(self, name: &str, work: impl Future<Output = ()> + Send + 'static) -> io::Result<()> {
        if let Some(runtime) = self.runtime {
            std::thread::Builder::new().name(name.into()).spawn(move || runtime.block_on(work))?;
        } else {
            spawn(work);
        }
        Ok(())
    }
}

/// Returns 64 random bits. In a simulation, they are determined by its seed.
pub fn random() -> u64 {
    simulation::random().unwrap_or_else(|| getrandom::u64().expect("invariant: the system has a source of randomness"))
}

/// The highest cluster version that this node offers. In a simulation, some nodes act as the previous release.
pub fn highest_version() -> ClusterVersion {
    match host() {
        None => ClusterVersion::HIGHEST,
        Some(host) => host.highest_version(),
    }
}

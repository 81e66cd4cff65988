//! The traits through which the simulator replaces the operating system.
//!
//! Each simulated process has a [`Host`]. All of them share one thread, so the simulator selects the current host with
//! [`on`] whenever it runs code of a process. That code finds its host with [`host`].

use std::cell::RefCell;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
pub use futures_util::future::BoxFuture;
use rondo_ring::ClusterVersion;
use rondo_simulation as simulation;
use tokio::sync::oneshot;

/// The machine of one simulated process.
pub trait Host: Send + Sync {
    /// Runs a task for as long as the process lives.
    fn run(&self, task: BoxFuture<'static, ()>);

    /// Chooses at random how long the disk takes for this work.
    fn disk_time(&self, work: DiskWork) -> Duration;

    /// The wall clock, in µs since 1970.
    fn wall_us(&self) -> u64;

    /// The highest cluster version that the process offers.
    fn highest_version(&self) -> ClusterVersion;

    /// Connects to the peer port at an address.
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Link>>>;
}

/// A simulated connection to a peer port. It stands for TCP and HTTP, and carries whole requests.
pub trait Link: Send + Sync {
    /// Whether the other end is known to be closed.
    fn is_closed(&self) -> bool;

    /// Returns the status and the body of the response, or `None` if the connection breaks.
    fn post(
        &self,
        route: &'static str,
        body: Bytes,
        on_progress: OnProgress,
    ) -> BoxFuture<'static, Option<(u16, Bytes)>>;
}

/// Called now and then while the bytes of a request or of its response cross a slow link.
pub type OnProgress = Arc<dyn Fn() + Send + Sync>;

/// A kind of disk access, for which the simulator chooses a duration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskWork {
    /// A call of the store.
    Store,

    /// The write of a small file.
    File,
}

thread_local! {
    /// The host of the simulated process whose code is running.
    static CURRENT: RefCell<Option<Arc<dyn Host>>> = const { RefCell::new(None) };
}

/// Runs `code` with this host as the current one. That has an effect only while a [`simulation`] is running.
pub fn on<T>(host: Arc<dyn Host>, code: impl FnOnce() -> T) -> T {
    let previous = CURRENT.replace(Some(host));
    let result = code();
    CURRENT.set(previous);
    result
}

/// The host of the code that is running. `None` outside of a simulation.
#[inline]
pub fn host() -> Option<Arc<dyn Host>> {
    if !simulation::is_running() {
        return None;
    }

    let host = CURRENT.with_borrow(Clone::clone).expect("invariant: every task begins through `rondo_host`");
    Some(host)
}

/// Runs the work as a task of the host. The returned future yields its result. Dropping that future cancels the work.
pub(crate) fn adopt<T: Send + 'static>(
    host: &dyn Host,
    work: BoxFuture<'static, T>,
) -> impl Future<Output = T> + use<T> {
    let (mut sender, receiver) = oneshot::channel();

    host.run(Box::pin(async move {
        tokio::select! {
            biased;
            // The returned future was dropped.
            () = sender.closed() => {}
            result = work => drop(sender.send(result)),
        }
    }));

    async {
        match receiver.await {
            Ok(result) => result,
            // The simulated process has ended. The waiting task belongs to the same process, so it must not continue.
            Err(_) => std::future::pending().await,
        }
    }
}

/// Simulates work on a blocking thread, which can be delayed both before the work and after it.
pub(crate) async fn run_blocking<T>(work: Box<dyn FnOnce() -> T + Send>) -> T {
    wait_for_disk(DiskWork::Store).await;
    let result = work();
    wait_for_disk(DiskWork::Store).await;
    result
}

/// Waits for as long as the simulated disk takes for this work. Outside of a simulation, returns at once.
pub(crate) async fn wait_for_disk(work: DiskWork) {
    let Some(delay) = host().map(|host| host.disk_time(work)) else { return };
    if !delay.is_zero() {
        tokio::time::sleep(delay).await;
    }
}

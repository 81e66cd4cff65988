//! What a simulation provides in place of the system.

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

    /// Draws the time that the disk takes.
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

/// What a thread waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DiskWork {
    /// A call of the store.
    Store,
    /// The write of a small file.
    File,
}

thread_local! {
    static CURRENT: RefCell<Option<Arc<dyn Host>>> = const { RefCell::new(None) };
}

/// Runs code as a part of the process on this host. The host counts only during a [`simulation`].
pub fn on<T>(host: Arc<dyn Host>, code: impl FnOnce() -> T) -> T {
    let outer = CURRENT.replace(Some(host));
    let result = code();
    CURRENT.set(outer);
    result
}

/// The host of the code that is running. `None` outside of a simulation.
#[inline]
pub fn host() -> Option<Arc<dyn Host>> {
    let current = || CURRENT.with_borrow(Clone::clone).expect("invariant: every task begins through `rondo_host`");
    simulation::is_running().then(current)
}

/// Lets the host run the work. The returned future has its result, and cancels it when it is dropped.
pub(crate) fn adopt<T: Send + 'static>(
    host: &dyn Host,
    work: BoxFuture<'static, T>,
) -> impl Future<Output = T> + use<T> {
    let (mut sender, result) = oneshot::channel();
    host.run(Box::pin(async move {
        tokio::select! {
            biased;
            () = sender.closed() => {}
            result = work => drop(sender.send(result)),
        }
    }));
    async {
        match result.await {
            Ok(result) => result,
            // The process has ended, and with it the task that waited.
            Err(_) => std::future::pending().await,
        }
    }
}

/// A thread can be late before its work and after it.
pub(crate) async fn blocking<T>(work: Box<dyn FnOnce() -> T + Send>) -> T {
    wait_for(DiskWork::Store).await;
    let result = work();
    wait_for(DiskWork::Store).await;
    result
}

pub(crate) async fn wait_for(work: DiskWork) {
    if let Some(time) = host().map(|host| host.disk_time(work)).filter(|time| !time.is_zero()) {
        tokio::time::sleep(time).await;
    }
}

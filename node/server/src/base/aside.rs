//! Runs work on much JSON on other threads, so that a worker goes on serving its other clients
//! (docs/decisions/0011-no-worker-waits-for-the-disk.md).

use rondo_host::spawn_blocking;
use rondo_simulation as simulation;
use rondo_storage::versions::document::LARGE_JSON_BYTES;
use tokio::sync::Semaphore;

use crate::base::panics;

/// The number of such threads at work. Many more would take the cores from the workers.
const THREADS_MAX: usize = 4;

/// The cores belong to the whole process, so this does too.
static THREADS: Semaphore = Semaphore::const_new(THREADS_MAX);

/// Does work on so many bytes of JSON: at once if they are few, and otherwise on another thread. A panic of the work has the
/// same effect in both cases.
pub async fn aside<T: Send + 'static>(json_bytes: usize, work: impl FnOnce() -> T + Send + 'static) -> T {
    // A simulation has one thread, and must not wait for the nodes of another one.
    if json_bytes <= LARGE_JSON_BYTES || simulation::is_running() {
        return work();
    }
    // Boxed, so that the futures of all other requests stay small.
    Box::pin(on_another_thread(work)).await
}

async fn on_another_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let (work, thread) = (panics::for_another_thread(work), THREADS.acquire().await);
    // The permit is held until the work has ended, even if the client has disconnected.
    match spawn_blocking(move || (work(), thread).0).await {
        Ok(ended) => ended.unwrap_or_else(|panic| panic.resume()),
        // The runtime is shutting down, and this task with it.
        Err(_) => std::future::pending().await,
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc::channel;

    use super::*;

    #[tokio::test]
    async fn the_worker_goes_on_during_large_work_and_does_small_work_itself() {
        let (sender, receiver) = channel();
        let waiting = aside(LARGE_JSON_BYTES + 1, move || receiver.recv());
        assert_eq!(tokio::join!(waiting, async { sender.send(7) }), (Ok(7), Ok(())));
        assert_eq!(aside(LARGE_JSON_BYTES, || std::thread::current().id()).await, std::thread::current().id());
    }
}

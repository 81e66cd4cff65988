//! Moves the processing of large JSON off the worker threads (docs/internals/engine.md#threads).
//!
//! A worker thread serves many clients, which would all wait while it processed one large value. So callers wrap such
//! work in [`aside`].

use rondo_host::spawn_blocking;
use rondo_simulation as simulation;
use rondo_storage::versions::document::LARGE_JSON_BYTES;
use tokio::sync::Semaphore;

use crate::base::panics;

/// Maximum number of threads that process large JSON at the same time. Many more would take the cores from the workers.
const THREADS_MAX: usize = 4;

/// One permit for each of those threads. The limit is global, because the whole process shares the cores.
static THREADS: Semaphore = Semaphore::const_new(THREADS_MAX);

/// Runs work on `json_bytes` bytes of JSON: inline if that is little, and otherwise on another thread. A panic in the
/// work has the same effect in both cases.
pub async fn aside<T: Send + 'static>(json_bytes: usize, work: impl FnOnce() -> T + Send + 'static) -> T {
    // A simulation always works inline. It has one thread, and must not wait for permits that another simulation in the
    // same process holds.
    if json_bytes <= LARGE_JSON_BYTES || simulation::is_running() {
        return work();
    }

    // Boxed, so that the futures of all other requests stay small.
    Box::pin(on_another_thread(work)).await
}

async fn on_another_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let work = panics::for_another_thread(work);
    let permit = THREADS.acquire().await;

    // The other thread holds the permit until the work has ended, even if the client disconnects before.
    let running = spawn_blocking(move || {
        let result = work();
        drop(permit);
        result
    });

    match running.await {
        Ok(Ok(value)) => value,
        Ok(Err(panic)) => panic.resume(),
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

//! Keeps tests that load the machine from running all at once.

use std::sync::{Condvar, Mutex, PoisonError};

static RUNNING: Mutex<usize> = Mutex::new(0);
static ENDED: Condvar = Condvar::new();

struct Share;

impl Share {
    fn take() -> Self {
        let most = std::thread::available_parallelism().map_or(1, usize::from) + 1;
        let running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        *ENDED.wait_while(running, |running| *running >= most).unwrap_or_else(PoisonError::into_inner) += 1;
        Self
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        *RUNNING.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        ENDED.notify_one();
    }
}

/// Marks the rest of this test as one that keeps a core busy, and waits while more such tests run than there are cores.
/// Nodes that get no CPU time look dead to each other.
pub fn heavy() {
    thread_local!(static SHARE: Share = Share::take());
    SHARE.with(|_| ());
}

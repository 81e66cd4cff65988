//! Threads that wait for the disk, so that the workers never do (docs/decisions/0011-no-worker-waits-for-the-disk.md).
//!
//! They carry out the reads and writes of keys for which memory is not enough. The threads, the queued jobs and the
//! time for each job are limited. A job that takes too long is refused and writes nothing (`job.rs`), so that another
//! replica can be asked. While the disk blocks all threads, further jobs are refused at once.
//!
//! Writes of bulky keys, such as those with much JSON, have threads of their own. Otherwise a few of them would use up the time
//! of all other jobs.

mod job;

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};
use rondo_coordinator::Now;
use rondo_simulation as simulation;
use rondo_storage::engine::EngineError;
use rondo_storage::store::{IoMode, Store, StoreError};
use tokio::runtime::Handle;

use crate::time::Clock;
use job::Job;
pub(crate) use job::{CallJob, MergeJob, ReadJob, UpdateJob};

/// Maximum number of threads, and so of reads that can wait at once. At 1 ms a read, they are enough for 32,000 reads a second.
const THREADS: usize = 32;
/// Number of threads for writes of bulky keys. They need the CPU and memory rather than the disk.
const BULKY_THREADS: usize = 4;
/// A job takes several times the size of its row in memory, so only a few jobs at a time may load a row above this size.
const LARGE_ROW_BYTES: usize = 256 << 10;
const LARGE_ROWS_AT_ONCE: usize = 4;
/// Maximum number of queued jobs. Further ones are refused at once.
const WAITING_MAX: usize = 1_024;
/// A job without an answer for this long is refused. A busy disk takes less. The timeouts of other nodes are much
/// longer, so they get the refusal before they suspect this node.
const PATIENCE: Duration = Duration::from_millis(200);
/// The same for a job that reads a very large row. Otherwise no client could read or replace it.
const BULKY_PATIENCE: Duration = Duration::from_secs(10);
/// How often the jobs are checked, as long as there are any.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A job and the time of its submission.
#[derive(Clone)]
struct QueuedJob {
    since: Now,
    job: Arc<dyn Job>,
}

#[derive(Default)]
struct JobQueue {
    waiting: VecDeque<QueuedJob>,
    /// The indexes of the threads that wait for a job, in the order in which they began to wait.
    sleeping: Vec<usize>,
    /// Whether a thread has been woken, and has not looked at the queue yet.
    is_waking: bool,
    /// Threads that were started after the first.
    further_threads: usize,
    closed: bool,
}

impl JobQueue {
    fn has_free_thread(&self) -> bool {
        self.is_waking || !self.sleeping.is_empty()
    }

    /// Returns the thread that the caller must wake for the waiting jobs.
    ///
    /// Only one is woken at a time, and it wakes the next. When the cores are busy, threads that end their jobs empty the queue
    /// first, so more would wake for nothing. The one that ran last is chosen, because its memory is still in the CPU's caches.
    fn take_thread_to_wake(&mut self) -> Option<usize> {
        if self.is_waking || self.waiting.is_empty() {
            return None;
        }

        let index = self.sleeping.pop()?;
        self.is_waking = true;
        Some(index)
    }
}

struct Shared {
    /// The beginning of the names of the threads.
    name: &'static str,
    /// Runs the tasks that the callbacks of jobs start.
    runtime: Handle,
    store: Arc<Store>,
    clock: Clock,
    patience: Duration,
    queue: Mutex<JobQueue>,
    /// One for each thread.
    arrivals: Box<[Condvar]>,
    /// The current job of each thread. Where both are locked, `queue` comes first.
    running: Box<[Mutex<Option<QueuedJob>>]>,
    /// The number of running jobs that have a large row.
    large_rows: Mutex<usize>,
    large_row_done: Condvar,
    /// Whether a task checks the jobs every [`CHECK_INTERVAL`].
    watched: AtomicBool,
    jobs_total: AtomicU64,
    refused_total: AtomicU64,
}

/// Carries out jobs that may wait for the disk. Shared by all workers. Dropping it ends the threads.
pub(crate) struct Disk {
    shared: Arc<Shared>,
    /// The threads for writes of bulky keys.
    bulky: Option<Box<Self>>,
}

impl Disk {
    /// Starts the first threads. The runtime of `watcher` enforces the time limit of the jobs, so it must not block. It also
    /// runs the tasks that their callbacks start.
    pub(crate) fn start(
        store: Arc<Store>,
        clock: Clock,
        peer_timeout_min: Duration,
        watcher: Handle,
    ) -> std::io::Result<Arc<Self>> {
        // Where peers wait for the CPU, these threads do too. The limit keeps its ratio to the timeout of a connection.
        let patience = PATIENCE.max(peer_timeout_min / 5);
        let bulky =
            Self::with("bulky", BULKY_THREADS, BULKY_PATIENCE.max(patience), store.clone(), clock, watcher.clone())?;
        let mut disk = Self::with("disk", THREADS, patience, store, clock, watcher)?;
        disk.bulky = Some(bulky.into());
        Ok(Arc::new(disk))
    }

    fn with(
        name: &'static str,
        threads: usize,
        patience: Duration,
        store: Arc<Store>,
        clock: Clock,
        watcher: Handle,
    ) -> std::io::Result<Self> {
        let shared = Arc::new(Shared {
            name,
            runtime: watcher,
            store,
            clock,
            patience,
            queue: Mutex::default(),
            arrivals: (0..threads).map(|_| Condvar::new()).collect(),
            running: (0..threads).map(|_| Mutex::default()).collect(),
            large_rows: Mutex::new(0),
            large_row_done: Condvar::new(),
            watched: AtomicBool::new(false),
            jobs_total: AtomicU64::new(0),
            refused_total: AtomicU64::new(0),
        });

        if !simulation::is_running() {
            shared.start_thread(0)?;
        }
        Ok(Self { shared, bulky: None })
    }

    /// Submits a job. It is answered exactly once, from any thread, with a refusal if it takes too long.
    pub(crate) fn submit(&self, job: impl Job) {
        let bulky = self.bulky.as_deref().filter(|_| job.writes() && self.shared.is_bulky(&job));
        bulky.unwrap_or(self).submit_shared(Arc::new(job));
    }

    fn submit_shared(&self, job: Arc<dyn Job>) {
        match self.shared.push(job) {
            Ok(()) => self.watch(),
            Err((job, why)) => self.shared.refuse(&*job, why),
        }
        if simulation::is_running() {
            let shared = self.shared.clone();
            rondo_host::spawn_blocking(move || shared.work_once());
        }
    }

    /// Jobs submitted since the start.
    pub(crate) fn jobs_total(&self) -> u64 {
        self.shared.jobs_total.load(Ordering::Relaxed)
    }

    /// Jobs that were refused.
    pub(crate) fn refused_total(&self) -> u64 {
        self.shared.refused_total.load(Ordering::Relaxed)
    }

    fn watch(&self) {
        let shared = &self.shared;
        if shared.watched.load(Ordering::SeqCst) || shared.watched.swap(true, Ordering::SeqCst) {
            return;
        }
        let shared = shared.clone();
        self.shared.runtime.spawn(rondo_host::task(async move {
            loop {
                tokio::time::sleep(CHECK_INTERVAL).await;
                if shared.refuse_late() {
                    continue;
                }
                shared.watched.store(false, Ordering::SeqCst);
                // A job submitted meanwhile found `watched` set, and started no other task.
                if shared.is_idle() || shared.watched.swap(true, Ordering::SeqCst) {
                    return;
                }
            }
        }));
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.shared.close();
    }
}

impl Shared {
    #[allow(clippy::result_large_err, reason = "the only caller passes the error on at once")]
    fn push(&self, job: Arc<dyn Job>) -> Result<(), (Arc<dyn Job>, StoreError)> {
        let since = self.clock.now();
        self.jobs_total.fetch_add(1, Ordering::Relaxed);
        let mut queue = self.queue.lock();
        if queue.closed {
            return Err((job, EngineError::Closed.into()));
        }
        if queue.waiting.len() >= WAITING_MAX {
            return Err((job, EngineError::Busy.into()));
        }
        if !queue.has_free_thread() && self.running.iter().all(|running| self.is_late(&running.lock(), since)) {
            return Err((job, StoreError::GivenUp));
        }
        queue.waiting.push_back(QueuedJob { since, job });
        self.unlock_and_wake(queue);
        Ok(())
    }

    fn unlock_and_wake(&self, mut queue: MutexGuard<'_, JobQueue>) {
        let thread = queue.take_thread_to_wake();
        drop(queue);

        if let Some(index) = thread {
            self.arrivals[index].notify_one();
        }
    }

    fn start_thread(self: &Arc<Self>, index: usize) -> std::io::Result<()> {
        let shared = self.clone();
        let work = move || {
            let _entered = shared.runtime.enter();
            shared.work(index);
        };

        std::thread::Builder::new().name(format!("{}-{index}", self.name)).spawn(work).map(drop)
    }

    /// Keeps one thread free for the next job, up to the limit. So a node whose data is cached has only a few.
    fn start_thread_if_all_are_busy(self: &Arc<Self>) {
        let mut queue = self.queue.lock();
        if queue.has_free_thread() || queue.further_threads + 1 == self.running.len() {
            return;
        }
        queue.further_threads += 1;
        let index = queue.further_threads;
        drop(queue);

        if let Err(error) = self.start_thread(index) {
            tracing::warn!(%error, "a thread for reads from the disk could not be started");
        }
    }

    fn work(self: &Arc<Self>, index: usize) {
        while let Some(job) = self.next(index) {
            self.start_thread_if_all_are_busy();

            if self.has_large_row(&*job) {
                self.run_with_large_row(job);
            } else {
                job.run(&self.store);
            }

            *self.running[index].lock() = None;
        }
    }

    /// Waits for the disk, but only for a block that the job needs anyway.
    fn has_large_row(&self, job: &dyn Job) -> bool {
        let size = job.loaded_key().and_then(|key| self.store.size(key, IoMode::Blocking));
        size.is_some_and(|bytes| bytes > LARGE_ROW_BYTES)
    }

    fn run_with_large_row(&self, job: Arc<dyn Job>) {
        let mut large_rows = self.large_rows.lock();
        self.large_row_done.wait_while(&mut large_rows, |count| *count >= LARGE_ROWS_AT_ONCE);
        *large_rows += 1;
        drop(large_rows);

        job.run(&self.store);

        *self.large_rows.lock() -= 1;
        self.large_row_done.notify_one();
    }

    /// Takes the place of the threads in a simulation.
    fn work_once(&self) {
        let next = self.queue.lock().waiting.pop_front();
        next.into_iter().for_each(|entry| entry.job.run(&self.store));
    }

    fn next(&self, index: usize) -> Option<Arc<dyn Job>> {
        let mut queue = self.queue.lock();
        let entry = loop {
            if let Some(entry) = queue.waiting.pop_front() {
                break entry;
            }
            if queue.closed {
                return None;
            }

            // The condition variables of `parking_lot` have no spurious wakeups.
            queue.sleeping.push(index);
            self.arrivals[index].wait(&mut queue);
            queue.is_waking = false;
        };
        let job = entry.job.clone();
        *self.running[index].lock() = Some(entry);

        // Wake a thread for the next job, because the disk may block this one for ever.
        self.unlock_and_wake(queue);
        Some(job)
    }

    /// Refuses the jobs whose time is over. Returns whether any are left.
    fn refuse_late(&self) -> bool {
        let now = self.clock.now();
        let mut late: Vec<Arc<dyn Job>> = Vec::new();
        let mut queue = self.queue.lock();
        while queue.waiting.front().is_some_and(|entry| now >= entry.since + self.patience) {
            late.extend(queue.waiting.pop_front().map(|entry| entry.job));
        }
        let mut left = !queue.waiting.is_empty();
        drop(queue);
        for running in &self.running {
            let running = running.lock();
            left |= running.is_some();
            if self.is_late(&running, now) {
                late.extend(running.as_ref().map(|entry| entry.job.clone()));
            }
        }
        late.iter().for_each(|job| self.refuse(&**job, StoreError::GivenUp));
        left
    }

    fn is_idle(&self) -> bool {
        self.queue.lock().waiting.is_empty() && self.running.iter().all(|running| running.lock().is_none())
    }

    fn refuse(&self, job: &dyn Job, why: StoreError) {
        if job.refuse(why) {
            self.refused_total.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Refuses all queued jobs. Running jobs are answered when they end.
    fn close(&self) {
        let waiting = {
            let mut queue = self.queue.lock();
            queue.closed = true;
            std::mem::take(&mut queue.waiting)
        };
        for arrival in &self.arrivals {
            arrival.notify_one();
        }
        waiting.iter().for_each(|entry| self.refuse(&*entry.job, EngineError::Closed.into()));
    }

    fn is_late(&self, running: &Option<QueuedJob>, now: Now) -> bool {
        let Some(QueuedJob { since, job }) = running else { return false };
        now >= *since + self.patience && (now >= *since + BULKY_PATIENCE || !self.is_bulky(&**job))
    }

    fn is_bulky(&self, job: &dyn Job) -> bool {
        job.key().is_some_and(|key| self.store.recovery().is_bulky(key))
    }
}

#[cfg(test)]
mod tests;

//! Threads that wait for the disk, so that the workers never do (docs/internals/engine.md#threads).
//!
//! When memory is not enough for a read or write of a key, `local_store.rs` submits it here as a *job*. The number of
//! threads, the length of the queue and the time for each job are limited. A watchdog task *refuses* each job that
//! takes too long: it calls the job's callback with `StoreError::GivenUp`, so that another replica can be asked. For
//! example:
//!
//! 1. A thread begins a PUT, and the disk hangs while it reads the current object.
//! 2. After 200 ms, the watchdog refuses the job. The thread stays blocked, because a read cannot be interrupted.
//! 3. When the read ends, the job sees that it was refused, and writes nothing. (Once its write has begun, a job can no
//!    longer be refused.)
//!
//! While all threads are blocked like this, further jobs are refused at once. The *workers* are the threads of the
//! async runtime. The threads here form a pool, which starts with one thread and grows as needed.
//!
//! Two separate limits deal with the rare keys that have much data:
//!
//! | term | known from | consequence | protects |
//! |---|---|---|---|
//! | *bulky* key | an earlier request | a longer time limit; writes use a second pool | the time of other jobs |
//! | *large row* | a size lookup before the job | only a few threads of a pool load one at once | memory |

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

/// Size of the ordinary pool, and so how many reads can wait at once. At 1 ms each, that is 32,000 reads a second.
const THREADS: usize = 32;
/// Number of threads for writes of bulky keys. They need the CPU and memory rather than the disk.
const BULKY_THREADS: usize = 4;
/// A row above this size is *large*.
const LARGE_ROW_BYTES: usize = 256 << 10;
/// A job needs several times the size of its row in memory, so only this many jobs of a pool load large rows at once.
const LARGE_ROWS_AT_ONCE: usize = 4;
/// Maximum number of queued jobs. Further ones are refused at once.
const WAITING_MAX: usize = 1_024;
/// A job that has no result after this long is refused. A busy disk takes less. The timeouts of other nodes are much
/// longer, so they get the refusal before they suspect this node.
const PATIENCE: Duration = Duration::from_millis(200);
/// The time limit for a job on a bulky key. With the usual limit, no client could read or replace such a key.
const BULKY_PATIENCE: Duration = Duration::from_secs(10);
/// How often the watchdog checks the jobs, as long as there are any.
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
    /// Whether a thread has been taken from `sleeping` and woken, but has not looked at the queue yet.
    is_waking: bool,
    /// The number of threads that were started after the first, which is also the index of the newest.
    further_threads: usize,
    closed: bool,
}

impl JobQueue {
    fn has_free_thread(&self) -> bool {
        self.is_waking || !self.sleeping.is_empty()
    }

    /// Returns the thread that the caller must wake for the waiting jobs.
    ///
    /// Only one thread is woken at a time. Once it has taken a job, it wakes the next if more jobs wait. Waking one for
    /// each job would be wasteful: when the cores are busy, the running threads empty the queue before the others get
    /// up.
    ///
    /// The thread that ran last is chosen, because its memory is still in the CPU's caches.
    fn take_thread_to_wake(&mut self) -> Option<usize> {
        if self.is_waking || self.waiting.is_empty() {
            return None;
        }

        let index = self.sleeping.pop()?;
        self.is_waking = true;
        Some(index)
    }
}

/// A queue of jobs, and the threads that run them.
struct ThreadPool {
    /// The beginning of the names of the threads.
    name: &'static str,
    /// Runs the tasks that the callbacks of jobs start.
    runtime: Handle,
    store: Arc<Store>,
    clock: Clock,
    /// The time limit of a job, from its submission.
    patience: Duration,
    queue: Mutex<JobQueue>,
    /// The condition variable on which each thread waits for a job.
    arrivals: Box<[Condvar]>,
    /// The current job of each thread that the pool may have. A refused job stays here until its thread returns from
    /// it. Where both are locked, `queue` comes first.
    running: Box<[Mutex<Option<QueuedJob>>]>,
    /// The number of running jobs that have a large row.
    large_rows: Mutex<usize>,
    large_row_done: Condvar,
    /// Whether a watchdog task is checking the jobs every [`CHECK_INTERVAL`].
    has_watchdog: AtomicBool,
    jobs_total: AtomicU64,
    refused_total: AtomicU64,
}

/// Carries out jobs that may wait for the disk. Shared by all workers. Dropping it ends the threads.
pub(crate) struct Disk {
    pool: Arc<ThreadPool>,
    /// A second `Disk`, with the threads for writes of bulky keys. Its own `bulky` is `None`.
    bulky: Option<Box<Self>>,
}

impl Disk {
    /// Starts the first threads. `runtime` enforces the time limit of the jobs, so it must not block. It also runs the
    /// tasks that the callbacks of jobs start.
    pub(crate) fn start(
        store: Arc<Store>,
        clock: Clock,
        peer_timeout_min: Duration,
        runtime: Handle,
    ) -> std::io::Result<Arc<Self>> {
        // The time limit is a fifth of the shortest timeout between nodes, and at least `PATIENCE`. A long timeout is
        // configured where nodes may have to wait for the CPU, and these threads then have to wait too.
        let patience = PATIENCE.max(peer_timeout_min / 5);
        let bulky_patience = BULKY_PATIENCE.max(patience);

        let bulky = Self::with_pool("bulky", BULKY_THREADS, bulky_patience, store.clone(), clock, runtime.clone())?;
        let mut disk = Self::with_pool("disk", THREADS, patience, store, clock, runtime)?;
        disk.bulky = Some(bulky.into());
        Ok(Arc::new(disk))
    }

    /// Creates a single pool of up to `threads` threads, and starts the first.
    fn with_pool(
        name: &'static str,
        threads: usize,
        patience: Duration,
        store: Arc<Store>,
        clock: Clock,
        runtime: Handle,
    ) -> std::io::Result<Self> {
        let pool = Arc::new(ThreadPool {
            name,
            runtime,
            store,
            clock,
            patience,
            queue: Mutex::default(),
            arrivals: (0..threads).map(|_| Condvar::new()).collect(),
            running: (0..threads).map(|_| Mutex::default()).collect(),
            large_rows: Mutex::new(0),
            large_row_done: Condvar::new(),
            has_watchdog: AtomicBool::new(false),
            jobs_total: AtomicU64::new(0),
            refused_total: AtomicU64::new(0),
        });

        // The simulator uses no threads here. It runs each job with `work_once` instead.
        if !simulation::is_running() {
            pool.start_thread(0)?;
        }
        Ok(Self { pool, bulky: None })
    }

    /// Submits a job. Its callback is called exactly once, from any thread, with a refusal if the job takes too long.
    pub(crate) fn submit(&self, job: impl Job) {
        let disk = match &self.bulky {
            Some(bulky) if job.writes() && self.pool.is_bulky(&job) => bulky,
            _ => self,
        };
        disk.submit_to_pool(Arc::new(job));
    }

    fn submit_to_pool(&self, job: Arc<dyn Job>) {
        match self.pool.push(job) {
            Ok(()) => self.ensure_watchdog(),
            Err((job, why)) => self.pool.refuse(&*job, why),
        }

        if simulation::is_running() {
            let pool = self.pool.clone();
            rondo_host::spawn_blocking(move || pool.work_once());
        }
    }

    /// Jobs submitted to the ordinary pool since the start. Writes of bulky keys are not counted.
    pub(crate) fn jobs_total(&self) -> u64 {
        self.pool.jobs_total.load(Ordering::Relaxed)
    }

    /// Jobs that either pool has refused since the start.
    pub(crate) fn refused_total(&self) -> u64 {
        let of_bulky = self.bulky.as_deref().map_or(0, Self::refused_total);
        self.pool.refused_total.load(Ordering::Relaxed) + of_bulky
    }

    /// Starts the watchdog task, unless it is running.
    fn ensure_watchdog(&self) {
        let has_watchdog = &self.pool.has_watchdog;
        // The flag is usually set. Loading it first avoids a write to it for each job.
        if has_watchdog.load(Ordering::SeqCst) || has_watchdog.swap(true, Ordering::SeqCst) {
            return;
        }

        self.pool.runtime.spawn(rondo_host::task(self.pool.clone().run_watchdog()));
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        self.pool.close();
    }
}

impl ThreadPool {
    /// Queues a job, or gives it back with the reason why it must be refused.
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

        // Every thread is stuck in a job whose time is over, so the new job would only wait to be refused. A thread
        // that has not been started has no job, so this is false while the pool can grow.
        let are_all_threads_blocked =
            !queue.has_free_thread() && self.running.iter().all(|running| self.is_late(&running.lock(), since));
        if are_all_threads_blocked {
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
        let pool = self.clone();
        let work = move || {
            let _entered = pool.runtime.enter();
            pool.work(index);
        };

        std::thread::Builder::new().name(format!("{}-{index}", self.name)).spawn(work).map(drop)
    }

    /// Keeps one thread free for the next job, up to the limit. So a node whose data is cached has only a few.
    fn start_thread_if_all_are_busy(self: &Arc<Self>) {
        let mut queue = self.queue.lock();
        let is_at_limit = queue.further_threads + 1 == self.running.len();
        if queue.has_free_thread() || is_at_limit {
            return;
        }

        queue.further_threads += 1;
        let index = queue.further_threads;
        drop(queue);

        if let Err(error) = self.start_thread(index) {
            tracing::warn!(%error, "a thread for reads from the disk could not be started");
        }
    }

    /// The loop of the thread with this index.
    fn work(self: &Arc<Self>, index: usize) {
        while let Some(job) = self.next_job(index) {
            self.start_thread_if_all_are_busy();

            if self.has_large_row(&*job) {
                self.run_with_large_row(job);
            } else {
                job.run(&self.store);
            }

            *self.running[index].lock() = None;
        }
    }

    /// Whether the job will load a large row. This may wait for the disk, but only for a block that the job needs
    /// anyway.
    fn has_large_row(&self, job: &dyn Job) -> bool {
        let size = job.loaded_key().and_then(|key| self.store.size(key, IoMode::Blocking));
        size.is_some_and(|bytes| bytes > LARGE_ROW_BYTES)
    }

    /// Runs the job once fewer than [`LARGE_ROWS_AT_ONCE`] others have a large row.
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
        if let Some(entry) = next {
            entry.job.run(&self.store);
        }
    }

    /// Waits for a job, and records it as the current job of this thread. Returns `None` once the pool is closed.
    fn next_job(&self, index: usize) -> Option<Arc<dyn Job>> {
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

    /// Refuses late jobs, for as long as there are any jobs.
    async fn run_watchdog(self: Arc<Self>) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            let has_jobs = self.refuse_late_jobs();
            if has_jobs {
                continue;
            }

            // A job may have arrived since the check. It saw `has_watchdog` set, and started no watchdog. So clear the
            // flag and look again. If there is a job, take the flag back and continue, unless a new watchdog has it.
            self.has_watchdog.store(false, Ordering::SeqCst);
            if self.is_idle() || self.has_watchdog.swap(true, Ordering::SeqCst) {
                return;
            }
        }
    }

    /// Refuses the jobs whose time is over. Returns whether any jobs are still queued or running.
    fn refuse_late_jobs(&self) -> bool {
        let now = self.clock.now();
        let mut late_jobs: Vec<Arc<dyn Job>> = Vec::new();

        let mut queue = self.queue.lock();
        while let Some(entry) = queue.waiting.pop_front_if(|entry| now >= entry.since + self.patience) {
            late_jobs.push(entry.job);
        }
        let mut has_jobs = !queue.waiting.is_empty();
        drop(queue);

        for running in &self.running {
            let running = running.lock();
            let Some(entry) = &*running else { continue };

            has_jobs = true;
            if self.is_late(&running, now) {
                late_jobs.push(entry.job.clone());
            }
        }

        for job in &late_jobs {
            self.refuse(&**job, StoreError::GivenUp);
        }
        has_jobs
    }

    fn is_idle(&self) -> bool {
        self.queue.lock().waiting.is_empty() && self.running.iter().all(|running| running.lock().is_none())
    }

    /// Calls the job's callback with an error. It does nothing if the job is done, has begun to write, or was already
    /// refused. So the watchdog can call it at every check while a thread is stuck.
    fn refuse(&self, job: &dyn Job, why: StoreError) {
        if job.refuse(why) {
            self.refused_total.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Refuses all queued jobs. Running jobs deliver their results when they end.
    fn close(&self) {
        let waiting = {
            let mut queue = self.queue.lock();
            queue.closed = true;
            std::mem::take(&mut queue.waiting)
        };

        for arrival in &self.arrivals {
            arrival.notify_one();
        }
        for entry in &waiting {
            self.refuse(&*entry.job, EngineError::Closed.into());
        }
    }

    /// Whether a thread is running a job whose time is over.
    fn is_late(&self, running: &Option<QueuedJob>, now: Now) -> bool {
        let Some(QueuedJob { since, job }) = running else { return false };
        if now < *since + self.patience {
            return false;
        }

        // The pool's time limit is over. But a read of a bulky key, which runs in the ordinary pool, is late only after
        // the longer limit.
        now >= *since + BULKY_PATIENCE || !self.is_bulky(&**job)
    }

    /// Whether a request has lately found the row of the job's key so large that work on it is slow even with a good
    /// disk. The store keeps a short list of such keys in memory.
    fn is_bulky(&self, job: &dyn Job) -> bool {
        job.key().is_some_and(|key| self.store.recovery().is_bulky(key))
    }
}

#[cfg(test)]
mod tests;

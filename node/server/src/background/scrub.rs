//! The scrub goes through all of this node's tables in the background, so that damage is found in rows that no client
//! reads, while other replicas still have them.
//!
//! The tables are the storage engine's SSTables. A *pass* has two phases. The *erasure* removes deleted, expired and
//! overwritten values from the files. The *check* then reads and verifies every table, and the store repairs any
//! damage. Both phases advance in small steps, and the state machine [`Scrub`] (`antientropy/src/scrub.rs`) decides
//! when each step is due.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rondo_antientropy::Scrub;
use rondo_antientropy::scrub::STEP_BYTES;
use rondo_host::spawn_blocking;
use rondo_metrics::Metrics;
use rondo_storage::engine::{EngineError, ScrubProgress};
use rondo_storage::store::{Store, WallClock};
use tokio::sync::{Notify, oneshot};

use crate::background::pace::BackgroundThrottle;
use crate::base::workers::Worker;
use crate::time::{Clock, SystemClock};

/// Name of the record, in the store's metadata, that holds the time of the last complete pass.
const LAST_PASS: &str = "scrubbed";
/// Name of the record that holds the time at which the last complete erasure began.
const LAST_ERASURE: &str = "erased";

/// The part of a pass that the next step belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The next step starts a new pass.
    Beginning,
    /// Deleted values are being erased, since this time in µs since 1970.
    Erasing { began_us: u64 },
    /// The tables are being read and verified.
    Checking,
}

/// Checks the tables of this node. Each node has one.
pub struct Scrubber {
    store: Arc<Store>,
    clock: Clock,
    /// Delays background work while it would slow clients down.
    pace: Arc<BackgroundThrottle>,
    /// Schedules the steps.
    machine: Mutex<Scrub>,
    /// Wakes the loop when an operator requests a pass.
    requested: Notify,
    /// When the last complete pass ended, in µs since 1970, or 0 if there was none.
    last_complete_us: AtomicU64,
    /// When the last complete erasure began, in µs since 1970, or 0 if there was none.
    erased_before_us: AtomicU64,
    erasure_error: Mutex<Option<String>>,
}

/// Progress of the scrub.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScrubStatus {
    /// Whether an operator has requested the current pass, which then runs without its scheduled pauses.
    pub is_requested: bool,
    /// End of the last complete pass, µs since 1970.
    pub last_complete_us: Option<u64>,
    /// No file has a value that this node had deleted or replaced by this time, µs since 1970.
    pub erased_before_us: Option<u64>,
    /// Why the last erasure was incomplete, if it was. A restart clears this.
    pub erasure_error: Option<String>,
    /// Bytes checked since this process started.
    pub checked_bytes: u64,
    /// Bytes left in the current pass. `None` if none has begun since this process started.
    pub left_bytes: Option<u64>,
}

impl Scrubber {
    /// Creates a scrubber that is idle until [`run`](Self::run) is called. A pass takes this number of days. With
    /// 0 days, passes run only on request.
    pub(crate) fn new(days: u32, store: Arc<Store>, clock: Clock, pace: Arc<BackgroundThrottle>) -> Arc<Self> {
        // A record that cannot be read counts as missing. The next pass then ends a little later.
        let last_pass_us = saved_time(&store, LAST_PASS);
        let since_last_pass = last_pass_us.map(|last| Duration::from_micros(SystemClock.now_us().saturating_sub(last)));
        let machine = Mutex::new(Scrub::new(days, since_last_pass, clock.now()));

        let last_complete_us = AtomicU64::new(last_pass_us.unwrap_or(0));
        let erased_before_us = AtomicU64::new(saved_time(&store, LAST_ERASURE).unwrap_or(0));

        Arc::new(Self {
            store,
            clock,
            pace,
            machine,
            requested: Notify::new(),
            last_complete_us,
            erased_before_us,
            erasure_error: Mutex::default(),
        })
    }

    /// Registers the metrics of the scrub.
    pub(crate) fn register_metrics(self: &Arc<Self>, metrics: &Metrics) {
        let scrubber = self.clone();
        let help = "Bytes of tables read and checked in the background";
        metrics.register_total("scrub_checked_bytes", help, move || scrubber.status().checked_bytes);

        let scrubber = self.clone();
        let help = "Bytes that the current pass over the tables has not read yet";
        let left_bytes = move || scrubber.status().left_bytes.unwrap_or_default() as f64;
        metrics.register_gauge("scrub_left_bytes", help, None, left_bytes);
    }

    /// Takes each step when it is due, for as long as the process lives.
    pub(crate) async fn run(self: Arc<Self>, worker: Worker) {
        let mut phase = Phase::Beginning;

        loop {
            let wake_at = self.machine.lock().wake_at();
            let due = async {
                match wake_at {
                    Some(at) => tokio::time::sleep_until(self.clock.instant(at)).await,
                    None => std::future::pending().await,
                }
            };

            tokio::select! {
                biased;
                // A request has changed the schedule, so the loop reads it again.
                () = self.requested.notified() => {}
                () = due => {
                    // Pause while clients would be slowed down. No peer takes part, so none asks for a longer pause.
                    self.pace.before_page(Duration::ZERO).await;
                    worker.work(self.step(&mut phase, &worker)).await;
                }
            }
        }
    }

    /// Takes one step of the pass, and reports its result to the state machine.
    async fn step(&self, phase: &mut Phase, worker: &Worker) {
        self.machine.lock().on_begin();

        match self.erase_or_check(phase, worker).await {
            Ok(progress) => {
                let is_pass_complete = progress.left_bytes == 0;
                if is_pass_complete {
                    *phase = Phase::Beginning;
                    self.save_time(LAST_PASS, &self.last_complete_us, SystemClock.now_us()).await;
                }
                self.machine.lock().on_read(progress, self.clock.now());
            }
            Err(error) => {
                tracing::warn!(%error, "the scrub could not read the disk");
                worker.failed("the disk could not be read");
                self.machine.lock().on_failure(self.clock.now());
            }
        }
    }

    /// Does the disk work of one step. The step that ends the erasure also begins the check.
    async fn erase_or_check(&self, phase: &mut Phase, worker: &Worker) -> Result<ScrubProgress, EngineError> {
        if *phase == Phase::Beginning {
            *phase = Phase::Erasing { began_us: SystemClock.now_us() };
        }

        if let Phase::Erasing { began_us } = *phase {
            let left_bytes = self.erase(began_us, worker).await;
            if left_bytes > 0 {
                return Ok(ScrubProgress { bytes: 0, left_bytes });
            }
            *phase = Phase::Checking;
        }

        let store = self.store.clone();
        spawn_blocking(move || store.recovery().scrub(STEP_BYTES)).await.expect("invariant: the store does not panic")
    }

    /// Takes a step of the erasure. Returns the bytes that are left of the whole pass, or 0 if the erasure has ended.
    async fn erase(&self, began_us: u64, worker: &Worker) -> u64 {
        let store = self.store.clone();
        let erased = spawn_blocking(move || store.recovery().erase(STEP_BYTES));

        match erased.await.expect("invariant: the store does not panic") {
            Ok(0) => {
                *self.erasure_error.lock() = None;
                self.save_time(LAST_ERASURE, &self.erased_before_us, began_us).await;
                0
            }
            // After the erasure, the check still has to read all tables.
            Ok(left_bytes) => left_bytes + self.store.recovery().table_bytes(),
            // The pass goes on, because a disk that is full or damaged needs its check all the more.
            Err(error) => {
                tracing::warn!(%error, "the scrub could not erase all deleted values");
                worker.failed("deleted values could not be erased");
                *self.erasure_error.lock() = Some(error.to_string());
                0
            }
        }
    }

    /// Stores a time in the record `name`, and then in `shown`, which the status reads. In that order, a restart cannot
    /// take back a time that the status has shown, unless the record could not be written.
    async fn save_time(&self, name: &str, shown: &AtomicU64, time_us: u64) {
        let record = time_us.to_le_bytes().to_vec().into();
        let (sender, saved) = oneshot::channel();
        let done = Box::new(move |result| drop(sender.send(result)));

        let result = match self.store.put_meta(name, record, done) {
            Ok(()) => saved.await.unwrap_or(Err(EngineError::Closed)),
            Err(error) => Err(error),
        };
        if let Err(error) = result {
            tracing::warn!(%error, "could not record that the scrub is complete");
        }

        shown.store(time_us, Ordering::Relaxed);
    }

    /// Starts a pass immediately, and runs it without the scheduled pauses.
    pub fn request_pass(&self) {
        self.machine.lock().request_pass(self.clock.now());
        self.requested.notify_one();
    }

    /// The status that the API shows.
    pub fn status(&self) -> ScrubStatus {
        let machine = self.machine.lock();
        let last_us = self.last_complete_us.load(Ordering::Relaxed);
        let erased_before_us = self.erased_before_us.load(Ordering::Relaxed);

        ScrubStatus {
            is_requested: machine.is_requested(),
            last_complete_us: Some(last_us).filter(|&last| last > 0),
            erased_before_us: Some(erased_before_us).filter(|&time| time > 0),
            erasure_error: self.erasure_error.lock().clone(),
            checked_bytes: machine.checked_bytes(),
            left_bytes: machine.left_bytes(),
        }
    }
}

/// Reads a time that [`Scrubber::save_time`] has stored. Returns `None` if the record is missing or unreadable.
fn saved_time(store: &Store, name: &str) -> Option<u64> {
    let Ok(Some(record)) = store.get_meta(name) else { return None };
    let bytes = record[..].try_into().ok()?;
    Some(u64::from_le_bytes(bytes))
}

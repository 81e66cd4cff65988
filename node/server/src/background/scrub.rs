//! Reads and checks all tables in the background. `antientropy/src/scrub.rs` decides when. The store repairs damage.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use rondo_antientropy::Scrub;
use rondo_antientropy::scrub::STEP_BYTES;
use rondo_host::spawn_blocking;
use rondo_metrics::Metrics;
use rondo_storage::store::{Store, WallClock};
use tokio::sync::Notify;

use crate::background::pace::Pace;
use crate::base::workers::Worker;
use crate::time::{Clock, SystemClock};

/// Name of the record that holds the time of the last complete pass.
const LAST_PASS: &str = "scrubbed";

/// Checks the tables of this node. Each node has one.
pub struct Scrubber {
    store: Arc<Store>,
    clock: Clock,
    pace: Arc<Pace>,
    machine: Mutex<Scrub>,
    requested: Notify,
    /// End of the last complete pass, µs since 1970; 0: never.
    last_complete_us: AtomicU64,
}

/// Progress of the scrub.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScrubStatus {
    /// Whether it reads without pauses, because a scrub was requested.
    pub is_requested: bool,
    /// End of the last complete pass, µs since 1970.
    pub last_complete_us: Option<u64>,
    /// Bytes checked since the start.
    pub checked_bytes: u64,
    /// Bytes left in the current pass. `None` if none has begun since the start.
    pub left_bytes: Option<u64>,
}

impl Scrubber {
    /// Creates a scrubber that is idle until [`run`](Self::run) is called. A pass takes this number of days; 0: on
    /// request only.
    pub(crate) fn new(days: u32, store: Arc<Store>, clock: Clock, pace: Arc<Pace>) -> Arc<Self> {
        // A record that cannot be read counts as missing. The next pass then ends a little later.
        let note = store.get_meta(LAST_PASS).ok().flatten();
        let last_us = note.and_then(|note| Some(u64::from_le_bytes(note[..].try_into().ok()?)));
        let since_last = last_us.map(|last| Duration::from_micros(SystemClock.now_us().saturating_sub(last)));
        let machine = Mutex::new(Scrub::new(days, since_last, clock.now()));
        let last_complete_us = last_us.unwrap_or_default().into();
        Arc::new(Self { store, clock, pace, machine, requested: Notify::new(), last_complete_us })
    }

    /// Registers the metrics of the scrub.
    pub(crate) fn register_metrics(self: &Arc<Self>, metrics: &Metrics) {
        let (checked, left) = (self.clone(), self.clone());
        let help = "Bytes of tables read and checked in the background";
        metrics.register_total("scrub_checked_bytes", help, move || checked.status().checked_bytes);
        let help = "Bytes that the current pass over the tables has not read yet";
        let read = move || left.status().left_bytes.unwrap_or_default() as f64;
        metrics.register_gauge("scrub_left_bytes", help, None, read);
    }

    /// Runs for as long as the process lives.
    pub(crate) async fn run(self: Arc<Self>, worker: Worker) {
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
                () = self.requested.notified() => {}
                () = due => {
                    self.pace.before_page(Duration::ZERO).await;
                    worker.work(self.step(&worker)).await;
                }
            }
        }
    }

    async fn step(&self, worker: &Worker) {
        let store = self.store.clone();
        let read = spawn_blocking(move || store.recovery().scrub(STEP_BYTES))
            .await
            .expect("invariant: the store does not panic");
        let now = self.clock.now();
        match read {
            Ok(read) => {
                if self.machine.lock().on_read(read, now) {
                    self.completed();
                }
            }
            Err(error) => {
                tracing::warn!(%error, "the scrub could not read the disk");
                worker.failed("the disk could not be read");
                self.machine.lock().on_failure(now);
            }
        }
    }

    fn completed(&self) {
        let now_us = SystemClock.now_us();
        self.last_complete_us.store(now_us, Ordering::Relaxed);
        let on_saved = |result: Result<(), _>| {
            if let Err(error) = result {
                tracing::warn!(%error, "could not record that the scrub is complete");
            }
        };
        let note = now_us.to_le_bytes().to_vec().into();
        if let Err(error) = self.store.put_meta(LAST_PASS, note, Box::new(on_saved)) {
            on_saved(Err(error));
        }
    }

    /// Starts to read everything at once, without pauses.
    pub fn request_pass(&self) {
        self.machine.lock().request_pass(self.clock.now());
        self.requested.notify_one();
    }

    /// The status that the API shows.
    pub fn status(&self) -> ScrubStatus {
        let machine = self.machine.lock();
        let last_us = self.last_complete_us.load(Ordering::Relaxed);
        ScrubStatus {
            is_requested: machine.is_requested(),
            last_complete_us: Some(last_us).filter(|&last| last > 0),
            checked_bytes: machine.checked_bytes(),
            left_bytes: machine.left_bytes(),
        }
    }
}

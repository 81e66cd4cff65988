//! Measures how slow this node itself is: the pauses of its process, and the time that its disk takes to sync.
//!
//! A *pause* is a time in which the process did not run, which shows as a late call of [`OwnTimes::note_running`]. A
//! node's *pace* is the time that it currently takes for one [`WorkKind`]: to respond, or to sync. The health monitor
//! and the time limits for peers use this node's own pace, so that a slow node does not blame its peers.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_coordinator::Now;
use rondo_gossip::health::limits::TICK;
use rondo_gossip::health::{Pauses, WorkKind};
use rondo_storage::store::Store;
use tokio::time::Instant;

use super::pace::SharedPace;

/// The times of this node, for all of its threads.
#[derive(Debug)]
pub struct OwnTimes {
    origin: Instant,
    pauses: Mutex<Pauses>,
    /// The times of the recent syncs that were measured.
    syncs: SharedPace,
    /// When the sync began that is being measured.
    syncing_since: Mutex<Option<Now>>,
}

impl OwnTimes {
    pub(crate) fn new(origin: Instant) -> Arc<Self> {
        let pauses = Mutex::new(Pauses::new(TICK));
        Arc::new(Self { origin, pauses, syncs: SharedPace::default(), syncing_since: Mutex::default() })
    }

    /// Notes that the process runs. Must be called at every [`TICK`].
    pub fn note_running(&self) {
        self.pauses.lock().note_running(self.origin.elapsed());
    }

    /// The total time for which the process has been paused, without the pauses that are normal on a busy machine.
    pub fn total_pause(&self) -> Duration {
        self.pauses.lock().total(self.origin.elapsed())
    }

    /// The longest time that a client's request which arrives now may have been on its way. This is taken to be ten
    /// seconds, extended by the pauses within that time, because requests wait in the sockets during a pause.
    pub fn longest_transit(&self) -> Duration {
        self.pauses.lock().longest_transit(self.origin.elapsed())
    }

    /// The pace of this node. Its time to respond is the length of its recent pauses. A sync that is in progress counts
    /// with the time that it has taken so far.
    pub(crate) fn pace(&self, work: WorkKind) -> Duration {
        let now = self.origin.elapsed();
        match work {
            WorkKind::Answer => self.pauses.lock().recent(now),
            WorkKind::Sync => self.sync_age().max(self.syncs.at(now).unwrap_or_default()),
        }
    }

    /// For how long the measured sync has been in progress. Zero if there is none.
    pub(crate) fn sync_age(&self) -> Duration {
        let since = *self.syncing_since.lock();
        match since {
            Some(since) => self.origin.elapsed().saturating_sub(since),
            None => Duration::ZERO,
        }
    }

    /// Starts a sync in order to time it, unless one is being timed or was timed lately.
    pub(crate) fn measure_sync(self: &Arc<Self>, store: &Store) {
        let began = self.origin.elapsed();
        {
            let mut since = self.syncing_since.lock();
            if since.is_some() || !self.syncs.claim_probe(began) {
                return;
            }
            *since = Some(began);
        }

        let this = self.clone();
        let on_synced = Box::new(move |_| {
            let now = this.origin.elapsed();
            this.syncs.note(now.saturating_sub(began), now);
            *this.syncing_since.lock() = None;
        });

        if store.sync(on_synced).is_err() {
            *self.syncing_since.lock() = None;
        }
    }
}

//! Lets a backup delay the transactions that this node coordinates, so that it does not copy half of one.
//!
//! Only transactions that write have to wait. There are two mechanisms:
//!
//! - A *pause* lasts while a snapshot is taken, and fails no transaction ([`Backups::wait_for_snapshot`]).
//! - A *hold* lasts for a whole copy, and lapses unless the backup renews it. A transaction fails if it is held until
//!   its deadline ([`Backups::admit_transaction`]). Only the command line of release 0.4.0 asks for holds.
//!
//! A *snapshot* is the state of all linearizable buckets at a moment when no transaction is half done. The backup
//! copies those buckets from it, so transactions can continue meanwhile.
//!
//! A transaction that writes passes both: first `admit_transaction`, and then, once it is its turn on its keys,
//! `wait_for_snapshot`. Usually there is neither a hold nor a pause, and it does not wait at all.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use rondo_api::backup::Hold;
use rondo_coordinator::Now;
use rondo_metrics::Metrics;
use rondo_ring::Liveness;
use tokio::sync::OnceCell;
use tokio::task::JoinSet;

use super::{BackupRequest, Backups, others};
use crate::time::Clock;

/// Maximum number of holds. A further one is ignored, as the existing holds already make transactions wait.
const HOLDS_MAX: usize = 16;
/// Maximum number of transactions that wait for a hold. They count among the requests in flight, and must leave room
/// for the others.
const WAITING_MAX: usize = 512;
/// How often a waiting transaction checks whether it may begin.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// A pause ends after this time, even if its backup has failed. This is long enough for regions that are 150 ms apart.
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(1_500);
/// How long the first transaction after this node's start waits for the other members to report their holds.
const LEARNING_LIMIT: Duration = Duration::from_millis(250);

/// The holds on this node, and the transactions that it has let through.
pub(super) struct TransactionHolds {
    clock: Clock,
    state: Mutex<HoldState>,
    /// Set once the other members were asked for their holds.
    learnt: OnceCell<()>,
}

#[derive(Default)]
struct HoldState {
    /// When each hold lapses, by its id. A `Now` is an instant on this node's monotonic clock.
    until: BTreeMap<u64, Now>,
    /// The number of transactions that wait for the holds to end.
    waiting: usize,
    /// The number of transactions that have passed the holds, and have not ended yet. A pause may still delay them.
    running: usize,
    pause: Option<Pause>,
}

/// The latest pause, which may have ended.
#[derive(Clone, Copy)]
struct Pause {
    /// The id of its snapshot.
    id: u64,
    began: Now,
    until: Now,
}

/// Counts a transaction as waiting or as running, until this is dropped.
pub struct CountedTransaction {
    holds: Arc<TransactionHolds>,
    phase: TransactionPhase,
}

#[derive(Clone, Copy)]
enum TransactionPhase {
    Waiting,
    Running,
}

impl Drop for CountedTransaction {
    fn drop(&mut self) {
        let mut state = self.holds.state.lock();
        match self.phase {
            TransactionPhase::Waiting => state.waiting -= 1,
            TransactionPhase::Running => state.running -= 1,
        }
    }
}

impl HoldState {
    /// Removes the holds that have lapsed, and returns whether any is left.
    fn is_held(&mut self, now: Now) -> bool {
        self.until.retain(|_, until| *until > now);
        !self.until.is_empty()
    }

    fn is_paused(&self, now: Now) -> bool {
        self.pause.is_some_and(|pause| now < pause.until)
    }

    /// Whether the snapshot with this id may begin a pause.
    fn may_pause(&self, id: u64, now: Now) -> bool {
        let Some(last) = self.pause else { return true };

        // Each snapshot gets only one pause.
        if last.id == id {
            return false;
        }

        // After a pause, transactions run for at least as long as the pause has lasted. So several backups cannot add
        // their pauses up.
        let lasted = last.until.saturating_sub(last.began);
        now >= last.until + lasted
    }
}

impl TransactionHolds {
    pub(super) fn new(clock: Clock, metrics: &Metrics) -> Arc<Self> {
        let holds = Arc::new(Self { clock, state: Mutex::default(), learnt: OnceCell::new() });

        let for_gauge = holds.clone();
        metrics.register_gauge("transactions_held", "1 while a backup holds transactions back", None, move || {
            let mut state = for_gauge.state.lock();
            let must_wait = state.is_held(clock.now()) || state.is_paused(clock.now());
            if must_wait { 1.0 } else { 0.0 }
        });

        holds
    }

    /// Begins the pause for a snapshot. Does nothing if `may_pause` forbids it.
    pub(super) fn pause(&self, id: u64) {
        let mut state = self.state.lock();
        let now = self.clock.now();
        if state.may_pause(id, now) {
            state.pause = Some(Pause { id, began: now, until: now + PAUSE_MAX });
        }
    }

    /// Ends the pause for a snapshot. Its record stays, for `may_pause`.
    pub(super) fn resume(&self, id: u64) {
        let mut state = self.state.lock();
        if let Some(pause) = &mut state.pause
            && pause.id == id
        {
            pause.until = pause.until.min(self.clock.now());
        }
    }

    /// Begins, renews or ends a hold, as requested. Returns whether an admitted transaction is still running, and so
    /// may be half done.
    pub(super) fn change(&self, hold: Hold) -> bool {
        match hold {
            Hold::Unchanged => {}
            Hold::Renew(id) => self.extend(id, Hold::LIFETIME),
            Hold::End(id) => self.state.lock().until.retain(|other, _| *other != id),
        }
        self.state.lock().running > 0
    }

    /// Begins or extends a hold, so that it lasts for at least this long.
    fn extend(&self, id: u64, duration: Duration) {
        let mut state = self.state.lock();
        let now = self.clock.now();

        // `is_held` comes first, because it removes the holds that have lapsed.
        let is_full = state.is_held(now) && state.until.len() >= HOLDS_MAX;
        if is_full && !state.until.contains_key(&id) {
            return;
        }

        let until = state.until.entry(id).or_default();
        *until = (now + duration).max(*until);
    }

    /// The holds, each with the time that it has left.
    pub(super) fn remaining(&self) -> Vec<(u64, Duration)> {
        let now = self.clock.now();
        self.state.lock().until.iter().map(|(id, until)| (*id, until.saturating_sub(now))).collect()
    }

    /// Counts a transaction as running, unless a hold is in force.
    fn try_run(self: &Arc<Self>) -> Option<CountedTransaction> {
        let mut state = self.state.lock();
        if state.is_held(self.clock.now()) {
            return None;
        }

        state.running += 1;
        Some(CountedTransaction { holds: self.clone(), phase: TransactionPhase::Running })
    }

    /// Counts a transaction as waiting, unless too many are.
    fn try_wait(self: &Arc<Self>) -> Option<CountedTransaction> {
        let mut state = self.state.lock();
        if state.waiting >= WAITING_MAX {
            return None;
        }

        state.waiting += 1;
        Some(CountedTransaction { holds: self.clone(), phase: TransactionPhase::Waiting })
    }

    async fn admit(self: &Arc<Self>, deadline: Now) -> Option<CountedTransaction> {
        if let Some(running) = self.try_run() {
            return Some(running);
        }

        let _waiting = self.try_wait()?;
        while self.clock.now() + CHECK_INTERVAL < deadline {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if let Some(running) = self.try_run() {
                return Some(running);
            }
        }

        None
    }
}

impl Backups {
    /// Waits while a snapshot is taken, but for at most half of the time until the deadline. The transaction may then
    /// begin despite the pause: at worst, the backup has to retry its snapshot.
    pub async fn wait_for_snapshot(&self, deadline: Now) {
        let TransactionHolds { clock, state, .. } = &*self.holds;
        let until = clock.now() + deadline.saturating_sub(clock.now()) / 2;
        while state.lock().is_paused(clock.now()) && clock.now() + CHECK_INTERVAL < until {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Waits until a transaction that writes may begin. The transaction counts as running until the result is dropped.
    /// Returns `None` if a backup holds it back until its deadline, or if too many transactions are waiting.
    pub async fn admit_transaction(self: &Arc<Self>, deadline: Now) -> Option<CountedTransaction> {
        // A node that has just started does not hear of a hold before its next renewal. So the first transaction asks
        // the other members, on the `control` thread, which owns the connections to other nodes.
        let learning = || async { drop(self.control.spawn(rondo_host::task(self.clone().learn_holds())).await) };
        self.holds.learnt.get_or_init(learning).await;

        self.holds.admit(deadline).await
    }

    /// Adopts the holds of the members that are up.
    async fn learn_holds(self: Arc<Self>) {
        let Ok(view) = self.view() else { return };

        let mut requests = JoinSet::new();
        for node in others(&view).into_iter().filter(|node| view.liveness(*node) == Liveness::Up) {
            let backups = self.clone();
            requests.spawn(rondo_host::task(async move {
                backups.ask::<Vec<(u64, Duration)>>(node, &BackupRequest::Holds, LEARNING_LIMIT).await
            }));
        }

        for response in requests.join_all().await {
            for (id, remaining) in response.unwrap_or_default() {
                self.holds.extend(id, remaining.min(Hold::LIFETIME));
            }
        }
    }
}

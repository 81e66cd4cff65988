//! A backup can make transactions that write wait on this node. All other requests go on.
//!
//! A *pause* lasts while a snapshot is taken, and fails no transaction. A *hold* lasts for a whole copy, and only the command line
//! of release 0.4.0 asks for one.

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

use super::{Backups, Question, others};
use crate::time::Clock;

/// Maximum number of holds. A further backup relies on those that there are.
const HOLDS_MAX: usize = 16;
/// Maximum number of transactions that wait. They count among the requests in flight, and must leave room for the others.
const WAITING_MAX: usize = 512;
/// How often a waiting transaction checks whether it may begin.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// A pause ends after this time, whatever becomes of its backup. It suffices for regions that are 150 ms apart.
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(1_500);
/// How long the first transaction after a start waits for the holds of the other members.
const LEARNING_LIMIT: Duration = Duration::from_millis(250);

/// The holds on this node, and the transactions that it has let through.
pub(super) struct Holds {
    clock: Clock,
    state: Mutex<State>,
    /// Set once the other members were asked for their holds.
    learnt: OnceCell<()>,
}

#[derive(Default)]
struct State {
    /// When each hold lapses.
    until: BTreeMap<u64, Now>,
    waiting: usize,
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

/// Counts a transaction until it is dropped.
pub struct Counted {
    holds: Arc<Holds>,
    count: fn(&mut State) -> &mut usize,
}

impl Drop for Counted {
    fn drop(&mut self) {
        *(self.count)(&mut self.holds.state.lock()) -= 1;
    }
}

impl State {
    fn is_held(&mut self, now: Now) -> bool {
        self.until.retain(|_, until| *until > now);
        !self.until.is_empty()
    }

    fn is_paused(&self, now: Now) -> bool {
        self.pause.is_some_and(|pause| now < pause.until)
    }

    /// After a pause, transactions run for at least as long as it has lasted. So several backups cannot add their pauses up.
    fn may_pause(&self, id: u64, now: Now) -> bool {
        self.pause.is_none_or(|last| last.id != id && now >= last.until + last.until.saturating_sub(last.began))
    }
}

impl Holds {
    pub(super) fn new(clock: Clock, metrics: &Metrics) -> Arc<Self> {
        let holds = Arc::new(Self { clock, state: Mutex::default(), learnt: OnceCell::new() });
        let read = holds.clone();
        metrics.register_gauge("transactions_held", "1 while a backup holds transactions back", None, move || {
            let mut state = read.state.lock();
            f64::from(u8::from(state.is_held(clock.now()) || state.is_paused(clock.now())))
        });
        holds
    }

    /// Begins the pause for a snapshot.
    pub(super) fn pause(&self, id: u64) {
        let (mut state, now) = (self.state.lock(), self.clock.now());
        if state.may_pause(id, now) {
            state.pause = Some(Pause { id, began: now, until: now + PAUSE_MAX });
        }
    }

    /// Ends the pause for a snapshot.
    pub(super) fn resume(&self, id: u64) {
        if let Some(pause) = self.state.lock().pause.as_mut().filter(|pause| pause.id == id) {
            pause.until = pause.until.min(self.clock.now());
        }
    }

    /// Changes a hold. Returns whether a transaction is still running.
    pub(super) fn change(&self, hold: Hold) -> bool {
        match hold {
            Hold::Unchanged => {}
            Hold::Renew(id) => self.keep(id, Hold::LIFETIME),
            Hold::End(id) => self.state.lock().until.retain(|other, _| *other != id),
        }
        self.state.lock().running > 0
    }

    fn keep(&self, id: u64, lifetime: Duration) {
        let (mut state, now) = (self.state.lock(), self.clock.now());
        if !state.is_held(now) || state.until.len() < HOLDS_MAX || state.until.contains_key(&id) {
            let until = state.until.entry(id).or_default();
            *until = (now + lifetime).max(*until);
        }
    }

    /// The holds, each with the time that it has left.
    pub(super) fn remaining(&self) -> Vec<(u64, Duration)> {
        let now = self.clock.now();
        self.state.lock().until.iter().map(|(id, until)| (*id, until.saturating_sub(now))).collect()
    }

    fn count_if(
        self: &Arc<Self>,
        count: fn(&mut State) -> &mut usize,
        allows: impl FnOnce(&mut State) -> bool,
    ) -> Option<Counted> {
        let mut state = self.state.lock();
        allows(&mut state).then(|| {
            *count(&mut state) += 1;
            Counted { holds: self.clone(), count }
        })
    }

    async fn admit(self: &Arc<Self>, deadline: Now) -> Option<Counted> {
        let begin = || self.count_if(|state| &mut state.running, |state| !state.is_held(self.clock.now()));
        if let Some(running) = begin() {
            return Some(running);
        }
        let _waiting = self.count_if(|state| &mut state.waiting, |state| state.waiting < WAITING_MAX)?;
        while self.clock.now() + CHECK_INTERVAL < deadline {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if let Some(running) = begin() {
                return Some(running);
            }
        }
        None
    }
}

impl Backups {
    /// Waits while a snapshot is taken, but for at most half of the time until the deadline. A transaction that begins all the
    /// same only makes the backup try again.
    pub async fn wait_for_snapshot(&self, deadline: Now) {
        let Holds { clock, state, .. } = &*self.holds;
        let until = clock.now() + deadline.saturating_sub(clock.now()) / 2;
        while state.lock().is_paused(clock.now()) && clock.now() + CHECK_INTERVAL < until {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
    }

    /// Waits until a transaction that writes may begin. It counts as running until the result is dropped. `None` if a backup
    /// holds it back until its deadline, or if too many wait.
    pub async fn admit_transaction(self: &Arc<Self>, deadline: Now) -> Option<Counted> {
        // A node that has just started has not got the next renewal yet.
        let learning = || async { drop(self.control.spawn(rondo_host::task(self.clone().learn_holds())).await) };
        self.holds.learnt.get_or_init(learning).await;
        self.holds.admit(deadline).await
    }

    async fn learn_holds(self: Arc<Self>) {
        let Ok(view) = self.view() else { return };
        let mut asked = JoinSet::new();
        for node in others(&view).into_iter().filter(|node| view.liveness(*node) == Liveness::Up) {
            let backups = self.clone();
            asked.spawn(rondo_host::task(async move {
                backups.ask::<Vec<(u64, Duration)>>(node, &Question::Holds, LEARNING_LIMIT).await
            }));
        }
        for (id, left) in asked.join_all().await.into_iter().flatten().flatten() {
            self.holds.keep(id, left.min(Hold::LIFETIME));
        }
    }
}

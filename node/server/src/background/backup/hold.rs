//! While a backup has a hold on this node, the node begins no transaction that writes. All other requests go on.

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
/// How often a waiting transaction looks whether the holds have ended.
const PAUSE: Duration = Duration::from_millis(50);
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
}

impl Holds {
    pub(super) fn new(clock: Clock, metrics: &Metrics) -> Arc<Self> {
        let holds = Arc::new(Self { clock, state: Mutex::default(), learnt: OnceCell::new() });
        let read = holds.clone();
        metrics.register_gauge("transactions_held", "1 while a backup holds transactions back", None, move || {
            f64::from(u8::from(read.state.lock().is_held(clock.now())))
        });
        holds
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
        while self.clock.now() + PAUSE < deadline {
            tokio::time::sleep(PAUSE).await;
            if let Some(running) = begin() {
                return Some(running);
            }
        }
        None
    }
}

impl Backups {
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

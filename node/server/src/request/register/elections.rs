//! Elections of this node, and the promises that it makes. Requests that need the same election share it.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;
use rondo_coordinator::register::{Election, ElectionAction, ElectionActions, ElectionEvent};
use rondo_coordinator::{Failure, Now};
use rondo_ring::{Epoch, PartitionId, ReplicationFactor, Token, View};
use rondo_simulation::{mutant, reached};
use rondo_storage::engine::EngineError;
use rondo_storage::store::{Candidacy, Group, PROMISE_PAUSE, StoreError};
use rondo_storage::versions::Round;
use tokio::sync::mpsc::unbounded_channel;
use tokio::sync::oneshot;
use tokio::time::timeout_at;

use crate::request::drive::Driver;

/// Called when an election has ended.
type Elected = Box<dyn FnOnce(Result<(), Failure>) + Send>;

/// The elections that are under way. Shared by all workers.
#[derive(Default)]
pub(crate) struct Elections {
    /// The requests that wait for each of them.
    waiting: Mutex<HashMap<Group, Vec<Elected>>>,
    /// When another node has last asked for a promise. There are at most nine groups for each partition.
    pub(super) competitors: Mutex<HashMap<Group, Now>>,
    /// The groups for which this node asks for a lease.
    pub(super) leases: Mutex<HashSet<Group>>,
}

impl Driver {
    /// Makes this node the leader of a key's group in a round above this one, unless it leads a round that will do
    /// ([`RegisterAction::Elect`](rondo_coordinator::register::RegisterAction::Elect)).
    pub(crate) fn elect(
        self: &Arc<Self>,
        token: Token,
        n: ReplicationFactor,
        above: Round,
        failed_in: Round,
        elected: impl FnOnce(Result<(), Failure>) + Send + 'static,
    ) {
        let store = self.local.store();
        let (Some(group), Some(view)) = (store.registers().group(token, n), (self.newest_view)()) else {
            return elected(Err(Failure::Busy));
        };
        let mut under_way = self.elections.waiting.lock();
        if let Some(waiting) = under_way.get_mut(&group) {
            return waiting.push(Box::new(elected));
        }
        let is_usable = |round| round >= above && round > failed_in;
        // Read while the elections are locked, so that one that has just ended counts.
        if store.registers().leads(group, view.placement(token, n).since).is_some_and(is_usable) {
            drop(under_way);
            return elected(Ok(()));
        }
        under_way.insert(group, vec![Box::new(elected)]);
        drop(under_way);
        let driver = self.clone();
        rondo_host::spawn(async move {
            let result = driver.hold_election(group, above, Election::start).await;
            let waiting = driver.elections.waiting.lock().remove(&group).unwrap_or_default();
            waiting.into_iter().for_each(|elected| elected(result.clone()));
        });
    }

    /// Begins new rounds of partitions that this node has refilled, for the buckets with up to this N. Until then its votes
    /// must not count. Returns the partitions of which all replicas have answered.
    pub(crate) async fn elect_after_refill(
        self: &Arc<Self>,
        partitions: &[PartitionId],
        n_max: ReplicationFactor,
    ) -> Vec<PartitionId> {
        let electing = partitions.iter().map(|&partition| {
            let driver = self.clone();
            rondo_host::spawn(async move { driver.begin_rounds(partition, n_max).await.is_ok().then_some(partition) })
        });
        let mut begun = Vec::new();
        for electing in electing.collect::<Vec<_>>() {
            begun.extend(electing.await.ok().flatten());
        }
        begun
    }

    async fn begin_rounds(self: Arc<Self>, partition: PartitionId, n_max: ReplicationFactor) -> Result<(), Failure> {
        let view = (self.newest_view)().ok_or(Failure::Busy)?;
        for n in self.buckets.register_factors() {
            if n <= n_max && view.placement_of(partition, n).takes_writes(view.this()) {
                self.hold_election(Group { partition, n }, Round(0), Election::after_refill).await?;
            }
        }
        Ok(())
    }

    async fn hold_election(
        self: &Arc<Self>,
        group: Group,
        above: Round,
        start: fn(Group, Round, &Arc<View>) -> (Election, ElectionActions),
    ) -> Result<(), Failure> {
        let (store, view) = (self.local.store(), (self.newest_view)().ok_or(Failure::Busy)?);
        let (mut election, mut actions) = start(group, above.max(store.registers().promised(group)), &view);
        let (events, mut received) = unbounded_channel();
        let (planned, began) = (election.planned(), self.clock.now());
        let (mut deadline, latest) = (began + election.patience(Now::ZERO), began + election.patience(Now::MAX));
        let restraint = election.restraint();
        let candidacy = if election.is_after_refill() { Candidacy::Refilled } else { Candidacy::New };
        loop {
            for action in actions {
                let (driver, events) = (self.clone(), events.clone());
                match action {
                    ElectionAction::PromiseHere(round) => drop(rondo_host::spawn(async move {
                        if !driver.let_competitors_finish(group, restraint, deadline).await {
                            return;
                        }
                        let promised = driver.promise(group, round, candidacy, planned).await;
                        drop(events.send(ElectionEvent::Promised(promised)));
                    })),
                    ElectionAction::Send { to, round, request } => {
                        let event = move |result| ElectionEvent::Reply { from: to, round, result };
                        let reply = Box::new(move |result| drop(events.send(event(result))));
                        self.replicas.send(to, request, planned, None, latest, reply);
                    }
                    ElectionAction::Finish(result) => {
                        let round = result?;
                        store.registers().lead(group, round, planned);
                        reached("leaders");
                        tracing::debug!(partition = group.partition.0, n = group.n.get(), round = round.0, "leads");
                        return Ok(());
                    }
                }
            }
            let until = deadline.min(self.clock.now() + Election::LATE_AFTER);
            let event = match timeout_at(self.clock.instant(until), received.recv()).await {
                Ok(event) => event.expect("invariant: `events` keeps the channel open"),
                Err(_) if until < deadline => {
                    let view = (self.newest_view)().ok_or(Failure::Busy)?;
                    deadline = deadline.max(began + election.patience(self.pace_of_majorities(&view, group.n)));
                    ElectionEvent::Late(view)
                }
                Err(_) => ElectionEvent::TimedOut,
            };
            actions = election.on_event(event);
        }
    }

    /// Waits until no other node has asked for a promise for the time `restraint` (L6). Returns false if that takes until the deadline.
    async fn let_competitors_finish(&self, group: Group, restraint: Now, deadline: Now) -> bool {
        loop {
            let until = self.elections.competitors.lock().get(&group).map(|asked_at| *asked_at + restraint);
            match until.filter(|until| *until > self.clock.now()) {
                Some(until) if until < deadline => tokio::time::sleep_until(self.clock.instant(until)).await,
                until => return until.is_none(),
            }
        }
    }

    /// Promises a round, and waits until everything from earlier rounds is on disk. If another node has a lease, it first
    /// waits for its end.
    pub(super) async fn promise(
        &self,
        group: Group,
        round: Round,
        candidacy: Candidacy,
        planned: Epoch,
    ) -> Result<(), StoreError> {
        let (store, give_up_at) = (self.local.store(), self.clock.now() + Election::PATIENCE);
        let (earlier, written) = loop {
            let (sender, written) = oneshot::channel();
            let done = Box::new(move |result| drop(sender.send(result)));
            match store.registers().promise(group, round, candidacy, planned, done) {
                Err(StoreError::Leased(left)) if self.clock.now() + left < give_up_at => tokio::time::sleep(left).await,
                promised => break (promised?, written),
            }
        };
        if !mutant("promises at once") {
            written.await.map_err(|_| EngineError::Closed)??;
            while !store.are_done(earlier) {
                tokio::time::sleep(PROMISE_PAUSE).await;
            }
        }
        store.registers().note_promise(group, round);
        Ok(())
    }
}

//! Runs the elections in which this node is the candidate, and makes its promises to any candidate.
//!
//! The registers of one partition with the same N form a *group*, which has one leader in each numbered *round*. A
//! candidate becomes the leader once a majority of the replicas has *promised* its round, that is, to refuse all
//! earlier rounds. The [`Election`] state machine decides whom to ask, and this file carries out its actions.
//!
//! For example, a request on node A finds that round 4 belongs to B:
//!
//! 1. The request calls `elect`. Further requests in the same group wait for the same election.
//! 2. `hold_election` first has A's own store promise round 5 (`PromiseHere`), and then asks the other replicas
//!    (`Send`). Each node does so in `promise`.
//! 3. With a majority, the store notes that A leads round 5, and the waiting requests continue. If replicas have
//!    promised round 5 or a later one to another node, they *outvote* A, and it tries a higher round.
//!
//! A node also holds elections after a refill (`elect_after_refill`). It may have forgotten its earlier promises, so
//! its votes count again only once all replicas have promised it a new round.
//!
//! The methods belong to `Driver`, which does the I/O for the requests of one worker thread. Its `replicas` are the
//! connections to other nodes, and `Now` serves both for times on its monotonic clock and for durations.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;
use rondo_coordinator::register::{Election, ElectionAction, ElectionActions, ElectionEvent};
use rondo_coordinator::{Failure, Now};
use rondo_ring::{Epoch, PartitionId, ReplicationFactor, Token, View};
use rondo_simulation::{mutant, reached};
use rondo_storage::engine::EngineError;
use rondo_storage::store::{Candidacy, LeaderGroup, PROMISE_PAUSE, StoreError};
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
    /// The callbacks of the requests that wait for each election.
    waiting: Mutex<HashMap<LeaderGroup, Vec<Elected>>>,
    /// When another candidate last asked this node for a promise. The handler of that request sets it, and
    /// `let_competitors_finish` reads it. The map is bounded, because a partition has one group for each N, and N is at
    /// most 9.
    pub(super) competitors: Mutex<HashMap<LeaderGroup, Now>>,
    /// The groups for which this node is currently asking for a lease, which lets a leader serve reads alone.
    pub(super) leases: Mutex<HashSet<LeaderGroup>>,
}

impl Driver {
    /// Makes this node the leader of a key's group, and then calls `elected`
    /// ([`RegisterAction::Elect`](rondo_coordinator::register::RegisterAction::Elect)).
    ///
    /// `above` is the highest round in whose favour a replica has refused the request. `failed_in` is the highest round
    /// in which this node has tried the request. Say that they are 5 and 4:
    ///
    /// - If this node does not lead round 5 or a later one, it holds an election for round 6 or higher.
    /// - If it has meanwhile won round 5 for another request, this request simply uses that round. An election for
    ///   round 6 would make the replicas refuse the other request in turn.
    ///
    /// So no election is needed if this node leads a round that is at least `above`, and higher than `failed_in`.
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

        // The round that this node leads, if any. It counts only if it was won with the partition's present replicas,
        // which it has had from the epoch `since` on. It is read under the lock, so that an election that has just
        // ended is not missed.
        let led_round = store.registers().leads(group, view.placement(token, n).since);
        if led_round.is_some_and(|round| round >= above && round > failed_in) {
            drop(under_way);
            return elected(Ok(()));
        }

        under_way.insert(group, vec![Box::new(elected)]);
        drop(under_way);

        let driver = self.clone();
        rondo_host::spawn(async move {
            let result = driver.hold_election(group, above, Election::start).await;

            let waiting = driver.elections.waiting.lock().remove(&group).unwrap_or_default();
            for elected in waiting {
                elected(result.clone());
            }
        });
    }

    /// Begins new rounds in partitions that this node has refilled, for the buckets with up to this N. Until then this
    /// node's votes must not count. Returns the partitions in which all replicas have responded.
    pub(crate) async fn elect_after_refill(
        self: &Arc<Self>,
        partitions: &[PartitionId],
        n_max: ReplicationFactor,
    ) -> Vec<PartitionId> {
        let mut tasks = Vec::new();
        for &partition in partitions {
            let driver = self.clone();
            let task = rondo_host::spawn(async move { driver.begin_rounds(partition, n_max).await.is_ok() });
            tasks.push((partition, task));
        }

        let mut begun = Vec::new();
        for (partition, task) in tasks {
            if matches!(task.await, Ok(true)) {
                begun.push(partition);
            }
        }
        begun
    }

    /// Holds an election in each group of the partition for which this node takes writes.
    async fn begin_rounds(self: Arc<Self>, partition: PartitionId, n_max: ReplicationFactor) -> Result<(), Failure> {
        let view = (self.newest_view)().ok_or(Failure::Busy)?;

        // Each N that some linearizable bucket has.
        for n in self.buckets.register_factors() {
            if n <= n_max && view.placement_of(partition, n).takes_writes(view.this()) {
                // `Round(0)` sets no lower limit for the new round.
                self.hold_election(LeaderGroup { partition, n }, Round(0), Election::after_refill).await?;
            }
        }
        Ok(())
    }

    /// Runs the election that `start` creates, for a round above `above` and above any that this node has promised.
    async fn hold_election(
        self: &Arc<Self>,
        group: LeaderGroup,
        above: Round,
        start: fn(LeaderGroup, Round, &Arc<View>) -> (Election, ElectionActions),
    ) -> Result<(), Failure> {
        let store = self.local.store();
        let view = (self.newest_view)().ok_or(Failure::Busy)?;
        let above = above.max(store.registers().promised(group));
        let (mut election, mut actions) = start(group, above, &view);

        // `planned` is the epoch for which the election has chosen its replicas. `restraint` is how long this node
        // delays its own promise after another candidate has asked it for one: a few round trips.
        let planned = election.planned();
        let restraint = election.restraint();
        // The candidacy tells a store why the promise is wanted. A store that may have forgotten its promises refuses
        // `New`, because it could promise one round to two leaders. It accepts `Refilled`, the election that ends that
        // state.
        let candidacy = if election.is_after_refill() { Candidacy::Refilled } else { Candidacy::New };

        // `patience` computes the election's time limit from the *pace*, the time that the nodes currently take to
        // respond. `deadline` starts at the shortest limit (pace 0), and is extended below if the nodes turn out to be
        // slow. A message's deadline cannot be extended, so messages get the longest limit, `deadline_max`.
        let began = self.clock.now();
        let mut deadline = began + election.patience(Now::ZERO);
        let deadline_max = began + election.patience(Now::MAX);

        let (events, mut received) = unbounded_channel();
        loop {
            for action in actions {
                let events = events.clone();
                match action {
                    ElectionAction::PromiseHere(round) => {
                        let driver = self.clone();
                        rondo_host::spawn(async move {
                            // If competitors are active until the deadline, no event is sent, and the election times
                            // out.
                            if driver.let_competitors_finish(group, restraint, deadline).await {
                                let promised = driver.promise(group, round, candidacy, planned).await;
                                drop(events.send(ElectionEvent::Promised(promised)));
                            }
                        });
                    }
                    ElectionAction::Send { to, round, request } => {
                        let to_event = move |result| ElectionEvent::Reply { from: to, round, result };
                        let reply = Box::new(move |result| drop(events.send(to_event(result))));
                        self.replicas.send(to, request, planned, None, deadline_max, reply);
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

            // Wait for the next event. After each `LATE_AFTER` (50 ms) without one, extend the deadline to suit the
            // current pace, and give the state machine a `Late` event. With the newest view in it, the election can
            // stop waiting for replicas that are down.
            let until = deadline.min(self.clock.now() + Election::LATE_AFTER);
            let event = match timeout_at(self.clock.instant(until), received.recv()).await {
                Ok(event) => event.expect("invariant: `events` keeps the channel open"),
                Err(_) if until < deadline => {
                    let view = (self.newest_view)().ok_or(Failure::Busy)?;
                    let pace = self.pace_of_majorities(&view, group.n);
                    deadline = deadline.max(began + election.patience(pace));
                    ElectionEvent::Late(view)
                }
                Err(_) => ElectionEvent::TimedOut,
            };
            actions = election.on_event(event);
        }
    }

    /// Waits until no other candidate has asked for a promise for the time `restraint`. Returns `false` if that would
    /// take until the deadline.
    ///
    /// This gives a competitor the time to finish a request (L6). Otherwise distant replicas would depose each other
    /// for ever, because an election is quicker than a request.
    async fn let_competitors_finish(&self, group: LeaderGroup, restraint: Now, deadline: Now) -> bool {
        loop {
            let Some(asked_at) = self.elections.competitors.lock().get(&group).copied() else { return true };

            let until = asked_at + restraint;
            if until <= self.clock.now() {
                return true;
            }
            if until >= deadline {
                return false;
            }

            tokio::time::sleep_until(self.clock.instant(until)).await;
        }
    }

    /// Promises a round, and waits until the promise and all writes from earlier rounds are on disk, so that the new
    /// leader finds those writes.
    ///
    /// If this node has granted the present leader a lease, it first waits for the lease to end, because that leader
    /// serves reads alone until then.
    pub(super) async fn promise(
        &self,
        group: LeaderGroup,
        round: Round,
        candidacy: Candidacy,
        planned: Epoch,
    ) -> Result<(), StoreError> {
        let store = self.local.store();
        let give_up_at = self.clock.now() + Election::PATIENCE;

        let (earlier_writes, promise_written) = loop {
            let (sender, written) = oneshot::channel();
            let on_written = Box::new(move |result| drop(sender.send(result)));

            match store.registers().promise(group, round, candidacy, planned, on_written) {
                // The promise is queued. `earlier_writes` identifies the writes that are still on their way to the
                // disk, and may be from earlier rounds.
                Ok(earlier_writes) => break (earlier_writes, written),
                // The lease has this much time left.
                Err(StoreError::Leased(left)) if self.clock.now() + left < give_up_at => tokio::time::sleep(left).await,
                Err(error) => return Err(error),
            }
        };

        if !mutant("promises at once") {
            promise_written.await.map_err(|_| EngineError::Closed)??;
            while !store.are_done(earlier_writes) {
                tokio::time::sleep(PROMISE_PAUSE).await;
            }
        }

        // Only from here on does the store accept the new leader's writes.
        store.registers().complete_promise(group, round);
        Ok(())
    }
}

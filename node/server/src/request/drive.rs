//! Starts reads and writes in eventual buckets, and defines the [`Driver`], through which a worker thread coordinates
//! all requests.
//!
//! A read or write in an eventual bucket is a state machine of the `rondo-coordinator` crate, which does no I/O. This
//! file starts the machine, and `drive/running.rs` carries out its actions on the local store, the peers and the clock.
//!
//! A machine runs in the task of its client's request. After the response, or when the client disconnects, it continues
//! in a task of its own. So the remaining work, such as writing to the third replica or a repair, is always completed.
//!
//! The methods after `read_as` are helpers that running machines call in two situations:
//!
//! - The key's partition has moved, or its bucket's N has changed, since the request chose its replicas.
//! - A replica is late, and the request considers asking another one.
//!
//! A `View` is this node's immutable snapshot of the topology and of which members are up.

mod conversions;
mod fences;
mod machine;
mod running;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use rondo_coordinator::get::{Read, ReadRequest, SettledRead};
use rondo_coordinator::pace::{self, ReplicaTimings};
use rondo_coordinator::put::{Write, WriteRequest};
use rondo_coordinator::{
    Actions, CoordinatorOptions, HedgeBudget, MovedReplicas, Now, ReadAnswer, Replicas, Trace, WriteAnswer,
};
use rondo_peers::LatencyWindow;
use rondo_ring::{Epoch, FirstN, NodeId, ReplicationFactor, View};
use rondo_simulation::{mutant, reached};
use rondo_storage::Key;
use rondo_storage::store::StoreError;

use crate::base::budget::MemoryBudget;
use crate::base::drain::DrainState;
use crate::catalogue::buckets::Buckets;
use crate::request::evaluators::SharedEvaluators;
use crate::request::local_store::LocalStore;
use crate::request::mailbox::Acknowledgements;
use crate::request::pages::Pages;
use crate::request::register::Elections;
use crate::request::steps::Answered;
use crate::request::transaction::Transactions;
use crate::time::Clock;
use machine::Machine;

/// Carries out the actions of state machines. Each worker thread has its own.
pub(crate) struct Driver {
    pub(crate) local: LocalStore,
    /// Connections to the other nodes.
    pub(crate) replicas: Arc<dyn Replicas + Send + Sync>,
    /// Returns the newest view, for operations whose partition has moved.
    pub(crate) newest_view: Arc<dyn Fn() -> Option<Arc<View>> + Send + Sync>,
    /// The monotonic clock.
    pub(crate) clock: Clock,
    /// Options of the state machines.
    pub(crate) options: CoordinatorOptions,
    /// Reads pages of listings from the local store.
    pub(crate) pages: Arc<Pages>,
    /// The memory for large siblings in replies to other nodes. It is separate from the budget for clients. Otherwise
    /// two nodes could deadlock: each one's clients hold all its memory, and wait for a reply from the other.
    pub(crate) replies: Arc<MemoryBudget>,
    /// The memory for large siblings that forwarded writes rewrite. It is separate from `replies`, because such a write
    /// may need a reply from another node that is also coordinating a forwarded write.
    pub(crate) forwarded_writes: Arc<MemoryBudget>,
    /// Limits the hedged reads of this worker. A read *hedges* when it asks an additional replica because one is late.
    pub(crate) hedges: HedgeBudget,
    /// The number of hedged reads of all workers.
    pub(crate) hedged_total: Arc<AtomicU64>,
    /// How long this worker's writes took to become durable on this node.
    pub(crate) commits: Arc<LatencyWindow>,
    /// Delivers the acknowledgements of the engine's writer to this worker's machines.
    pub(crate) acks: Arc<Acknowledgements>,
    pub(crate) buckets: Arc<Buckets>,
    /// The elections in linearizable buckets, of all workers.
    pub(crate) elections: Arc<Elections>,
    /// Orders this node's conditional writes in eventual buckets with those of other nodes. All workers share it.
    pub(crate) evaluators: Arc<SharedEvaluators>,
    /// The transactions of all workers.
    pub(crate) transactions: Arc<Transactions>,
    /// Whether this node is drained, which means that it still serves but tells clients to go elsewhere.
    pub(crate) drain: Arc<DrainState>,
    /// A request that takes at least this long is logged as slow. With `None`, no request is.
    pub(crate) slow: Option<Duration>,
}

impl Driver {
    /// Starts a client's write, or one forwarded by another node. Its first actions are carried out before this
    /// returns, even if the future is never polled.
    pub(crate) fn write(
        self: &Arc<Self>,
        mut request: WriteRequest,
        view: &Arc<View>,
        trace: Option<Arc<Trace>>,
    ) -> impl Future<Output = Answered<WriteAnswer>> + Send + use<> {
        tracing::trace!(target: "rondo::step", "start a Write for {:?}", request.key);

        // Rare: an empty bucket has got another N while the value was being received. The request then adopts it, and
        // adapts its W to it. (`changed_n` explains the *first* N.)
        request.follow_n(self.buckets.first_n(request.key.bucket()));

        if request.change.condition.is_some() {
            // All conditional writes of a key go to one replica, its *evaluator*. `locality` has what the machine needs
            // to choose it: whether the bucket has one evaluator in the cluster or one in each region (`conditions`),
            // and whether this node is stopping, and so leaves the task to another replica.
            request.locality.conditions = self.buckets.get(request.key.bucket()).conditions;
            request.locality.is_stopping = self.evaluators.is_stopping();
        }

        let now = self.clock.now();
        let (machine, actions) = Write::start(request, view, &self.options, now);
        self.run(machine, actions, trace, now)
    }

    /// Starts a client's read. Like a write, it begins before the future is polled.
    pub(crate) fn read(
        self: &Arc<Self>,
        request: ReadRequest,
        view: &Arc<View>,
        trace: Option<Arc<Trace>>,
    ) -> impl Future<Output = Answered<ReadAnswer>> + Send + use<> {
        self.read_as(request, view, trace, |started, _| started)
    }

    /// Starts a [`SettledRead`], which responds only once R replicas have what it returns. If they differ, it waits for
    /// the read repair.
    pub(crate) fn read_settled(
        self: &Arc<Self>,
        request: ReadRequest,
        view: &Arc<View>,
    ) -> impl Future<Output = Answered<ReadAnswer>> + Send + use<> {
        self.read_as(request, view, None, SettledRead::of)
    }

    /// Starts a read. `wrap` turns the started [`Read`] into the machine that is run.
    fn read_as<M: Machine<Answer = ReadAnswer>>(
        self: &Arc<Self>,
        mut request: ReadRequest,
        view: &Arc<View>,
        trace: Option<Arc<Trace>>,
        wrap: fn((Read, Actions), Now) -> (M, Actions),
    ) -> impl Future<Output = Answered<ReadAnswer>> + Send + use<M> {
        tracing::trace!(target: "rondo::step", "start a Read for {:?}", request.key);

        // A client can demand a response that covers `at_least`, the context that it has already seen. Say that context
        // has a delete whose tombstone was reaped since. No replica has its dot any more, and the read would look for
        // it in vain. So the read looks only for `request.unsettled`: the part of the context that not every replica is
        // known to have seen. The caller may have begun to narrow that down, and this continues from its result.
        if let Some(context) = &request.at_least {
            let remaining = match request.unsettled.take() {
                Some(unsettled) => *unsettled,
                None => context.clone(),
            };
            let unsettled = self.local.store().stability().unsettled(&request.key, remaining);
            request.unsettled = Some(Box::new(unsettled));
        }

        // A read *hedges* when it asks an additional replica because one is late. Each read adds a twentieth of a hedge
        // to the budget, which limits hedges to about 5% of the reads.
        self.hedges.earn();
        let now = self.clock.now();

        // A *conversion*, which is rare, rewrites a bucket's keys for another mode, and raises its `generation`.
        // Replicas may lack keys meanwhile, so a read that overlaps one must fail. `readable_since` changes with each
        // conversion, and is `None` while keys are being copied. At the end of the read, `check_unconverted` requires
        // that it is still the same, and not `None`.
        //
        // The rest of the bucket's `rule` is not kept, so that the future stays small and is cheap to move.
        let rule = self.local.store().buckets().rule_of(request.key.bucket());
        let generation = rule.generation;
        let readable_since = rule.readable_since();
        let key = request.key.clone();
        let n = request.n.n();

        let is_being_written = self.local.store().is_writing(&request.key);
        // The 95th percentile of a node's read times, by which the read decides when that node is late.
        let read_p95 = |node| self.replicas.read_p95(node);
        let started = Read::start(request, view, read_p95, &self.options, now);
        let (machine, mut actions) = wrap(started, now);

        // A read normally asks some replicas only for a digest, and fetches their objects if the digests differ. That
        // is likely while the key is being written, so ask for the objects at once, and save the round trip.
        if is_being_written {
            Read::expect_differences(&mut actions);
        }

        let driver = self.clone();
        // `Answered` has the result, and the steps that the request has taken.
        let reading = self.run(machine, actions, trace, now);
        reading.map(move |Answered { result, steps }| {
            let result = match driver.check_unconverted(key.bucket(), n, readable_since) {
                // An object of a later generation shows that the bucket's mode has changed, and fails the read too. An
                // object of an earlier generation is replaced by an empty one.
                Ok(()) => result.and_then(|answer| answer.in_generation(generation)),
                Err(failure) => Err(failure),
            };
            Answered { result, steps }
        })
    }

    /// Returns the present replicas of a key, if the store has refused an operation because its partition has moved.
    /// `planned` is the epoch of the topology for which the operation was planned.
    pub(crate) fn moved_replicas<T>(
        &self,
        result: &Result<T, StoreError>,
        key: &Key,
        planned: Epoch,
    ) -> Option<Box<MovedReplicas>> {
        let view = self.view_if_moved(result)?;
        let n = self.buckets.first_n(key.bucket());
        Some(Box::new(MovedReplicas::of_key(&view, key, n, planned)))
    }

    /// Returns the newest view, if the store has refused an operation because the partition has moved.
    pub(crate) fn view_if_moved<T>(&self, result: &Result<T, StoreError>) -> Option<Arc<View>> {
        match result {
            Err(StoreError::Moved) => (self.newest_view)(),
            _ => None,
        }
    }

    /// Returns the first N of the key's bucket, if it differs from the `planned` one.
    ///
    /// A request does not carry the N in force, but its bucket's *first N*. A bucket that got its data with N=3 and was
    /// then resized to 5 keeps the first N 3, and the view knows of the resize. Only an empty bucket can get another
    /// first N.
    fn changed_n(&self, key: &Key, planned: FirstN) -> Option<FirstN> {
        let n = self.buckets.first_n(key.bucket());
        if n == planned {
            return None;
        }
        if mutant("writes for the former N") {
            return None;
        }

        Some(n)
    }

    /// Decides whether a read may ask an additional replica. If so, the hedge is counted and taken from the budget.
    ///
    /// It is free if the late replica is not responding at all. The additional request then only replaces the lost one,
    /// and adds no load.
    fn try_hedge(&self, late: NodeId) -> bool {
        reached("hedges");

        let has_stalled = (self.newest_view)().is_some_and(|view| view.is_stalled(late));
        let is_free = has_stalled || self.replicas.is_silent(late);
        let is_allowed = is_free || self.hedges.spend();

        self.hedged_total.fetch_add(u64::from(is_allowed), Ordering::Relaxed);
        is_allowed
    }

    /// Calls `compare` with two functions, by which a request finds out whether other replicas would be quicker than
    /// the late one that it awaits:
    ///
    /// - `probe` sends small requests, to check whether the awaited replica still responds and to measure the others.
    /// - `pace_of` returns a peer's *pace*: the time that it currently takes to respond or to sync its disk.
    pub(super) fn with_timings(&self, view: &View, compare: impl FnOnce(ReplicaTimings<'_>)) {
        compare(ReplicaTimings {
            view,
            probe: &|key, awaited, others| self.replicas.probe_replicas(key, awaited, others),
            pace_of: &|peer| self.replicas.pace_of(peer),
        });
    }

    /// How long a request should expect a majority of N replicas to take (its [pace]). A slow replica counts only if
    /// some majority cannot do without it.
    pub(super) fn pace_of_majorities(&self, view: &View, n: ReplicationFactor) -> Duration {
        // This node's own pace or the median of its peers, whichever is slower.
        let general_pace = self.replicas.pace();
        let majority_pace = pace::of_majorities(view, n, |peer| self.replicas.pace_of(peer));
        general_pace.max(majority_pace)
    }
}

#[cfg(test)]
mod tests;

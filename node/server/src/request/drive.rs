//! Starts reads and writes in eventual buckets, and defines the [`Driver`], through which a worker thread coordinates
//! all requests.
//!
//! A read or write in an eventual bucket is a state machine of the `rondo-coordinator` crate, which does no I/O. This
//! file starts the machine, and `drive/running.rs` carries out its actions on the local store, the peers and the clock.
//!
//! A machine runs in the task of its client's request. After the response, or when the client disconnects, it continues
//! in a task of its own. So the remaining work, such as writing to the third replica or a repair, is always completed.
//!
//! The file also has the helpers with which a running machine reacts to two things:
//!
//! - A replica is late. A read may then *hedge*, that is, ask an additional replica. Timeouts stretch with the *pace*
//!   of the other nodes, which is the time that they currently take to respond or to sync their disks.
//! - The key's partition has moved, or its bucket's N has changed, since the request chose its replicas.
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
    /// Starts a client's write, or one forwarded by another node. It has begun when this returns.
    pub(crate) fn write(
        self: &Arc<Self>,
        mut request: WriteRequest,
        view: &Arc<View>,
        trace: Option<Arc<Trace>>,
    ) -> impl Future<Output = Answered<WriteAnswer>> + Send + use<> {
        tracing::trace!(target: "rondo::step", "start a Write for {:?}", request.key);

        // The N of an empty bucket may have changed while the value was being received. Requests carry the bucket's
        // `first_n`, the N with which it began, from which the view derives the N in force.
        request.follow_n(self.buckets.first_n(request.key.bucket()));

        if request.change.condition.is_some() {
            // These two fields decide which replica evaluates the condition. A stopping node leaves it to another.
            request.locality.conditions = self.buckets.get(request.key.bucket()).conditions;
            request.locality.is_stopping = self.evaluators.is_stopping();
        }

        let now = self.clock.now();
        let (machine, actions) = Write::start(request, view, &self.options, now);
        self.run(machine, actions, trace, now)
    }

    /// Starts a client's read. It has begun when this returns.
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

        // The response must cover `at_least`, the context that the client has already seen. But a write that every
        // replica has seen may have been reaped, and the read would look for it in vain. So it looks only for
        // `unsettled`, the context without such writes. The caller may already have removed some of them.
        if let Some(context) = &request.at_least {
            let remaining = match request.unsettled.take() {
                Some(unsettled) => *unsettled,
                None => context.clone(),
            };
            let unsettled = self.local.store().stability().unsettled(&request.key, remaining);
            request.unsettled = Some(Box::new(unsettled));
        }

        // Each read earns a twentieth of the credit for one hedge.
        self.hedges.earn();
        let now = self.clock.now();

        // The bucket's `rule` is the store's record of its mode and generation. `readable_since` changes whenever the
        // bucket is converted to another mode, and a read that overlaps a conversion fails below.
        //
        // Only these parts are kept for the end of the read, so that the future stays small and is cheap to move.
        let rule = self.local.store().buckets().rule_of(request.key.bucket());
        let generation = rule.generation;
        let readable_since = rule.readable_since();
        let key = request.key.clone();
        let n = request.n.n();

        let is_being_written = self.local.store().is_writing(&request.key);
        let read_p95 = |node| self.replicas.read_p95(node);
        let started = Read::start(request, view, read_p95, &self.options, now);
        let (machine, mut actions) = wrap(started, now);

        // The replicas of a key that is being written usually differ, so digests would only cost a second round trip.
        if is_being_written {
            Read::expect_differences(&mut actions);
        }

        let driver = self.clone();
        let reading = self.run(machine, actions, trace, now);
        reading.map(move |Answered { result, steps }| {
            let result = match driver.check_unconverted(key.bucket(), n, readable_since) {
                // This fails too if a replica has sent an object of a later generation.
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

    /// Returns the N of the key's bucket, if it differs from the `planned` one.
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

    /// Whether a read may ask an additional replica. This costs no credit if the late replica is not responding at all,
    /// because the additional request then adds no load to the other replicas.
    fn may_hedge(&self, late: NodeId) -> bool {
        reached("hedges");

        let has_stalled = (self.newest_view)().is_some_and(|view| view.is_stalled(late));
        let is_free = has_stalled || self.replicas.is_silent(late);
        let is_allowed = is_free || self.hedges.spend();

        self.hedged_total.fetch_add(u64::from(is_allowed), Ordering::Relaxed);
        is_allowed
    }

    /// Calls `compare` with the means to measure replicas. A request uses them to find out whether other replicas would
    /// be quicker than a late one. `probe` checks whether the awaited replica still responds, and measures the others.
    /// `pace_of` returns the measured pace of one peer.
    pub(super) fn with_measure(&self, view: &View, compare: impl FnOnce(ReplicaTimings<'_>)) {
        compare(ReplicaTimings {
            view,
            probe: &|key, awaited, others| self.replicas.probe_replicas(key, awaited, others),
            pace_of: &|peer| self.replicas.pace_of(peer),
        });
    }

    /// How long a majority of N replicas currently takes to respond (its [pace]). A slow replica counts only if some
    /// majority cannot do without it.
    pub(super) fn pace_of_majorities(&self, view: &View, n: ReplicationFactor) -> Duration {
        let general_pace = self.replicas.pace();
        let majority_pace = pace::of_majorities(view, n, |peer| self.replicas.pace_of(peer));
        general_pace.max(majority_pace)
    }
}

#[cfg(test)]
mod tests;

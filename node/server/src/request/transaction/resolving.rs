//! The one loop that resolves intents. Every request of a client on a register passes here.
//!
//! It runs on the client's node. If the leader waited instead, that node would take it for silent, and have it replaced.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rondo_coordinator::transaction::{Call, Manner, Obstacle, Obstacles, Progress, Reply, Resolution, Waiter};
use rondo_coordinator::{Failure, Now, Origin, Outcome, RegisterAnswer, RegisterRequest, Trace};
use rondo_ring::View;
use rondo_simulation::{mutant, reached};
use rondo_storage::Key;
use rondo_storage::store::Operation;
use rondo_storage::versions::intent::{Action, IntentAnswer, Lock, Role};
use rondo_traces::{Span, SpanPosition};

use crate::request::drive::Driver;
use crate::request::register::without_replicas;
use crate::request::steps::Answered;

/// For whom requests are made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// A bucket that [is lost](crate::Service::is_lost) refuses it.
    Client,
    /// It fills such a bucket again, and so takes a primary that the bucket lacks for gone.
    Restore,
}

/// What a request does about an intent that it cannot resolve yet.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnUndecided {
    Wait,
    /// Its transaction holds higher keys, so waiting could close a circle (N7).
    GiveUp,
}

/// What the calls for one request have in common.
pub(crate) struct Errand {
    pub(crate) began: Now,
    pub(crate) deadline: Now,
    pub(crate) trace: Option<Arc<Trace>>,
    pub(crate) caller: Caller,
}

/// Records a step or a wait in the trace of a request, until the result is dropped.
pub(super) fn span(trace: Option<&Trace>, name: &'static str) -> Option<Span> {
    let Trace { trace_id, parent_id, flags, .. } = *trace?;
    Span::begin(name, Some(SpanPosition { trace: trace_id, span: parent_id, flags }))
}

impl Driver {
    /// Carries out a client's request, and resolves the intents that are in its way (N1, N6).
    pub(crate) async fn register_resolving(
        self: &Arc<Self>,
        request: RegisterRequest,
        view: Arc<View>,
        trace: Option<Arc<Trace>>,
        caller: Caller,
    ) -> Answered<RegisterAnswer> {
        let (answered, request) = self.try_register(request, view, trace.clone()).await;
        if self.obstacle(&mut Obstacles::default(), &answered.result).is_none() {
            return answered;
        }
        let errand = Errand { began: self.clock.now(), deadline: request.deadline, trace, caller };
        // Boxed, so that the future of every other request stays small.
        Box::pin(self.overcome(answered, request, OnUndecided::Wait, None, &errand)).await
    }

    /// Makes the call of a transaction, and resolves the intents that are in its way.
    pub(super) async fn call_resolving(self: &Arc<Self>, call: Call, errand: &Errand) -> Reply {
        let Call { waits, is_held, precedence, .. } = call;
        let on_undecided = if waits { OnUndecided::Wait } else { OnUndecided::GiveUp };
        let (request, view) = match self.request_for(call, errand) {
            Ok(request) => request,
            Err(reply) => return *reply,
        };
        let (answered, request) = self.try_register(request, view, errand.trace.clone()).await;
        if is_held || self.obstacle(&mut Obstacles::default(), &answered.result).is_none() {
            return answered.result;
        }
        Box::pin(self.overcome(answered, request, on_undecided, precedence, errand)).await.result
    }

    fn obstacle(&self, obstacles: &mut Obstacles, reply: &Reply) -> Option<Obstacle> {
        obstacles.find(reply, || self.local.store().clock().now_us())
    }

    /// Repeats a request until no intent is in its way.
    async fn overcome(
        self: &Arc<Self>,
        mut answered: Answered<RegisterAnswer>,
        mut request: RegisterRequest,
        on_undecided: OnUndecided,
        precedence: Option<u64>,
        errand: &Errand,
    ) -> Answered<RegisterAnswer> {
        let is_read = !request.operation.writes();
        if !is_read && on_undecided == OnUndecided::Wait {
            reached("waits for intents");
            self.transactions.count(|status| status.waits += 1);
        }
        let (mut waiter, mut obstacles) = (Waiter::new(self.patience(), precedence), Obstacles::default());
        let _span = span(errand.trace.as_deref(), "wait for an intent");
        while let Some(Obstacle { lock, may_pass }) = self.obstacle(&mut obstacles, &answered.result) {
            let (now, wall_us) = (self.clock.now(), self.time_for_ages(errand));
            let manner = match on_undecided {
                _ if may_pass => Some(Manner::Patient),
                OnUndecided::Wait => waiter.meet(&request.key, &lock, now, wall_us),
                // The transaction may have waited for a dead coordinator. It resolves its other intents concurrently.
                OnUndecided::GiveUp if waiter.is_late(errand.began, now) => Some(waiter.by_age(wall_us)),
                OnUndecided::GiveUp => matches!(lock.role, Role::Secondary(_)).then_some(Manner::Patient),
            };
            let progress = match manner {
                Some(manner) => self.resolve(&request.key, &lock, manner, errand).await,
                None => Progress::Undecided,
            };
            match progress {
                Progress::Resolved if is_read && mutant("does not read again") => break,
                Progress::Resolved => {}
                Progress::Undecided if may_pass => break,
                _ if on_undecided == OnUndecided::GiveUp => return Failure::Locked(Box::new(lock)).into(),
                _ => {
                    let until = errand.deadline.min(self.clock.now() + waiter.pause(rondo_host::random()));
                    tokio::time::sleep_until(self.clock.instant(until)).await;
                }
            }
            // The failure of a primary is not passed on. It would be about a key that the client may not know.
            if self.clock.now() >= errand.deadline {
                return Failure::Locked(Box::new(lock)).into();
            }
            match (self.newest_view)() {
                Some(view) if self.is_closed(&view, &request.key, &request.operation, errand) => {
                    return without_replicas(request.n, Outcome::NotApplied).into();
                }
                Some(view) => (answered, request) = self.try_register(request, view, errand.trace.clone()).await,
                None => return Failure::Busy.into(),
            }
        }
        answered
    }

    /// The time by which the age of an intent is judged, in µs since 1970. Clocks differ. At first the slowest one counts, so that
    /// no healthy transaction is aborted. Once the request has waited as long as any transaction may take, the fastest one does.
    fn time_for_ages(&self, errand: &Errand) -> u64 {
        let clock = self.local.store().clock();
        if self.clock.now() >= errand.began + self.patience() { clock.fastest_us() } else { clock.slowest_us() }
    }

    /// Resolves the intent that was met at this key, as far as its primary allows. Never returns [`Progress::Ask`].
    pub(crate) async fn resolve(self: &Arc<Self>, key: &Key, lock: &Lock, manner: Manner, errand: &Errand) -> Progress {
        let (mut resolution, mut progress) = Resolution::start(key, lock, manner);
        while let Progress::Ask(calls) = progress {
            let mut replies = Vec::new();
            let sizes = self.local_sizes(calls.iter().map(|call| &call.key));
            for chunk in sizes.chunks(calls, |call| &call.key) {
                replies.extend(join_all(chunk.into_iter().map(|call| self.call(call, errand))).await);
                // One failure decides the step.
                if replies.iter().any(Result::is_err) {
                    break;
                }
            }
            progress = resolution.on_replies(&replies);
        }
        let is_resolved = matches!(progress, Progress::Resolved);
        if is_resolved {
            reached("intents resolved");
        }
        self.transactions.count(|status| {
            status.aborts += u64::from(resolution.has_aborted());
            status.resolved += u64::from(is_resolved);
        });
        progress
    }

    /// Makes a call, and leaves other intents as they are.
    pub(crate) async fn call(self: &Arc<Self>, call: Call, errand: &Errand) -> Reply {
        match self.request_for(call, errand) {
            Ok((request, view)) => self.register(request, view, errand.trace.clone()).await.result,
            Err(reply) => *reply,
        }
    }

    /// The request for a call. If the bucket alone tells its reply, that is the error.
    fn request_for(&self, call: Call, errand: &Errand) -> Result<(RegisterRequest, Arc<View>), Box<Reply>> {
        let Call { key, operation, generation, was_attempted, .. } = call;
        let (view, bucket) =
            ((self.newest_view)().ok_or_else(|| Box::new(Err(Failure::Busy)))?, self.buckets.get(key.bucket()));
        let generation = generation.unwrap_or(bucket.state.generation);
        // A bucket gets another mode only while it has no intents. The receipt of a commit has gone with the generation.
        if generation < bucket.state.generation {
            let gone = RegisterAnswer::Intent(IntentAnswer::Gone);
            return Err(Box::new(if was_attempted { Err(Failure::OutcomeForgotten) } else { Ok(gone) }));
        }
        // A node that does not know the generation yet would ask other replicas, and miss the intent.
        let is_unknown = generation > bucket.state.generation || !bucket.is_linearizable();
        if is_unknown || self.is_closed(&view, &key, &operation, errand) {
            return Err(Box::new(Err(without_replicas(bucket.n, Outcome::NotApplied))));
        }
        let (n, is_leased, deadline) = (bucket.n, bucket.lease_reads, errand.deadline);
        let origin = Origin::Client { write_id: NonZeroU64::MIN };
        Ok((RegisterRequest { key, n, operation, reached: 0, was_attempted, is_leased, deadline, origin }, view))
    }

    /// Whether a loss has closed the bucket for this operation. A primary that such a bucket lacks may have committed. But an intent
    /// that is still there can be finished, so that a transaction does not hold its keys in other buckets.
    fn is_closed(&self, view: &View, key: &Key, operation: &Operation, errand: &Errand) -> bool {
        let only_finishes = matches!(operation, Operation::Resolve(step) if !matches!(step.action, Action::Commit(_)));
        let is_lost = self.buckets.get(key.bucket()).is_lost(view.topology()) && !mutant("serves lost registers");
        is_lost && errand.caller == Caller::Client && !only_finishes
    }

    /// See [`Waiter::patience`].
    pub(crate) fn patience(&self) -> Duration {
        let Some(view) = (self.newest_view)() else { return Waiter::patience(Duration::ZERO, Duration::ZERO) };
        let farthest = view.topology().members().iter().map(|member| view.distance(member.id)).max();

        // The other keys of a transaction are not known here. They may have any replicas, and the lowest N can spare the fewest.
        let lowest_n = self.buckets.register_factors().into_iter().find(|n| n.get() > 1);
        let pace = lowest_n.map_or_else(|| self.replicas.pace(), |n| self.pace_of_majorities(&view, n));
        Waiter::patience(farthest.unwrap_or_default(), pace)
    }
}

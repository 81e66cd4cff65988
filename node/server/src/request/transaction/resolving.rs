//! The one loop that resolves intents. Every request of a client on a register passes here.
//!
//! It runs on the client's node. If the leader waited instead, that node would take it for silent, and have it replaced.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rondo_coordinator::transaction::{
    Call, Manner, Progress, Reply, Resolution, Waiter, beside_expired_value, obstacle,
};
use rondo_coordinator::{Failure, Now, Origin, Outcome, RegisterAnswer, RegisterRequest, Trace};
use rondo_ring::View;
use rondo_simulation::{mutant, reached};
use rondo_storage::Key;
use rondo_storage::store::Operation;
use rondo_storage::versions::intent::{Action, IntentAnswer, Lock, Role};
use rondo_traces::{Place, Span};

use crate::request::drive::Driver;
use crate::request::register::without_owners;
use crate::request::steps::Answered;

/// For whom requests are made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// A bucket that [is lost](crate::Service::is_lost) refuses it.
    Client,
    /// It fills such a bucket again, and so takes a home that the bucket lacks for gone.
    Restore,
}

/// What the calls for one request have in common.
pub(crate) struct Errand {
    pub(crate) deadline: Now,
    pub(crate) trace: Option<Arc<Trace>>,
    pub(crate) caller: Caller,
}

/// Records a step or a wait in the trace of a request, until the result is dropped.
pub(super) fn span(trace: Option<&Trace>, name: &'static str) -> Option<Span> {
    let Trace { trace_id, parent_id, flags, .. } = *trace?;
    Span::begin(name, Some(Place { trace: trace_id, span: parent_id, flags }))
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
        if self.obstacle(&answered.result).is_none() {
            return answered;
        }
        let (errand, waiter) = (Errand { deadline: request.deadline, trace, caller }, Waiter::new(self.patience()));
        // Boxed, so that the future of every other request stays small.
        Box::pin(self.overcome(answered, request, Some(waiter), &errand)).await
    }

    /// Makes the call of a transaction, and resolves the intents that are in its way.
    pub(super) async fn call_resolving(self: &Arc<Self>, call: Call, errand: &Errand) -> Reply {
        let (waits, is_held) = (call.waits || !call.operation.writes(), call.is_held);
        let (request, view) = match self.request_for(call, errand) {
            Ok(request) => request,
            Err(reply) => return *reply,
        };
        let (answered, request) = self.try_register(request, view, errand.trace.clone()).await;
        if is_held || self.obstacle(&answered.result).is_none() {
            return answered.result;
        }
        let waiter = waits.then(|| Waiter::new(self.patience()));
        Box::pin(self.overcome(answered, request, waiter, errand)).await.result
    }

    fn obstacle<'a>(&self, reply: &'a Reply) -> Option<&'a Lock> {
        obstacle(reply).or_else(|| self.beside_expired_value(reply))
    }

    fn beside_expired_value<'a>(&self, reply: &'a Reply) -> Option<&'a Lock> {
        beside_expired_value(reply, || self.local.store().clock().now_us())
    }

    /// Repeats a request until no intent is in its way. A write without a waiter gives up at the first one that is not decided.
    async fn overcome(
        self: &Arc<Self>,
        mut answered: Answered<RegisterAnswer>,
        mut request: RegisterRequest,
        mut waiter: Option<Waiter>,
        errand: &Errand,
    ) -> Answered<RegisterAnswer> {
        let is_read = !request.operation.writes();
        if !is_read && waiter.is_some() {
            reached("waits for intents");
            self.transactions.count(|status| status.waits += 1);
        }
        let (mut pauses, _span) = (0, span(errand.trace.as_deref(), "wait for an intent"));
        while let Some(lock) = self.obstacle(&answered.result).cloned() {
            let may_pass = is_read && self.beside_expired_value(&answered.result).is_none();
            let manner = match &mut waiter {
                Some(waiter) if !may_pass => waiter.meet(&request.key, &lock, self.clock.now()),
                _ => matches!(lock.role, Role::Member(_)).then_some(Manner::Patient),
            };
            let progress = match manner {
                Some(manner) => self.resolve(&request.key, &lock, manner, errand).await,
                None => Progress::Undecided,
            };
            match progress {
                Progress::Resolved if is_read && mutant("does not read again") => break,
                Progress::Resolved => {}
                Progress::Undecided if may_pass => break,
                _ if !is_read && waiter.is_none() => break,
                _ => {
                    let until = errand.deadline.min(self.clock.now() + Waiter::pause(pauses, rondo_host::random()));
                    pauses += 1;
                    tokio::time::sleep_until(self.clock.instant(until)).await;
                }
            }
            // The failure of a home is not passed on. It would be about a key that the client may not know.
            if self.clock.now() >= errand.deadline {
                return Failure::Locked(Box::new(lock)).into();
            }
            match (self.newest_view)() {
                Some(view) if self.is_closed(&view, &request.key, &request.operation, errand) => {
                    return without_owners(request.n, Outcome::NotApplied).into();
                }
                Some(view) => (answered, request) = self.try_register(request, view, errand.trace.clone()).await,
                None => return Failure::Busy.into(),
            }
        }
        answered
    }

    /// Resolves the intent that was met at this key, as far as its home allows. Never returns [`Progress::Ask`].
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
        // A node that does not know the generation yet would ask other owners, and miss the intent.
        let is_unknown = generation > bucket.state.generation || !bucket.is_linearizable();
        if is_unknown || self.is_closed(&view, &key, &operation, errand) {
            return Err(Box::new(Err(without_owners(bucket.n, Outcome::NotApplied))));
        }
        let (n, is_leased, deadline) = (bucket.n, bucket.lease_reads, errand.deadline);
        let origin = Origin::Client { write_id: NonZeroU64::MIN };
        Ok((RegisterRequest { key, n, operation, reached: 0, was_attempted, is_leased, deadline, origin }, view))
    }

    /// Whether a loss has closed the bucket for this operation. A home that such a bucket lacks may have committed. But an intent
    /// that is still there can be finished, so that a transaction does not hold its keys in other buckets.
    fn is_closed(&self, view: &View, key: &Key, operation: &Operation, errand: &Errand) -> bool {
        let only_finishes = matches!(operation, Operation::Resolve(step) if !matches!(step.action, Action::Commit(_)));
        let is_lost = self.buckets.get(key.bucket()).is_lost(view.topology()) && !mutant("serves lost registers");
        is_lost && errand.caller == Caller::Client && !only_finishes
    }

    /// See [`Waiter::patience`].
    pub(crate) fn patience(&self) -> Duration {
        let farthest = |view: Arc<View>| view.topology().members().iter().map(|member| view.distance(member.id)).max();
        Waiter::patience((self.newest_view)().and_then(farthest).unwrap_or_default(), self.replicas.pace())
    }
}

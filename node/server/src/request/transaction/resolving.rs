//! Runs a request on a register, and retries it until no unfinished transaction blocks its key. Every client request on
//! a register passes through here.
//!
//! A transaction locks each key that it writes with an *intent*. One of its intents is the *primary*, which records
//! whether it has committed, and the others are *secondaries*. Its coordinator normally removes them, but may have
//! crashed. So any request can *resolve* an intent: it reads the primary, and then applies or removes the intent.
//!
//! For example, transaction T has its primary on key a and a secondary on key b, and a request arrives for b:
//!
//! | T's primary | a write of b (N1) | a read of b (N6) |
//! |---|---|---|
//! | committed | applies the intent, and retries | applies the intent, and reads again |
//! | gone (aborted) | removes the intent, and retries | removes the intent, and reads again |
//! | undecided | waits, and aborts T after the *patience*, a second or more | returns the old value |
//!
//! Rarely, a read waits like a write: if the old value has expired, or if T also checks keys that it does not lock.
//!
//! The requests that a transaction or a resolution makes on single registers are named *calls*. There are three entry
//! points, which share the worker's `Driver`:
//!
//! - `register_resolving` runs a client's request, and resolves the intents in its way.
//! - `call_resolving` does the same for a call of a transaction.
//! - `call` leaves intents alone. Resolving itself uses it.
//!
//! The loop runs on the client's node. If the key's leader waited instead, the client's node would take it for
//! unresponsive, and have it replaced.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rondo_coordinator::transaction::{
    AbortPolicy, BlockingIntent, IntentWaiter, Obstacles, Progress, RegisterCall, Reply, Resolution,
};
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

/// On whose behalf requests are made.
///
/// It matters only in a bucket that [is lost](crate::Service::is_blocked_by_loss), which means that a recovery has
/// given up most copies of some of its registers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Caller {
    /// A lost bucket refuses the requests of clients.
    Client,
    /// A restore fills a lost bucket again, so its calls are not refused. A primary that was lost then looks like one
    /// that was removed.
    Restore,
}

/// What a request does if the intent in its way is still there, because its transaction is undecided.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OnUndecided {
    Wait,
    /// The request's own transaction holds keys that sort after this one, so waiting could cause a deadlock (N7).
    GiveUp,
}

/// What all calls for one client request have in common. Variables of this type are named `errand`.
pub(crate) struct CallContext {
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
        // `register_returning_request` runs the request once, and gives it back for a retry.
        let (answered, request) = self.register_returning_request(request, view, trace.clone()).await;
        if !self.has_met_intent(&answered.result) {
            return answered;
        }

        // The loop is boxed, so that the future of every other request stays small.
        let errand = CallContext { began: self.clock.now(), deadline: request.deadline, trace, caller };
        Box::pin(self.resolve_and_retry(answered, request, OnUndecided::Wait, None, &errand)).await
    }

    /// Makes a call of a transaction, and resolves the intents that are in its way.
    pub(super) async fn call_resolving(self: &Arc<Self>, call: RegisterCall, errand: &CallContext) -> Reply {
        // `waits` says whether the call may wait for another transaction. `precedence` is its transaction's rank, if it
        // may abort undecided transactions of a lower rank.
        let RegisterCall { waits, ignores_intent: is_held, precedence, .. } = call;
        let on_undecided = if waits { OnUndecided::Wait } else { OnUndecided::GiveUp };

        let (request, view) = match self.request_for(call, errand) {
            Ok(request) => request,
            Err(reply) => return *reply,
        };
        let (answered, request) = self.register_returning_request(request, view, errand.trace.clone()).await;

        // `is_held` means that the intent on the key is no obstacle: it is the transaction's own, or one that the
        // transaction wants to inspect.
        if is_held || !self.has_met_intent(&answered.result) {
            return answered.result;
        }
        Box::pin(self.resolve_and_retry(answered, request, on_undecided, precedence, errand)).await.result
    }

    /// Whether an intent was in the way of the request that got this reply.
    fn has_met_intent(&self, reply: &Reply) -> bool {
        self.obstacle(&mut Obstacles::default(), reply).is_some()
    }

    /// The intent that was in the way of the request that got this reply, if there was one.
    ///
    /// `obstacles` remembers the first intent that a read has met. If the repeated read meets another one, that was
    /// stored after the read began. The old value beside it was then current during the read, so it is a valid result,
    /// and the second intent is normally no obstacle.
    fn obstacle(&self, obstacles: &mut Obstacles, reply: &Reply) -> Option<BlockingIntent> {
        obstacles.find(reply, || self.local.store().clock().now_us())
    }

    /// Repeats a request until no intent is in its way. `answered` is the result of its first attempt.
    ///
    /// A transaction with many keys might never find them all free, so it can have a `precedence`. It may then abort
    /// undecided transactions of a lower rank (N13). One that was aborted before ranks higher, and otherwise the one
    /// with more keys.
    async fn resolve_and_retry(
        self: &Arc<Self>,
        mut answered: Answered<RegisterAnswer>,
        mut request: RegisterRequest,
        on_undecided: OnUndecided,
        precedence: Option<u64>,
        errand: &CallContext,
    ) -> Answered<RegisterAnswer> {
        let is_read = !request.operation.writes();
        if !is_read && on_undecided == OnUndecided::Wait {
            reached("waits for intents");
            self.transactions.count(|status| status.waits += 1);
        }

        let mut waiter = IntentWaiter::new(self.patience(), precedence);
        let mut obstacles = Obstacles::default();
        let _span = span(errand.trace.as_deref(), "wait for an intent");

        // `lock` identifies the intent and its primary. `may_pass` is set for a read that already has the key's old
        // value, and may return it if the primary turns out to be undecided.
        while let Some(BlockingIntent { lock, may_pass }) = self.obstacle(&mut obstacles, &answered.result) {
            let now = self.clock.now();
            let wall_us = self.time_for_ages(errand);

            // Choose the policy for `resolve`. With any policy, `resolve` finishes a transaction that is decided. The
            // policy only says what happens to an undecided one:
            //
            // | policy      | an undecided transaction                                                   |
            // |-------------|----------------------------------------------------------------------------|
            // | `Patient`   | is left alone                                                              |
            // | `by_age`    | is aborted if it is older than the patience, or ranks below `precedence`   |
            // | `Aborting`  | is aborted                                                                 |
            //
            // With `None`, `resolve` is not called in this iteration, and the transaction counts as undecided.
            let abort_policy = match on_undecided {
                // A read that can return the old value only needs to know whether the transaction is decided.
                _ if may_pass => Some(AbortPolicy::Patient),
                // A request that may wait. `meet` escalates while the same transaction holds the key. With a patience
                // of 1 s, it returns `None` for 50 ms, because the coordinator is probably about to finish. Then it
                // returns `by_age`, and after 1 s `Aborting`.
                OnUndecided::Wait => waiter.meet(&request.key, &lock, now, wall_us),
                // The remaining arms are for a call that must not wait, because that could deadlock. `is_late` holds if
                // its transaction has precedence, or began a twentieth of the patience ago. The other transaction's
                // coordinator may then be dead, so an abort is allowed.
                OnUndecided::GiveUp if waiter.is_late(errand.began, now) => Some(waiter.by_age(wall_us)),
                // It is too early to abort. But a secondary's transaction may be decided, which its primary shows.
                OnUndecided::GiveUp if matches!(lock.role, Role::Secondary(_)) => Some(AbortPolicy::Patient),
                OnUndecided::GiveUp => None,
            };
            let progress = match abort_policy {
                Some(abort_policy) => self.resolve(&request.key, &lock, abort_policy, errand).await,
                None => Progress::Undecided,
            };

            match progress {
                Progress::Resolved => {
                    let skips_second_read = mutant("does not read again");
                    if is_read && skips_second_read {
                        break;
                    }
                }
                // The transaction has not committed, so the old value that the read already has is its result.
                Progress::Undecided if may_pass => break,
                // In the last two arms, the transaction is undecided or a call has failed. Give up, or pause and try
                // again.
                _ if on_undecided == OnUndecided::GiveUp => return Failure::Locked(Box::new(lock)).into(),
                _ => {
                    let retry_at = self.clock.now() + waiter.pause(rondo_host::random());
                    tokio::time::sleep_until(self.clock.instant(errand.deadline.min(retry_at))).await;
                }
            }

            // At the deadline, the error is always `Locked`. A failure to reach the primary is not passed on, because
            // it is about a key that the client may not know.
            if self.clock.now() >= errand.deadline {
                return Failure::Locked(Box::new(lock)).into();
            }

            let Some(view) = (self.newest_view)() else { return Failure::Busy.into() };
            if self.is_refused_as_lost(&view, &request.key, &request.operation, errand) {
                return without_replicas(request.n, Outcome::NotApplied).into();
            }
            (answered, request) = self.register_returning_request(request, view, errand.trace.clone()).await;
        }

        answered
    }

    /// The time against which the age of an intent is measured, in µs since 1970.
    ///
    /// The clocks of the nodes differ. At first the slowest one counts, so that no healthy transaction is aborted. Once
    /// the request has waited as long as any transaction may take, the fastest one does.
    fn time_for_ages(&self, errand: &CallContext) -> u64 {
        let clock = self.local.store().clock();
        let has_waited_long = self.clock.now() >= errand.began + self.patience();

        if has_waited_long { clock.fastest_us() } else { clock.slowest_us() }
    }

    /// Resolves the intent that was met at this key, as far as its primary allows.
    ///
    /// `Resolution` is the state machine that names the calls to make, by returning [`Progress::Ask`]. The final result
    /// is `Resolved`, `Undecided` if the transaction is still running, or `Failed` if a call has failed.
    pub(crate) async fn resolve(
        self: &Arc<Self>,
        key: &Key,
        lock: &Lock,
        abort_policy: AbortPolicy,
        errand: &CallContext,
    ) -> Progress {
        let (mut resolution, mut progress) = Resolution::start(key, lock, abort_policy);
        while let Progress::Ask(calls) = progress {
            // A committed primary can have many secondaries with large values. The calls are made in chunks of limited
            // total size.
            let sizes = self.local_sizes(calls.iter().map(|call| &call.key));

            let mut replies = Vec::new();
            for chunk in sizes.chunks(calls, |call| &call.key) {
                let calls = chunk.into_iter().map(|call| self.call(call, errand));
                replies.extend(join_all(calls).await);

                // One failure decides the step, so the remaining calls are not needed.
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
    pub(crate) async fn call(self: &Arc<Self>, call: RegisterCall, errand: &CallContext) -> Reply {
        match self.request_for(call, errand) {
            Ok((request, view)) => self.register(request, view, errand.trace.clone()).await.result,
            Err(reply) => *reply,
        }
    }

    /// Builds the request for a call. If the state of the bucket already determines the call's reply, no request is
    /// needed, and that reply is returned as the error.
    fn request_for(
        &self,
        call: RegisterCall,
        errand: &CallContext,
    ) -> Result<(RegisterRequest, Arc<View>), Box<Reply>> {
        let RegisterCall { key, operation, generation, was_attempted, .. } = call;
        let Some(view) = (self.newest_view)() else { return Err(Box::new(Err(Failure::Busy))) };
        let bucket = self.buckets.get(key.bucket());
        let generation = generation.unwrap_or(bucket.state.generation);

        // Rare: the bucket's mode has changed since the call's intent was stored. (A call on an existing intent names
        // the `generation` of that time, and any other call uses the present one.) A mode changes only while the bucket
        // has no intents, so the intent is gone. If the call was attempted before, the record of that attempt's outcome
        // has gone too.
        if generation < bucket.state.generation {
            let reply = if was_attempted {
                Err(Failure::OutcomeForgotten)
            } else {
                Ok(RegisterAnswer::Intent(IntentAnswer::Gone))
            };
            return Err(Box::new(reply));
        }

        // Rare: this node has yet to learn that the bucket has become linearizable. It would ask the wrong replicas,
        // and miss the intent. `without_replicas` is the error for "no replica is available".
        let is_generation_unknown = generation > bucket.state.generation || !bucket.is_linearizable();
        if is_generation_unknown || self.is_refused_as_lost(&view, &key, &operation, errand) {
            return Err(Box::new(Err(without_replicas(bucket.n, Outcome::NotApplied))));
        }

        let request = RegisterRequest {
            key,
            n: bucket.n,
            operation,
            // No version counter of the key is known.
            reached: 0,
            was_attempted,
            is_leased: bucket.lease_reads,
            deadline: errand.deadline,
            // Requests on registers do not use this id.
            origin: Origin::Client { write_id: NonZeroU64::MIN },
        };
        Ok((request, view))
    }

    /// Whether the operation must be refused because its bucket is lost. A missing primary normally means that its
    /// transaction was aborted, but in such a bucket it may have committed.
    fn is_refused_as_lost(&self, view: &View, key: &Key, operation: &Operation, errand: &CallContext) -> bool {
        if mutant("serves lost registers") {
            return false;
        }

        let is_lost = self.buckets.get(key.bucket()).is_blocked_by_loss(view.topology());
        if !is_lost || errand.caller != Caller::Client {
            return false;
        }

        // Applying, removing or aborting an intent that is still there is allowed, so that its transaction does not
        // hold keys in other buckets. Only a commit is not.
        let only_finishes = matches!(operation, Operation::Resolve(step) if !matches!(step.action, Action::Commit(_)));
        !only_finishes
    }

    /// How long a transaction may be undecided before others abort it. See [`IntentWaiter::patience`].
    pub(crate) fn patience(&self) -> Duration {
        let Some(view) = (self.newest_view)() else { return IntentWaiter::patience(Duration::ZERO, Duration::ZERO) };
        let longest_round_trip = view.topology().members().iter().map(|member| view.distance(member.id)).max();

        // The *pace* is the time that nodes currently take to respond. It counts so that transactions do not abort each
        // other for ever if all nodes are slow.
        //
        // The other keys of the transaction are not known here, so assume the worst: the linearizable bucket with the
        // lowest N above 1, whose majorities can leave out the fewest slow replicas.
        let lowest_n = self.buckets.register_factors().into_iter().find(|n| n.get() > 1);
        let pace = match lowest_n {
            Some(n) => self.pace_of_majorities(&view, n),
            None => self.replicas.pace(),
        };

        IntentWaiter::patience(longest_round_trip.unwrap_or_default(), pace)
    }
}

//! Runs the coordinator's state machines: carries out their actions on the local store, the peers and the clock.
//!
//! A machine runs in the task of its client's request. After the answer, or when the client disconnects, it continues
//! in its own task. So the remaining work (the third replica, a repair) is always completed.

mod conversions;
mod machine;

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_util::FutureExt;
use rondo_coordinator::get::{Read, ReadRequest, SettledRead};
use rondo_coordinator::pace::{self, Measure};
use rondo_coordinator::put::{Write, WriteRequest};
use rondo_coordinator::{
    Action, Actions, CoordinatorOptions, Event, Failure, HedgeBudget, MovedReplicas, Now, ReadAnswer, Replicas,
    ReplyTo, StepNumber, Trace, WriteAnswer,
};
use rondo_peers::LatencyWindow;
use rondo_ring::{Epoch, FirstN, NodeId, ReplicationFactor, View};
use rondo_simulation::{mutant, reached};
use rondo_storage::Key;
use rondo_storage::store::{KeyHints, StoreError, Updated};
use tokio::time::Sleep;

use crate::base::budget::Budget;
use crate::base::drain::DrainState;
use crate::catalogue::buckets::Buckets;
use crate::request::evaluators::{HeldTicket, SharedEvaluators};
use crate::request::local_store::LocalStore;
use crate::request::mailbox::{Acknowledgements, Mailbox};
use crate::request::pages::Pages;
use crate::request::register::Elections;
use crate::request::steps::{Answered, Steps};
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
    /// The memory for large siblings in replies to other nodes. It is apart from the budget of clients: a request that held that
    /// one here would keep requests on other nodes from ending, and they would do the same to it.
    pub(crate) replies: Arc<Budget>,
    /// The memory for large siblings that forwarded writes rewrite. It is apart from that for replies, because such a write may need
    /// the reply of another node that leads one too.
    pub(crate) forwarded_writes: Arc<Budget>,
    /// Budget for the hedged reads of this worker.
    pub(crate) hedges: HedgeBudget,
    /// Reads, of all workers, that asked an additional replica.
    pub(crate) hedged_total: Arc<AtomicU64>,
    /// How long this worker's writes took to become durable on this node.
    pub(crate) commits: Arc<LatencyWindow>,
    /// Delivers the acknowledgements of the engine's writer to this worker's machines.
    pub(crate) acks: Arc<Acknowledgements>,
    pub(crate) buckets: Arc<Buckets>,
    /// The elections in linearizable buckets, of all workers.
    pub(crate) elections: Arc<Elections>,
    /// The evaluators of conditions in eventual buckets, of all workers.
    pub(crate) evaluators: Arc<SharedEvaluators>,
    /// The transactions of all workers.
    pub(crate) transactions: Arc<Transactions>,
    pub(crate) drain: Arc<DrainState>,
    /// From when on a request is slow. `None`: never.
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
        // An empty bucket may have got another N while the value was on its way.
        request.follow_n(self.buckets.first_n(request.key.bucket()));
        if request.change.condition.is_some() {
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

    /// Starts a [`SettledRead`].
    pub(crate) fn read_settled(
        self: &Arc<Self>,
        request: ReadRequest,
        view: &Arc<View>,
    ) -> impl Future<Output = Answered<ReadAnswer>> + Send + use<> {
        self.read_as(request, view, None, SettledRead::of)
    }

    fn read_as<M: Machine<Answer = ReadAnswer>>(
        self: &Arc<Self>,
        mut request: ReadRequest,
        view: &Arc<View>,
        trace: Option<Arc<Trace>>,
        take_over: fn((Read, Actions), Now) -> (M, Actions),
    ) -> impl Future<Output = Answered<ReadAnswer>> + Send + use<M> {
        tracing::trace!(target: "rondo::step", "start a Read for {:?}", request.key);
        if let Some(context) = &request.at_least {
            let left = request.unsettled.take().map_or_else(|| context.clone(), |left| *left);
            request.unsettled = Some(Box::new(self.local.store().stability().unsettled(&request.key, left)));
        }
        self.hedges.earn();
        let read_p95 = |node| self.replicas.read_p95(node);
        let now = self.clock.now();
        let rule = self.local.store().buckets().rule_of(request.key.bucket());

        // The future is moved several times, so it keeps only these parts of the rule.
        let generation = rule.generation;
        let readable_since = rule.readable_since();
        let (driver, key, n) = (self.clone(), request.key.clone(), request.n.n());

        let is_being_written = self.local.store().is_writing(&request.key);
        let (machine, mut actions) = take_over(Read::start(request, view, read_p95, &self.options, now), now);
        if is_being_written {
            Read::expect_differences(&mut actions);
        }
        let reading = self.run(machine, actions, trace, now);
        reading.map(move |Answered { result, steps }| Answered {
            result: driver
                .check_unconverted(key.bucket(), n, readable_since)
                .and(result)
                .and_then(|answer| answer.in_generation(generation)),
            steps,
        })
    }

    /// Returns the present replicas of a partition, if the store has refused an operation because the partition has moved.
    pub(crate) fn moved_replicas<T>(
        &self,
        result: &Result<T, StoreError>,
        key: &Key,
        planned: Epoch,
    ) -> Option<Box<MovedReplicas>> {
        let view = self.view_if_moved(result)?;
        Some(Box::new(MovedReplicas::of_key(&view, key, self.buckets.first_n(key.bucket()), planned)))
    }

    /// Returns the newest view, if the store has refused an operation because the partition has moved.
    pub(crate) fn view_if_moved<T>(&self, result: &Result<T, StoreError>) -> Option<Arc<View>> {
        matches!(result, Err(StoreError::Moved)).then(|| (self.newest_view)()).flatten()
    }

    /// Returns the N of the key's bucket, unless that is still the `planned` one.
    fn other_n(&self, key: &Key, planned: FirstN) -> Option<FirstN> {
        Some(self.buckets.first_n(key.bucket())).filter(|n| *n != planned && !mutant("writes for the former N"))
    }

    /// Whether a read may ask an additional replica. If the late replica currently answers nothing, this costs no credit,
    /// because it adds no load to the other replicas.
    fn may_hedge(&self, late: NodeId) -> bool {
        reached("hedges");
        let has_stalled = (self.newest_view)().is_some_and(|view| view.is_stalled(late));
        let may = has_stalled || self.replicas.is_silent(late) || self.hedges.spend();
        self.hedged_total.fetch_add(u64::from(may), Ordering::Relaxed);
        may
    }

    /// Lets a request compare a late node with the other replicas.
    pub(super) fn with_measure(&self, view: &View, compare: impl FnOnce(Measure<'_>)) {
        compare(Measure {
            view,
            probe: &|key, awaited, others| self.replicas.probe_replicas(key, awaited, others),
            pace_of: &|peer| self.replicas.pace_of(peer),
        });
    }

    /// The pace at which majorities of N replicas vote, including slow ones that they cannot do without.
    pub(super) fn pace_of_majorities(&self, view: &View, n: ReplicationFactor) -> Duration {
        self.replicas.pace().max(pace::of_majorities(view, n, |peer| self.replicas.pace_of(peer)))
    }

    fn run<M: Machine>(
        self: &Arc<Self>,
        machine: M,
        actions: Actions,
        trace: Option<Arc<Trace>>,
        began: Now,
    ) -> PendingAnswer<M> {
        let (driver, mailbox) = (self.clone(), Arc::default());
        let mut running = Box::new(RunningMachine {
            driver,
            machine,
            trace,
            mailbox,
            answer: None,
            has_answered: false,
            ticket: None,
            wake_at: None,
            timer: None,
            began,
            now: began,
            steps: Steps::default(),
        });
        running.carry_out(actions);
        PendingAnswer(Some(running))
    }
}

/// A machine whose client waits. When this is dropped, the machine's remaining work continues in a task.
///
/// The machine is boxed because hyper and tokio move the futures that contain it, at their maximum size.
struct PendingAnswer<M: Machine>(Option<Box<RunningMachine<M>>>);

impl<M: Machine> Future for PendingAnswer<M> {
    type Output = Answered<M::Answer>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let running = self.0.as_mut().expect("invariant: the machine is present until this is dropped");
        loop {
            if let Some(result) = running.answer.take() {
                running.has_answered = true;
                let took = running.now.saturating_sub(running.began);
                return Poll::Ready(Answered { result, steps: running.driver.slow_steps(&running.steps, took) });
            }
            ready!(running.poll_step(context));
        }
    }
}

impl<M: Machine> Drop for PendingAnswer<M> {
    fn drop(&mut self) {
        if let Some(mut running) = self.0.take().filter(|running| !running.machine.is_finished()) {
            if !running.has_answered {
                running.machine.abandon();
            }
            rondo_host::spawn(running.finish());
        }
    }
}

struct RunningMachine<M: Machine> {
    driver: Arc<Driver>,
    machine: M,
    trace: Option<Arc<Trace>>,
    mailbox: Arc<Mailbox>,
    answer: Option<Result<M::Answer, Failure>>,
    has_answered: bool,
    /// Set while other evaluators of the key may have to wait for this write.
    ticket: Option<HeldTicket>,
    wake_at: Option<Now>,
    /// Set for `wake_at` once the machine has to wait.
    timer: Option<Pin<Box<Sleep>>>,
    began: Now,
    /// When the last event came.
    now: Now,
    steps: Steps,
}

impl<M: Machine> RunningMachine<M> {
    async fn finish(mut self: Box<Self>) {
        while !self.machine.is_finished() {
            poll_fn(|context| self.poll_step(context)).await;
        }
    }

    /// Waits for events, or for the time at which the machine wants to be woken, and handles them.
    fn poll_step(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if let Poll::Ready(events) = self.mailbox.poll_take(context) {
            events.into_iter().for_each(|(step, event)| self.on_event(step, event));
            return Poll::Ready(());
        }
        let (Some(at), clock) = (self.wake_at, self.driver.clock) else { return Poll::Pending };
        ready!(
            self.timer
                .get_or_insert_with(|| Box::pin(tokio::time::sleep_until(clock.instant(at))))
                .as_mut()
                .poll(context)
        );
        (self.wake_at, self.timer) = (None, None);
        self.on_wake();
        Poll::Ready(())
    }

    fn compare(&mut self) {
        if let Some(view) = (self.driver.newest_view)() {
            self.driver.with_measure(&view, |measure| self.machine.compare(measure, self.now));
        }
    }

    fn on_wake(&mut self) {
        self.now = self.driver.clock.now();
        let actions = self.machine.notice_siblings(self.driver.local.store().sibling_sizes());
        self.carry_out(actions);
        self.compare();
        if let Some(view) = (self.driver.newest_view)() {
            self.machine.notice_stalls(&view, self.now);
        }
        let actions = self.machine.on_event(StepNumber::default(), Event::Wake, self.now);
        if !matches!(actions[..], [Action::WakeAt(_)]) {
            self.steps.note(self.now.saturating_sub(self.began), &Event::Wake);
        }
        self.carry_out(actions);
    }

    fn on_event(&mut self, step: StepNumber, event: Event) {
        let now = self.driver.clock.now();
        self.now = now;
        self.steps.note(now.saturating_sub(self.began), &event);
        if matches!(event, Event::Durable(Ok(()))) {
            self.driver.commits.record(now, now.saturating_sub(self.began), 1);
        }
        if matches!(&event, Event::Reply { result: Ok(reply), .. } if reply.is_setback()) {
            self.compare();
        }
        if self.driver.drain.is_drained() {
            self.machine.notice_drain();
        }
        let actions = self.machine.on_event(step, event, now);
        self.carry_out(actions);
    }

    /// Carries out actions. If memory is enough to update the key, the machine gets the result at once, and the write
    /// is sent to the other replicas before this returns.
    fn carry_out(&mut self, actions: Actions) {
        if self.ticket.is_some() && !self.machine.is_evaluating() {
            self.ticket = None;
        }

        let mut updated = None;
        for action in actions {
            match M::answer(action) {
                Ok(answer) => self.answer = Some(answer),
                Err(Action::UpdateHere { step, key, change, n, hint_for, begin_until }) => {
                    let (planned, in_time) = (self.machine.planned(), self.in_time(begin_until));
                    let (driver, written) = (self.driver.clone(), key.clone());
                    let may_begin = move || in_time() && driver.other_n(&written, n).is_none();
                    let (at_once, later) = (self.update_event(&key, n), self.deliver(step, self.update_event(&key, n)));
                    let durable = self.deliver_commit(step, Event::Durable);
                    let result = self.driver.local.update(key, change, hint_for, planned, may_begin, later, durable);
                    updated = result.map(|result| (step, at_once(result)));
                }
                Err(action) => self.act(action),
            }
        }
        if let Some((step, updated)) = updated {
            self.on_event(step, updated);
        }
    }

    fn act(&mut self, action: Action) {
        let (local, planned, step) = (&self.driver.local, self.machine.planned(), action.step());
        match action {
            Action::UpdateHints { key, change, hint_for, begin_until, .. } => {
                let in_time = self.in_time(begin_until);
                let updated = self.deliver(step, self.store_event(&key, Event::Updated));
                let durable = self.deliver_commit(step, Event::Durable);
                local.update_hints(key, *change, hint_for, planned, in_time, updated, durable);
            }
            Action::HintHere { target, key, object, durability, .. } => {
                local.keep_own_hint(target, key, object, durability, self.deliver_commit(step, Event::Hinted));
            }
            Action::MergeHere { key, object, durability, .. } => {
                let event = |merged: Result<_, _>| Event::MergedHere(merged.map(drop));
                let merged = self.deliver_commit(step, self.store_event(&key, event));
                local.merge(key, object, None, durability, planned, merged);
            }
            Action::ReadHere { key } => {
                let event = |read: Result<_, _>| read.map_or(Event::NotReadHere, Event::ReadHere);
                let read = self.deliver(step, self.store_event(&key, event));
                local.read(key, planned, read);
            }
            Action::ReadHintsHere { key } => {
                let event = |hints: KeyHints| Event::ReadHere(hints.stored);
                local.read_hints(
                    key,
                    self.deliver(step, move |read: Result<_, _>| read.map_or(Event::NotReadHere, event)),
                );
            }
            Action::CatchUp(_, mut read) => {
                let began = self.driver.clock.now();
                self.driver.hedges.earn();
                let mut actions = read.begin(|node| self.driver.replicas.read_p95(node), began);
                if local.store().is_writing(read.key()) {
                    Read::expect_differences(&mut actions);
                }
                let reading = self.driver.run(*read, actions, self.trace.clone(), began);
                let caught_up = self.deliver(step, |read| Event::CaughtUp(Box::new(read)));
                rondo_host::spawn(async move { caught_up(reading.await.result) });
            }
            Action::RequestPermission(_, evaluation) => {
                let ticket = self.ticket.get_or_insert_with(|| self.driver.evaluators.take_ticket(evaluation.token));
                self.mailbox.put(step, Event::Permission(ticket.permission_for(&evaluation, self.now)));
            }
            Action::Send { to, mut request, deadline, .. } => {
                let mut reply: ReplyTo = Box::new(self.deliver(step, move |result| Event::Reply { from: to, result }));
                if self.machine.reads_for_condition() {
                    (request, reply) = self.driver.evaluators.mark_read(request, reply, self.driver.clock);
                }
                self.steps.ask(self.now.saturating_sub(self.began), to);
                self.driver.replicas.send(to, request, planned, self.trace.as_deref(), deadline, reply);
            }
            Action::MayHedge { late } => self.mailbox.put(step, Event::MayHedge(self.driver.may_hedge(late))),
            Action::WakeAt(at) => (self.wake_at, self.timer) = (Some(at), None),
            Action::UpdateHere { .. } | Action::AnswerWrite(_) | Action::AnswerRead(_) => {
                unreachable!("`carry_out` handles updates and the machine's own kind of answer")
            }
        }
    }

    /// Returns whether a write may still begin. It is checked again after a disk thread has read the object.
    fn in_time(&self, begin_until: Now) -> impl Fn() -> bool + Send + Sync + use<M> {
        let clock = self.driver.clock;
        move || clock.now() <= begin_until
    }

    /// Returns the function that turns the result of an operation on this node's store into an event.
    fn store_event<T, E>(
        &self,
        key: &Key,
        event: E,
    ) -> impl FnOnce(Result<T, StoreError>) -> Event + Send + use<M, T, E>
    where
        E: FnOnce(Result<T, StoreError>) -> Event + Send,
    {
        let (driver, key, planned) = (self.driver.clone(), key.clone(), self.machine.planned());
        move |result| driver.moved_replicas(&result, &key, planned).map_or_else(|| event(result), Event::Moved)
    }

    /// Like `store_event`, for an update that was planned for this N.
    fn update_event(&self, key: &Key, n: FirstN) -> impl FnOnce(Result<Updated, StoreError>) -> Event + Send + use<M> {
        let (driver, key, planned) = (self.driver.clone(), key.clone(), self.machine.planned());
        move |result| match driver.moved_replicas(&result, &key, planned) {
            Some(replicas) => Event::Moved(replicas),
            None if matches!(result, Err(StoreError::GivenUp)) => {
                driver.other_n(&key, n).map_or(Event::Updated(result), Event::OtherN)
            }
            None => Event::Updated(result),
        }
    }

    /// Returns a callback that delivers its result to the machine, as this event of the step.
    fn deliver<R, E>(&self, step: StepNumber, event: E) -> impl FnOnce(R) + Send + use<M, R, E>
    where
        E: FnOnce(R) -> Event + Send,
    {
        let mailbox = self.mailbox.clone();
        move |result| mailbox.put(step, event(result))
    }

    /// Like `deliver`, for results of the engine's writer, which are delivered together.
    fn deliver_commit<R, E>(&self, step: StepNumber, event: E) -> impl FnOnce(R) + Send + use<M, R, E>
    where
        E: FnOnce(R) -> Event + Send,
    {
        let (acks, mailbox) = (self.driver.acks.clone(), self.mailbox.clone());
        move |result| acks.put(mailbox, step, event(result))
    }
}

#[cfg(test)]
mod tests;

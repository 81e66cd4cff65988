//! Runs the state machine of one read or write: carries out its actions, and feeds it their results.
//!
//! The state machine returns *actions*, such as "send this to that replica". [`RunningMachine`] starts each action with
//! a callback that puts the result into the machine's mailbox as an *event*. It hands each event to the machine, which
//! returns further actions, until the machine has finished.
//!
//! The loop runs in the task of the client's request, which polls a [`PendingAnswer`]. Once the client has its response
//! or has disconnected, the loop continues in a task of its own. A write with N=3 and W=2, for example, goes like this:
//!
//! ```text
//! event                           actions
//! (start)                         UpdateHere
//! Updated: the new version        Send to n2, Send to n3
//! Durable: it is on this disk
//! Reply from n2                   AnswerWrite: the client's task is done
//! Reply from n3, an error         HintHere, in the task of its own
//! ```
//!
//! Actions whose names end in `Here` work on this node's own store. Each action has a number, its *step*, and the event
//! with its result carries the same number.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rondo_coordinator::get::Read;
use rondo_coordinator::{Action, Actions, Event, Failure, Now, ReplyTo, StepNumber, Trace};
use rondo_ring::FirstN;
use rondo_storage::Key;
use rondo_storage::store::{KeyHints, StoreError, Updated};
use tokio::time::Sleep;

use super::Driver;
use super::machine::Machine;
use crate::request::evaluators::HeldTicket;
use crate::request::mailbox::Mailbox;
use crate::request::steps::{Answered, RequestSteps};

impl Driver {
    /// Carries out the first actions of a machine, and returns the future that runs it until it has a response.
    pub(super) fn run<M: Machine>(
        self: &Arc<Self>,
        machine: M,
        actions: Actions,
        trace: Option<Arc<Trace>>,
        began: Now,
    ) -> PendingAnswer<M> {
        let mut running = Box::new(RunningMachine {
            driver: self.clone(),
            machine,
            trace,
            mailbox: Arc::default(),
            answer: None,
            has_answered: false,
            ticket: None,
            wake_at: None,
            timer: None,
            began,
            now: began,
            steps: RequestSteps::default(),
        });

        running.carry_out(actions);
        PendingAnswer(Some(running))
    }
}

/// A machine whose client is waiting. When this is dropped, the machine's remaining work continues in a task.
///
/// The machine is boxed because hyper and tokio move the futures that contain it, at their maximum size.
pub(super) struct PendingAnswer<M: Machine>(Option<Box<RunningMachine<M>>>);

impl<M: Machine> Future for PendingAnswer<M> {
    type Output = Answered<M::Answer>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let running = self.0.as_mut().expect("invariant: the machine is present until this is dropped");

        loop {
            if let Some(result) = running.answer.take() {
                running.has_answered = true;
                let steps = running.driver.slow_steps(&running.steps, running.elapsed());
                return Poll::Ready(Answered { result, steps });
            }

            ready!(running.poll_step(context));
        }
    }
}

impl<M: Machine> Drop for PendingAnswer<M> {
    fn drop(&mut self) {
        let Some(mut running) = self.0.take() else { return };
        if running.machine.is_finished() {
            return;
        }

        // The future is dropped before its result, so the client has disconnected.
        if !running.has_answered {
            running.machine.abandon();
        }
        rondo_host::spawn(running.finish());
    }
}

/// A state machine with its mailbox and its timer.
struct RunningMachine<M: Machine> {
    driver: Arc<Driver>,
    machine: M,
    trace: Option<Arc<Trace>>,
    mailbox: Arc<Mailbox>,
    /// The response, from when the machine has decided on it until the client's task takes it.
    answer: Option<Result<M::Answer, Failure>>,
    /// Whether the client's task has taken the response.
    has_answered: bool,
    /// Set while this write evaluates a condition. One replica, the *evaluator*, normally checks all conditions on a
    /// key. During a failover two nodes may do so at once, and tickets then decide whose write goes first. The other
    /// write waits until this ticket is dropped.
    ticket: Option<HeldTicket>,
    /// When the machine wants to be woken if no event arrives.
    wake_at: Option<Now>,
    /// The timer for `wake_at`. It is created only once the machine has to wait.
    timer: Option<Pin<Box<Sleep>>>,
    began: Now,
    /// The time of the last event.
    now: Now,
    /// A timeline of what the request has waited for, for the log of slow requests. It is unrelated to step numbers.
    steps: RequestSteps,
}

impl<M: Machine> RunningMachine<M> {
    /// Runs the machine to its end, with no client waiting.
    async fn finish(mut self: Box<Self>) {
        while !self.machine.is_finished() {
            poll_fn(|context| self.poll_step(context)).await;
        }
    }

    /// The time from the start of the request to the last event.
    fn elapsed(&self) -> Duration {
        self.now.saturating_sub(self.began)
    }

    /// One turn of the loop, unrelated to step numbers: waits for events or for `wake_at`, and handles what comes
    /// first.
    fn poll_step(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if let Poll::Ready(events) = self.mailbox.poll_take(context) {
            for (step, event) in events {
                self.on_event(step, event);
            }
            return Poll::Ready(());
        }

        let Some(wake_at) = self.wake_at else { return Poll::Pending };
        let clock = self.driver.clock;
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(clock.instant(wake_at))));
        ready!(timer.as_mut().poll(context));

        self.wake_at = None;
        self.timer = None;
        self.on_wake();
        Poll::Ready(())
    }

    /// Gives the machine the replicas' measured response times. It then waits longer for a late node if the others
    /// would be no quicker.
    fn compare_replicas(&mut self) {
        if let Some(view) = (self.driver.newest_view)() {
            self.driver.with_timings(&view, |measure| self.machine.compare(measure, self.now));
        }
    }

    fn on_wake(&mut self) {
        self.now = self.driver.clock.now();

        // Before the machine decides what to do about late replicas, it gets what this node has learnt meanwhile: the
        // size of the key's siblings (a read fails at once if they are too large to fetch), the replicas' response
        // times, and which nodes have stopped responding.
        let actions = self.machine.notice_siblings(self.driver.local.store().sibling_sizes());
        self.carry_out(actions);
        self.compare_replicas();
        if let Some(view) = (self.driver.newest_view)() {
            self.machine.notice_stalls(&view, self.now);
        }

        let actions = self.machine.on_event(StepNumber::default(), Event::Wake, self.now);
        // The log of slow requests leaves out a wake-up that only sets the next timer.
        let only_waits_again = matches!(actions[..], [Action::WakeAt(_)]);
        if !only_waits_again {
            self.steps.note(self.elapsed(), &Event::Wake);
        }
        self.carry_out(actions);
    }

    fn on_event(&mut self, step: StepNumber, event: Event) {
        self.now = self.driver.clock.now();

        let elapsed = self.elapsed();
        self.steps.note(elapsed, &event);
        // Record the latency of local commits.
        if matches!(event, Event::Durable(Ok(()))) {
            self.driver.commits.record(self.now, elapsed, 1);
        }

        // The reply is a failure that may only mean that the replica ran out of time. If the measurements show that the
        // other replicas are no quicker, the machine gives it more time.
        if matches!(&event, Event::Reply { result: Ok(reply), .. } if reply.may_have_timed_out()) {
            self.compare_replicas();
        }
        // A drained node is about to stop, so it acknowledges a write only once another node has it too.
        if self.driver.drain.is_drained() {
            self.machine.notice_drain();
        }

        let actions = self.machine.on_event(step, event, self.now);
        self.carry_out(actions);
    }

    /// Carries out actions. It handles the client's response and `UpdateHere` itself, and passes the others to
    /// `start_action`.
    ///
    /// `UpdateHere` is special because its result can be there at once, if the store need not read the disk. The
    /// machine then gets it without the mailbox, so the write is sent to the other replicas before this returns.
    fn carry_out(&mut self, actions: Actions) {
        // The conditional write has ended, so those of other nodes may go ahead.
        if self.ticket.is_some() && !self.machine.is_evaluating() {
            self.ticket = None;
        }

        let mut updated_at_once = None;
        for action in actions {
            // `Ok` is the response for the client. `Err` is no failure, but any other action.
            match M::answer(action) {
                Ok(answer) => self.answer = Some(answer),
                // Apply the client's write to this node's row, unless `begin_until` has passed. The result is also kept
                // as a hint for the unreachable replicas in `hint_for`. `planned` is the epoch of the topology for
                // which the request chose its replicas.
                Err(Action::UpdateHere { step, key, change, n, hint_for, begin_until }) => {
                    let planned = self.machine.planned();
                    let may_begin = self.may_update(&key, n, begin_until);

                    // An update has two results: the new version, and later that it is durable. The store either
                    // returns the first, or passes it to `on_updated` from a disk thread. Each way needs its own copy
                    // of the function that turns it into an event.
                    let to_event = self.update_event(&key, n);
                    let on_updated = self.deliver(step, self.update_event(&key, n));
                    let on_durable = self.deliver_commit(step, Event::Durable);

                    let local = &self.driver.local;
                    let result = local.update(key, change, hint_for, planned, may_begin, on_updated, on_durable);
                    updated_at_once = result.map(|result| (step, to_event(result)));
                }
                Err(action) => self.start_action(action),
            }
        }

        if let Some((step, event)) = updated_at_once {
            self.on_event(step, event);
        }
    }

    /// Starts an action whose result, if it has one, arrives in the mailbox.
    fn start_action(&mut self, action: Action) {
        let local = &self.driver.local;
        let planned = self.machine.planned();
        let step = action.step();

        match action {
            // No replica is reachable, so this node applies the write as a fallback, to the hints that it keeps.
            Action::UpdateHints { key, change, hint_for, begin_until, .. } => {
                let is_in_time = self.is_in_time(begin_until);
                let on_updated = self.deliver(step, self.store_event(&key, Event::Updated));
                let on_durable = self.deliver_commit(step, Event::Durable);
                local.update_hints(key, *change, hint_for, planned, is_in_time, on_updated, on_durable);
            }
            // The replica `target` has missed the write, so this node keeps a hint for it.
            Action::HintHere { target, key, object, durability, .. } => {
                let on_kept = self.deliver_commit(step, Event::Hinted);
                local.keep_own_hint(target, key, object, durability, on_kept);
            }
            Action::MergeHere { key, object, durability, .. } => {
                let to_event = |merged: Result<_, _>| Event::MergedHere(merged.map(drop));
                let on_merged = self.deliver_commit(step, self.store_event(&key, to_event));
                // `None`: the digest of the row that this write replaced is not known.
                local.merge(key, object, None, durability, planned, on_merged);
            }
            Action::ReadHere { key } => {
                let to_event = |read: Result<_, _>| read.map_or(Event::NotReadHere, Event::ReadHere);
                let on_read = self.deliver(step, self.store_event(&key, to_event));
                local.read(key, planned, on_read);
            }
            Action::ReadHintsHere { key } => {
                let to_event = |read: Result<KeyHints, _>| match read {
                    Ok(hints) => Event::ReadHere(hints.stored),
                    Err(_) => Event::NotReadHere,
                };
                local.read_hints(key, self.deliver(step, to_event));
            }
            // A write reads the other replicas first, for example to evaluate a condition.
            Action::CatchUp(_, read) => self.start_nested_read(step, *read),
            // Asks this node's `evaluators` whether a conditional write may go on. If another node has lately evaluated
            // conditions on the key too, the write must ask that node first. The first such action takes the `ticket`.
            Action::RequestPermission(_, evaluation) => {
                let ticket = self.ticket.get_or_insert_with(|| self.driver.evaluators.take_ticket(evaluation.token));
                let permission = ticket.permission_for(&evaluation, self.now);
                self.mailbox.put(step, Event::Permission(permission));
            }
            Action::Send { to, mut request, deadline, .. } => {
                let mut reply: ReplyTo = Box::new(self.deliver(step, move |result| Event::Reply { from: to, result }));
                if self.machine.reads_for_condition() {
                    // The replica is asked to also name the other nodes that have read the key for a condition. That is
                    // how two evaluators of a key learn of each other.
                    (request, reply) = self.driver.evaluators.mark_read(request, reply, self.driver.clock);
                }

                self.steps.note_request(self.elapsed(), to);
                self.driver.replicas.send(to, request, planned, self.trace.as_deref(), deadline, reply);
            }
            // A read asks whether it may *hedge*: ask an additional replica because this one is late.
            Action::MayHedge { late } => self.mailbox.put(step, Event::MayHedge(self.driver.try_hedge(late))),
            Action::WakeAt(at) => {
                self.wake_at = Some(at);
                self.timer = None;
            }
            Action::UpdateHere { .. } | Action::AnswerWrite(_) | Action::AnswerRead(_) => {
                unreachable!("`carry_out` handles updates and the machine's own kind of answer")
            }
        }
    }

    /// Runs a read that a write needs, as a machine of its own. The write gets the result as one event.
    fn start_nested_read(&self, step: StepNumber, mut read: Read) {
        let driver = &self.driver;
        let began = driver.clock.now();
        // Hedges have a budget, which grows with the number of reads.
        driver.hedges.earn();

        // The read decides from each replica's 95th percentile of read latency when that replica is late.
        let mut actions = read.begin(|node| driver.replicas.read_p95(node), began);
        // The replicas of a key that is being written usually differ, so the read asks for objects instead of digests.
        if driver.local.store().is_writing(read.key()) {
            Read::expect_differences(&mut actions);
        }

        let reading = driver.run(read, actions, self.trace.clone(), began);
        let on_caught_up = self.deliver(step, |read| Event::CaughtUp(Box::new(read)));
        rondo_host::spawn(async move { on_caught_up(reading.await.result) });
    }

    /// Returns the check that it is not too late to begin a write. The check is repeated after a disk thread has read
    /// the object.
    fn is_in_time(&self, begin_until: Now) -> impl Fn() -> bool + Send + Sync + use<M> {
        let clock = self.driver.clock;
        move || clock.now() <= begin_until
    }

    /// Like `is_in_time`, but also checks that the bucket still has the *first N* for which the write was planned.
    ///
    /// That is the N with which the bucket got its data. A resize leaves it as it is, so it changes only in the rare
    /// case that an empty bucket gets another N.
    fn may_update(&self, key: &Key, n: FirstN, begin_until: Now) -> impl Fn() -> bool + Send + Sync + use<M> {
        let is_in_time = self.is_in_time(begin_until);
        let driver = self.driver.clone();
        let key = key.clone();

        move || is_in_time() && driver.changed_n(&key, n).is_none()
    }

    /// Returns a function that turns the result of an operation on this node's store into an event. It uses `to_event`,
    /// unless the key's partition has moved since the epoch for which the request was `planned`. The store then refuses
    /// the operation, and the event names the new replicas.
    fn store_event<T, E>(
        &self,
        key: &Key,
        to_event: E,
    ) -> impl FnOnce(Result<T, StoreError>) -> Event + Send + use<M, T, E>
    where
        E: FnOnce(Result<T, StoreError>) -> Event + Send,
    {
        let driver = self.driver.clone();
        let key = key.clone();
        let planned = self.machine.planned();

        move |result| match driver.moved_replicas(&result, &key, planned) {
            Some(replicas) => Event::Moved(replicas),
            None => to_event(result),
        }
    }

    /// Like `store_event`, for an update that was planned for this N.
    fn update_event(&self, key: &Key, n: FirstN) -> impl FnOnce(Result<Updated, StoreError>) -> Event + Send + use<M> {
        let driver = self.driver.clone();
        let key = key.clone();
        let planned = self.machine.planned();

        move |result| {
            if let Some(replicas) = driver.moved_replicas(&result, &key, planned) {
                return Event::Moved(replicas);
            }

            // When `may_update` fails, the store reports only `GivenUp`. The machine must know if N was the reason.
            if matches!(result, Err(StoreError::GivenUp))
                && let Some(new_n) = driver.changed_n(&key, n)
            {
                return Event::OtherN(new_n);
            }

            Event::Updated(result)
        }
    }

    /// Returns a callback that turns its argument into an event for this step, and puts it into the mailbox.
    fn deliver<R, E>(&self, step: StepNumber, to_event: E) -> impl FnOnce(R) + Send + use<M, R, E>
    where
        E: FnOnce(R) -> Event + Send,
    {
        let mailbox = self.mailbox.clone();
        move |result| mailbox.put(step, to_event(result))
    }

    /// Like `deliver`, for a result from the engine's writer. The results of one group commit are delivered together.
    fn deliver_commit<R, E>(&self, step: StepNumber, to_event: E) -> impl FnOnce(R) + Send + use<M, R, E>
    where
        E: FnOnce(R) -> Event + Send,
    {
        let acks = self.driver.acks.clone();
        let mailbox = self.mailbox.clone();
        move |result| acks.put(mailbox, step, to_event(result))
    }
}

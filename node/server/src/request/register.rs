//! Coordinates requests in linearizable buckets, by carrying out the actions of the [`Register`] state machine.
//!
//! Each key of such a bucket is a register. Its requests go through a *leader*, which is a replica that a majority has
//! elected for a numbered *round*. The state machine does no I/O. It returns actions, the loop in
//! `register_returning_request` starts them, and their results come back to it as events through a channel. For
//! example, a write on a node that becomes the leader:
//!
//! ```text
//! action        what this file does                          event
//! Elect         holds an election                            Elected
//! ProposeHere   has the store evaluate and store the write   Proposed, later Durable
//! Send          sends the new version to another replica     Reply
//! Answer        returns, once a majority has the version
//! ```
//!
//! If another node leads, a `Send` forwards the whole request to it instead.
//!
//! A key can hold an *intent*, the lock of an unfinished transaction. This file leaves intents as they are. A client's
//! request comes here through `transaction/resolving.rs`, which resolves them.
//!
//! Besides the requests of clients, this file *settles* keys for anti-entropy: it brings all replicas of a register to
//! the same version. The submodules hold elections, let a leader serve reads from its own copy (`leases`), and serve
//! the messages of other nodes (`acceptor`).

mod acceptor;
mod elections;
mod leases;

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use rondo_coordinator::put::Origin;
use rondo_coordinator::register::{RegisterAction, RegisterEvent};
use rondo_coordinator::{Failure, Now, Outcome, Register, RegisterAnswer, RegisterRequest, StepNumber, Trace};
use rondo_ring::{ClusterVersion, Epoch, ReplicationFactor, View};
use rondo_simulation::mutant;
use rondo_storage::Key;
use rondo_storage::store::{Operation, StoreError};
use rondo_storage::versions::ActorId;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::sync::oneshot;
use tokio::time::timeout_at;

use crate::request::drive::Driver;
use crate::request::steps::{Answered, RequestSteps};

pub(crate) use acceptor::serve;
pub(crate) use elections::Elections;

/// The time to settle a key. Anti-entropy tries again later.
const SETTLING_TIMEOUT: Now = Now::from_secs(5);

/// What every action of a request needs.
struct ActionContext<'a> {
    key: &'a Key,
    n: ReplicationFactor,
    /// The epoch of the topology for which the request was planned.
    planned: Epoch,
    trace: Option<&'a Trace>,
    /// Takes the results of actions. Each comes with its action's *step* number, by which the state machine matches the
    /// two. An action has at most two events, so the channel stays short.
    events: &'a UnboundedSender<(StepNumber, RegisterEvent)>,
}

impl Driver {
    /// Carries out a request, and leaves intents as they are. Its work ends with the response, or when the client
    /// disconnects.
    pub(crate) async fn register(
        self: &Arc<Self>,
        request: RegisterRequest,
        view: Arc<View>,
        trace: Option<Arc<Trace>>,
    ) -> Answered<RegisterAnswer> {
        self.register_returning_request(request, view, trace).await.0
    }

    /// Like [`register`](Self::register), but gives the request back, so that the caller can repeat it.
    pub(crate) async fn register_returning_request(
        self: &Arc<Self>,
        mut request: RegisterRequest,
        mut view: Arc<View>,
        trace: Option<Arc<Trace>>,
    ) -> (Answered<RegisterAnswer>, RegisterRequest) {
        // A bucket can be converted to another mode at any time, and a read that overlaps that may see incomplete data.
        // So the bucket's state (`rule`) is noted now. Its `readable_since` changes with each conversion, and
        // `check_unconverted` fails the read if the value differs at the end.
        let rule = self.local.store().buckets().rule_of(request.key.bucket());
        let is_read = matches!(request.operation, Operation::Read);

        // A *lease* is a period in which no other leader can be elected. A leader that has one answers a read from its
        // own copy, without the state machine. If this node has none, the call may start an election in the background,
        // and clears `request.is_leased`, so that the read asks a majority.
        if let Some(answer) = self.read_leased(&mut request, &view) {
            let unconverted = self.check_unconverted(request.key.bucket(), request.n, rule.readable_since());
            return (Answered { result: unconverted.map(|()| answer), steps: None }, request);
        }

        self.stamp_first_attempt(&mut request, &view);
        tracing::trace!(target: "rondo::step", "start a Register for {:?}", request.key);

        let key = request.key.clone();
        let n = request.n;
        let deadline = request.deadline;
        // `last_loss` changes when an operator gives up a majority of the replicas of some keys (`rondo recover`). That
        // is rare. The loop compares it after each event, to notice such a loss during the request.
        let last_loss = view.topology().last_loss(n);
        let began = self.clock.now();

        let mut wake_at = deadline;
        let mut took = Duration::ZERO;
        // A timeline of the request, which is returned with the result if the request was slow.
        let mut steps = RequestSteps::default();
        // The variable `register` is the state machine of this one request.
        let (mut register, mut actions) = Register::start(request, &view, &self.options, began);
        let (events, mut received) = unbounded_channel();

        loop {
            let planned = register.planned();
            for action in actions {
                if let RegisterAction::Send { to, .. } = action {
                    steps.note_request(took, to);
                }

                match action {
                    RegisterAction::Answer(mut result) => {
                        // Each change of the bucket's mode begins a new generation. An object of an earlier one counts
                        // as absent, and one of a later generation fails the request.
                        if let Ok(RegisterAnswer::Read(read)) = result {
                            result = read.in_generation(rule.generation).map(RegisterAnswer::Read);
                        }
                        if is_read {
                            result = self.check_unconverted(key.bucket(), n, rule.readable_since()).and(result);
                        }

                        return (Answered { result, steps: self.slow_steps(&steps, took) }, register.into_request());
                    }
                    RegisterAction::WakeAt(at) => wake_at = at,
                    action => {
                        let context = ActionContext { key: &key, n, planned, trace: trace.as_deref(), events: &events };
                        self.start_register_action(action, &context);
                    }
                }
            }

            let event = timeout_at(self.clock.instant(wake_at), received.recv()).await;
            view = (self.newest_view)().unwrap_or(view);

            // A request that was waiting for replicas that are now lost must not go on with their replacements, which
            // are empty and would make the key look absent.
            let serves_lost_registers = mutant("serves lost registers");
            let has_lost_replicas = view.topology().last_loss(n) != last_loss;
            if has_lost_replicas && !serves_lost_registers {
                return (without_replicas(n, Outcome::Unknown).into(), register.into_request());
            }

            let now = self.clock.now();
            took = now.saturating_sub(began);
            actions = match event {
                Ok(event) => {
                    let (step, event) = event.expect("invariant: `events` keeps the channel open");
                    steps.note_of_register(took, &event);

                    // If the request was forwarded, the leader may have failed it for lack of time. The state machine
                    // would then turn to another replica, which does not help if all nodes are slow. So `with_timings`
                    // supplies the nodes' response times, and `compare` gives the leader more time if the others are no
                    // quicker.
                    if matches!(&event, RegisterEvent::Reply { result: Ok(reply), .. } if reply.may_have_timed_out()) {
                        self.with_timings(&view, |measure| register.compare(measure, now));
                    }
                    register.on_event(step, event, &view, now)
                }
                Err(_timed_out) => {
                    wake_at = deadline;
                    // No event has come by `wake_at`. A silent leader gets more time in the same way.
                    self.with_timings(&view, |measure| register.compare(measure, now));

                    let actions = register.on_wake(&view, now);
                    // A wake-up that has led to nothing is left out of the timeline.
                    let only_waits_again = matches!(actions[..], [RegisterAction::WakeAt(_)]);
                    if !only_waits_again {
                        steps.note_of_register(took, &RegisterEvent::Wake);
                    }
                    actions
                }
            };
        }
    }

    /// Stamps a client's write with the time of this node's first attempt, so that a second attempt cannot apply it
    /// twice. A row keeps a *receipt* of each recent write, to recognise another attempt of it.
    ///
    /// 1. A leader fails without responding, and this node sends the write to the next leader.
    /// 2. That leader finds no receipt of the write in the row. But rows forget old receipts.
    /// 3. A receipt of this write cannot be older than the recorded time. So if the row has forgotten only older
    ///    receipts, the write has certainly not been carried out.
    fn stamp_first_attempt(&self, request: &mut RegisterRequest, view: &View) {
        let is_first_attempt = matches!(request.origin, Origin::Client { .. }) && !request.was_attempted;
        if !is_first_attempt {
            return;
        }

        let (Operation::Write(change) | Operation::Add(.., change)) = &mut request.operation else { return };
        // 0 means that no time is set. Before the cluster version `CONFIRMATIONS`, a forwarded request cannot carry the
        // time, so none is set.
        if change.attempt.asked_us == 0 && view.cluster_version() >= ClusterVersion::CONFIRMATIONS {
            // This is the time on the fastest clock among the members. So the receipts of earlier writes are older than
            // it, whichever node has made them.
            change.attempt.asked_us = self.local.store().clock().fastest_us();
        }
    }

    /// Brings all replicas of a key to the same version.
    ///
    /// A register's versions are numbered by one counter. If a repair has seen version 7 on another replica, it passes
    /// 7 as `counter`, and after a success this node has version 7 or a later one. Reaping relies on that. With 0, any
    /// version will do.
    pub(crate) async fn settle(self: Arc<Self>, key: Key, counter: u64) -> Result<(), Failure> {
        let view = (self.newest_view)().ok_or(Failure::Busy)?;
        let request = RegisterRequest {
            n: self.buckets.get(key.bucket()).n,
            key: key.clone(),
            operation: Operation::Settle,
            // No version counter of the key is known.
            reached: 0,
            was_attempted: false,
            is_leased: false,
            deadline: self.clock.now() + SETTLING_TIMEOUT,
            // The request begins on this node, like a client's. The id is a placeholder.
            origin: Origin::Client { write_id: NonZeroU64::MIN },
        };
        // The epoch since which the key has had its present replicas. The store refuses the version if they change.
        let planned = view.placement(key.token(), request.n).since;

        let object = match self.register(request, view, None).await.result? {
            // All versions of a register are numbered under the one actor `REGISTER`.
            RegisterAnswer::Read(read) if read.object.context.highest(ActorId::REGISTER) >= counter => read.object,
            // The replica that has the version with this counter has responded to the leader too late.
            _ => return Err(Failure::Busy),
        };

        let (sender, learnt) = oneshot::channel();
        // Store the majority's version on this node too.
        self.local.learn(key, object.encode(), planned, move |result| drop(sender.send(result)));
        match learnt.await {
            Ok(Ok(())) => Ok(()),
            _ => Err(Failure::Busy),
        }
    }

    /// Starts an action whose result, if it has one, is sent to the request's channel of events.
    fn start_register_action(self: &Arc<Self>, action: RegisterAction, context: &ActionContext<'_>) {
        let &ActionContext { key, n, planned, trace, .. } = context;

        match action {
            // Makes this node the leader. If the request was tried in round 4 (`failed_in`), and replicas refused it in
            // favour of round 5 (`above`), this holds an election for round 6 or higher. No election is needed if this
            // node has meanwhile won round 5 itself.
            RegisterAction::Elect { step, above, failed_in } => {
                let deliver = context.deliverer(step);
                self.elect(key.token(), n, above, failed_in, move |elected| deliver(RegisterEvent::Elected(elected)));
            }
            // Records that a majority has the version `dot`, or a later one, so that reads under a lease can rely on
            // it. `confirmed_in` is the round in which a majority has confirmed it as the latest, or 0.
            RegisterAction::NoteVersion { dot, confirmed_in } => {
                self.local.store().registers().note_version(key, dot, confirmed_in);
            }
            // Reads this node's own copy of the key.
            RegisterAction::ReadHere(step) => {
                let deliver = context.deliverer(step);
                self.local.read(key.clone(), planned, move |read| deliver(RegisterEvent::ReadHere(read.ok())));
            }
            // Carries out the request as the leader. `consulted` is what a majority holds of the key, which the store
            // needs for the key's first request in a round. After `begin_until`, the node that has forwarded the
            // request asks another replica, so the store must not begin it.
            RegisterAction::ProposeHere { step, proposal, consulted, begin_until } => {
                let clock = self.clock;
                let may_begin = move || clock.now() <= begin_until;

                let deliver = context.deliverer(step);
                let on_proposed = move |proposed| deliver(RegisterEvent::Proposed(proposed));
                let deliver = context.deliverer(step);
                let on_durable = move |result: Result<_, _>| deliver(RegisterEvent::Durable(result.is_ok()));

                self.local.propose(*proposal, consulted, planned, may_begin, on_proposed, on_durable);
            }
            // Stores a version that a majority already has.
            RegisterAction::LearnHere(object) => self.local.learn(key.clone(), object, planned, |_| {}),
            RegisterAction::Send { step, to, request, deadline } => {
                let deliver = context.deliverer(step);
                let reply = Box::new(move |result| deliver(RegisterEvent::Reply { from: to, result }));
                self.replicas.send(to, request, planned, trace, deadline, reply);
            }
            RegisterAction::WakeAt(_) | RegisterAction::Answer(_) => unreachable!("`register` handles these"),
        }
    }
}

impl ActionContext<'_> {
    /// Returns a callback that hands an event to the state machine, as the result of this step.
    fn deliverer(&self, step: StepNumber) -> impl FnOnce(RegisterEvent) + Send + use<> {
        let events = self.events.clone();

        // The receiver is gone if the request has ended.
        move |event| drop(events.send((step, event)))
    }
}

/// The failure of a request that needs a majority of N replicas, and cannot use any of them.
pub(crate) fn without_replicas(n: ReplicationFactor, outcome: Outcome) -> Failure {
    Failure::Unavailable { required: n.get() / 2 + 1, acked: 0, n: n.get(), outcome }
}

/// Whether the store has refused a leader's message because this replica has not promised the leader's round yet. The
/// submodule `acceptor` uses it.
fn lacks_promise<T>(result: &Result<T, StoreError>) -> bool {
    matches!(result, Err(StoreError::NotPromised))
}

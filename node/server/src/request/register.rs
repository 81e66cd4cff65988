//! Runs requests on linearizable buckets ([`Register`]), and serves those of other nodes.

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
use crate::request::steps::{Answered, Steps};

pub(crate) use acceptor::serve;
pub(crate) use elections::Elections;

/// The time to settle a key. Anti-entropy tries again later.
const SETTLING_TIMEOUT: Now = Now::from_secs(5);

/// What every action of a request needs.
struct Context<'a> {
    key: &'a Key,
    planned: Epoch,
    trace: Option<&'a Trace>,
    /// Bounded by the number of actions, which have one or two events each.
    events: &'a UnboundedSender<(StepNumber, RegisterEvent)>,
}

impl Driver {
    /// Carries out a request, and leaves intents as they are. Its work ends with the answer, or when the client disconnects.
    pub(crate) async fn register(
        self: &Arc<Self>,
        request: RegisterRequest,
        view: Arc<View>,
        trace: Option<Arc<Trace>>,
    ) -> Answered<RegisterAnswer> {
        self.try_register(request, view, trace).await.0
    }

    /// Like [`register`](Self::register), but gives the request back.
    pub(crate) async fn try_register(
        self: &Arc<Self>,
        mut request: RegisterRequest,
        mut view: Arc<View>,
        trace: Option<Arc<Trace>>,
    ) -> (Answered<RegisterAnswer>, RegisterRequest) {
        let rule = self.local.store().buckets().rule_of(request.key.bucket());
        let is_read = matches!(request.operation, Operation::Read);
        if let Some(answer) = self.read_leased(&mut request, &view) {
            let result =
                self.check_unconverted(request.key.bucket(), request.n, rule.readable_since()).map(|()| answer);
            return (Answered { result, steps: None }, request);
        }
        self.date(&mut request, &view);
        tracing::trace!(target: "rondo::step", "start a Register for {:?}", request.key);
        let (key, n, deadline) = (request.key.clone(), request.n, request.deadline);
        let (mut wake_at, last_loss) = (deadline, view.topology().last_loss(n));
        let (began, mut took, mut steps) = (self.clock.now(), Duration::ZERO, Steps::default());
        let (mut register, mut actions) = Register::start(request, &view, &self.options, began);
        let (events, mut received) = unbounded_channel();
        loop {
            let planned = register.planned();
            for action in actions {
                let context = Context { key: &key, planned, trace: trace.as_deref(), events: &events };
                if let RegisterAction::Send { to, .. } = action {
                    steps.ask(took, to);
                }
                match action {
                    RegisterAction::Answer(mut result) => {
                        if let Ok(RegisterAnswer::Read(read)) = result {
                            result = read.in_generation(rule.generation).map(RegisterAnswer::Read);
                        }
                        if is_read {
                            result = self.check_unconverted(key.bucket(), n, rule.readable_since()).and(result);
                        }
                        return (Answered { result, steps: self.slow_steps(&steps, took) }, register.into_request());
                    }
                    RegisterAction::WakeAt(at) => wake_at = at,
                    RegisterAction::Elect { step, above, failed_in } => {
                        let events = events.clone();
                        let elected = move |elected| drop(events.send((step, RegisterEvent::Elected(elected))));
                        self.elect(key.token(), n, above, failed_in, elected);
                    }
                    RegisterAction::NoteVersion { dot, confirmed_in } => {
                        self.local.store().registers().note_version(&key, dot, confirmed_in);
                    }
                    action => self.carry_out_on_register(action, &context),
                }
            }
            let event = timeout_at(self.clock.instant(wake_at), received.recv()).await;
            view = (self.newest_view)().unwrap_or(view);
            // A request that was waiting for the lost replicas must not go on with their empty successors.
            if view.topology().last_loss(n) != last_loss && !mutant("serves lost registers") {
                return (without_replicas(n, Outcome::Unknown).into(), register.into_request());
            }
            let now = self.clock.now();
            took = now.saturating_sub(began);
            actions = match event {
                Ok(event) => {
                    let (step, event) = event.expect("invariant: `events` keeps the channel open");
                    steps.note_of_register(took, &event);
                    if matches!(&event, RegisterEvent::Reply { result: Ok(reply), .. } if reply.is_setback()) {
                        self.with_measure(&view, |measure| register.compare(measure, now));
                    }
                    register.on_event(step, event, &view, now)
                }
                Err(_) => {
                    wake_at = deadline;
                    self.with_measure(&view, |measure| register.compare(measure, now));
                    let actions = register.on_wake(&view, now);
                    if !matches!(actions[..], [RegisterAction::WakeAt(_)]) {
                        steps.note_of_register(took, &RegisterEvent::Wake);
                    }
                    actions
                }
            };
        }
    }

    /// Gives a client's write the time by which a second leader tells that it was not carried out. That says nothing of the attempts
    /// that the client has sent to other nodes. The fastest clock counts, so that earlier writes have earlier receipts.
    fn date(&self, request: &mut RegisterRequest, view: &View) {
        let is_first = matches!(request.origin, Origin::Client { .. }) && !request.was_attempted;
        if let Operation::Write(change) | Operation::Add(.., change) = &mut request.operation
            && is_first
            && change.attempt.asked_us == 0
            && view.cluster_version() >= ClusterVersion::CONFIRMATIONS
        {
            change.attempt.asked_us = self.local.store().clock().fastest_us();
        }
    }

    /// Lets all replicas of a key have the same version. After a success, this node has one with at least this counter. Reaping
    /// relies on that.
    pub(crate) async fn settle(self: Arc<Self>, key: Key, counter: u64) -> Result<(), Failure> {
        let view = (self.newest_view)().ok_or(Failure::Busy)?;
        let request = RegisterRequest {
            n: self.buckets.get(key.bucket()).n,
            key: key.clone(),
            operation: Operation::Settle,
            reached: 0,
            was_attempted: false,
            is_leased: false,
            deadline: self.clock.now() + SETTLING_TIMEOUT,
            origin: Origin::Client { write_id: NonZeroU64::MIN },
        };
        let planned = view.placement(key.token(), request.n).since;
        let object = match self.register(request, view, None).await.result? {
            RegisterAnswer::Read(read) if read.object.context.highest(ActorId::REGISTER) >= counter => read.object,
            // The replica with that version has answered the leader too late.
            _ => return Err(Failure::Busy),
        };
        let (sender, learnt) = oneshot::channel();
        self.local.learn(key, object.encode(), planned, move |result| drop(sender.send(result)));
        learnt.await.ok().and_then(Result::ok).ok_or(Failure::Busy)
    }

    fn carry_out_on_register(self: &Arc<Self>, action: RegisterAction, context: &Context<'_>) {
        let (key, planned, events) = (context.key.clone(), context.planned, context.events.clone());
        // The receiver is gone if the request has ended.
        let deliver = move |event| drop(events.send(event));
        match action {
            RegisterAction::ReadHere(step) => {
                self.local.read(key, planned, move |read| deliver((step, RegisterEvent::ReadHere(read.ok()))));
            }
            RegisterAction::ProposeHere { step, proposal, consulted, begin_until } => {
                let (clock, later) = (self.clock, deliver.clone());
                let may_begin = move || clock.now() <= begin_until;
                let proposed = move |proposed| deliver((step, RegisterEvent::Proposed(proposed)));
                let durable = move |result: Result<_, _>| later((step, RegisterEvent::Durable(result.is_ok())));
                self.local.propose(*proposal, consulted, planned, may_begin, proposed, durable);
            }
            RegisterAction::LearnHere(object) => self.local.learn(key, object, planned, |_| {}),
            RegisterAction::Send { step, to, request, deadline } => {
                let reply = Box::new(move |result| deliver((step, RegisterEvent::Reply { from: to, result })));
                self.replicas.send(to, request, planned, context.trace, deadline, reply);
            }
            RegisterAction::Elect { .. }
            | RegisterAction::NoteVersion { .. }
            | RegisterAction::WakeAt(_)
            | RegisterAction::Answer(_) => unreachable!("`register` handles these"),
        }
    }
}

pub(crate) fn without_replicas(n: ReplicationFactor, outcome: Outcome) -> Failure {
    Failure::Unavailable { required: n.get() / 2 + 1, acked: 0, n: n.get(), outcome }
}

/// Whether a replica has to promise the round of a leader before it can serve it.
fn lacks_promise<T>(result: &Result<T, StoreError>) -> bool {
    matches!(result, Err(StoreError::NotPromised))
}

//! The clients of one run, with the part of the driver, and the moves that can come next.

use std::num::NonZeroU64;
use std::rc::Rc;
use std::time::Duration;

use rondo_coordinator::transaction::{
    AbortPolicy, BlockingIntent, Cause, ClockReading, Line, Obstacles, Progress, RegisterCall, Reply, Resolution,
    Transaction, TransactionAnswer, TransactionOptions, TransactionRequest, TransactionResult, TransactionStep,
};
use rondo_coordinator::{Failure, Outcome, RegisterAnswer};
use rondo_ring::ClusterVersion;
use rondo_simulation::mutant;
use rondo_storage::store::{Attempt, Condition, Operation};
use rondo_storage::versions::Metadata;
use rondo_storage::versions::intent::Role;

use super::history::{Op, Record, Request, Told, Values, is_explained};
use super::registers::{BEGINNING_US, KEYS, Registers, addition, change, number};

const MOVES_MAX: usize = 2_000;
const AGE: Duration = Duration::from_secs(600);

pub(super) const START: ClockReading = ClockReading { now: Duration::ZERO, wall_us: BEGINNING_US };

/// One change of a key leads to locks. Otherwise the few writes of a run would not suffice for that.
pub(super) fn terms(cluster_version: ClusterVersion) -> TransactionOptions {
    TransactionOptions { cluster_version, checks_at_once: KEYS.len(), validations_max: 1, knows_time: true }
}

/// The write id of a request with this `Idempotency-Key`.
pub(super) fn write_id(key: u64) -> u64 {
    1 << 63 | key << Metadata::CONTENT_BITS
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Move {
    /// The next request of a client's task arrives, and so does its reply.
    Send(usize, usize),
    /// It arrives, but its reply is lost.
    Lose(usize, usize),
    /// Its sender gives up on it, and it stays on its way.
    Delay(usize, usize),
    /// That request arrives.
    Arrive,
    /// The sweeper resolves the intent of this key.
    Sweep(usize),
    Crash(usize),
    Age,
}

impl Move {
    pub(super) fn is_fault(self) -> bool {
        !matches!(self, Self::Send(..))
    }
}

/// One call of a turn, with the loop that resolves intents.
#[derive(Clone)]
struct Task {
    call: Rc<RegisterCall>,
    obstacles: Obstacles,
    resolving: Option<Resolving>,
    /// The number of the latest version when it last met an intent.
    met_at: u32,
    /// Set while it waits for any key to get another version than that with this number.
    waits_at: Option<u32>,
    reply: Option<Reply>,
}

#[derive(Clone)]
struct Resolving {
    /// The reply to the task's own call.
    met: Reply,
    may_pass: bool,
    resolution: Resolution,
    calls: Vec<RegisterCall>,
    replies: Vec<Reply>,
}

#[derive(Clone)]
struct Client {
    request: Rc<Request>,
    /// `None` for a single write.
    machine: Option<Rc<Transaction>>,
    tasks: Vec<Task>,
    began: Option<usize>,
    told: Option<(usize, Told)>,
}

#[derive(Clone)]
pub(super) struct World {
    first: Values,
    registers: Registers,
    clients: Vec<Client>,
    /// The client that has moved last. By default it goes on.
    current: usize,
    late: Option<Rc<RegisterCall>>,
    moves: Vec<Move>,
}

impl Task {
    fn new(call: RegisterCall) -> Self {
        Self {
            call: Rc::new(call),
            obstacles: Obstacles::default(),
            resolving: None,
            met_at: 0,
            waits_at: None,
            reply: None,
        }
    }

    fn next_call(&self) -> &RegisterCall {
        self.resolving.as_ref().map_or(&*self.call, |it| &it.calls[it.replies.len()])
    }

    fn on_reply(&mut self, reply: Reply, sequence: u32) {
        let (met, may_pass, resolution, progress) = match self.resolving.take() {
            None => {
                let obstacle = self.obstacles.find(&reply, || 0).filter(|_| !self.call.ignores_intent);
                let Some(BlockingIntent { lock, may_pass }) = obstacle else {
                    self.reply = Some(reply);
                    return;
                };
                let met = if may_pass { reply } else { Err(Failure::Locked(Box::new(lock.clone()))) };
                if !self.call.waits && !matches!(lock.role, Role::Secondary(_)) {
                    self.reply = Some(met);
                    return;
                }
                let (resolution, progress) = Resolution::start(&self.call.key, &lock, AbortPolicy::Patient);
                self.met_at = sequence;
                (met, may_pass, resolution, progress)
            }
            Some(mut resolving) => {
                resolving.replies.push(reply);
                if resolving.replies.len() < resolving.calls.len() {
                    self.resolving = Some(resolving);
                    return;
                }
                let progress = resolving.resolution.on_replies(&resolving.replies);
                (resolving.met, resolving.may_pass, resolving.resolution, progress)
            }
        };
        match progress {
            Progress::Ask(calls) => {
                self.resolving = Some(Resolving { met, may_pass, resolution, calls, replies: Vec::new() })
            }
            Progress::Undecided if self.call.waits && !may_pass => self.waits_at = Some(self.met_at),
            Progress::Undecided => self.reply = Some(met),
            Progress::Resolved if met.is_ok() && mutant("does not read again") => self.reply = Some(met),
            Progress::Resolved | Progress::Failed => {}
        }
    }
}

impl Client {
    fn new(place: usize, request: &Request, terms: TransactionOptions) -> Self {
        let (id, is_repeated) = (write_id(request.id), request.is_repeated);
        let line = |&(key, op): &(usize, Op)| {
            let operation = match op {
                Op::Get => Operation::Read,
                Op::Add(amount) => addition(amount, id),
                Op::Delete => Operation::Write(change(None)),
                Op::Absent => Operation::check(Some(Condition::Absent)),
            };
            Line { key: KEYS[key].clone(), operation }
        };
        let mut lines = Vec::from_iter(request.lines.iter().map(line));
        let (machine, calls) = if matches!(request.lines[..], [(_, Op::Add(_))]) {
            let Line { key, operation } = lines.remove(0);
            (None, vec![RegisterCall { operation, ..RegisterCall::read(&key) }])
        } else {
            let attempt =
                Attempt { is_retry: is_repeated, since_us: BEGINNING_US, asked_us: BEGINNING_US, ..Attempt::default() };
            let asked = TransactionRequest { lines, id: NonZeroU64::new(id).unwrap(), attempt, deadline: AGE * 1_000 };
            let (machine, turn) = Transaction::start(asked, terms, (place as u64) << 32, START);
            (Some(Rc::new(machine)), turn.calls)
        };
        let tasks = calls.into_iter().map(Task::new).collect();
        Self { request: Rc::new(request.clone()), machine, tasks, began: None, told: None }
    }

    /// Goes on if all tasks have their replies. Returns what the client is told.
    fn advance(&mut self, moment: ClockReading, sequence: u32) -> Option<Told> {
        if self.tasks.iter().any(|task| task.reply.is_none()) {
            return None;
        }
        let replies = Vec::from_iter(self.tasks.drain(..).filter_map(|task| task.reply));
        let Some(machine) = &mut self.machine else {
            return Some(match &replies[0] {
                Ok(RegisterAnswer::Written { sum, .. }) => Told::Done(vec![*sum]),
                _ => Told::Unknown,
            });
        };
        let TransactionStep { answer, calls, pause } = Rc::make_mut(machine).on_replies(replies, moment);
        // A reader that polls a locked key would get the same reply until a key changes.
        let polls = |call: &RegisterCall| !pause.is_zero() && matches!(call.operation, Operation::Prepare(_));
        let task = |call| Task { waits_at: polls(&call).then_some(sequence), ..Task::new(call) };
        self.tasks = calls.into_iter().map(task).collect();
        answer.map(told)
    }
}

fn told(result: TransactionResult) -> Told {
    match result {
        Ok(TransactionAnswer::Written(lines) | TransactionAnswer::Replayed(lines)) => {
            Told::Done(lines.iter().map(|it| it.as_ref()?.sum).collect())
        }
        Ok(TransactionAnswer::Read { reads, .. }) => {
            Told::Read(reads.iter().map(|read| number(&read.object)).collect())
        }
        Err(failure) => match (failure.cause, failure.outcome) {
            (Cause::Key(Failure::ConditionFailed { .. } | Failure::Document(_)), _) => {
                Told::Refused(failure.line.unwrap())
            }
            (Cause::Key(Failure::OutcomeForgotten), _) => Told::Forgotten,
            (_, Outcome::NotApplied) => Told::NotApplied,
            (_, Outcome::Unknown) => Told::Unknown,
        },
    }
}

impl World {
    /// See [`Registers::busy`].
    pub(super) fn new(first: Values, requests: &[Request], busy: Option<usize>, terms: TransactionOptions) -> Self {
        let clients = requests.iter().enumerate().map(|(place, request)| Client::new(place, request, terms)).collect();
        let mut registers = Registers::new(first);
        registers.busy = busy;
        Self { first, registers, clients, current: 0, late: None, moves: Vec::new() }
    }

    /// The default move first. None at the end of the run.
    pub(super) fn moves(&self) -> Vec<Move> {
        let (mut moves, count) = (Vec::new(), self.clients.len());
        for client in (0..count).map(|offset| (self.current + offset) % count) {
            let is_ready = |task: &Task| task.reply.is_none() && task.waits_at != Some(self.registers.sequence);
            let ready = self.clients[client].tasks.iter().enumerate().filter(|(_, task)| is_ready(task));
            moves.extend(ready.map(|(task, _)| Move::Send(client, task)));
        }
        let default = moves.first().copied();
        moves.extend(self.late.as_ref().map(|_| Move::Arrive));
        moves.extend((0..KEYS.len()).filter(|key| self.registers.rows[*key].intent().is_some()).map(Move::Sweep));
        if let Some(Move::Send(client, task)) = default {
            if self.clients[client].tasks[task].next_call().operation.writes() {
                moves.extend([Move::Lose(client, task), Move::Crash(client)]);
                moves.extend(self.late.is_none().then_some(Move::Delay(client, task)));
            }
            moves.extend((!self.moves.contains(&Move::Age)).then_some(Move::Age));
        }
        moves
    }

    pub(super) fn make(&mut self, next: Move) -> Result<(), String> {
        let is_stuck = || !self.moves.iter().any(|made| made.is_fault()) && self.moves()[0].is_fault();
        if self.moves.len() > MOVES_MAX || matches!(next, Move::Sweep(_)) && is_stuck() {
            return Err(format!("the clients make no progress after {:?}", self.moves));
        }
        self.moves.push(next);
        match next {
            Move::Send(client, task) | Move::Lose(client, task) | Move::Delay(client, task) => {
                return self.send(client, task, next);
            }
            Move::Arrive => drop(self.registers.carry_out(&self.late.take().unwrap())),
            Move::Sweep(key) => self.sweep(key),
            Move::Crash(client) => {
                self.clients[client].tasks.clear();
                self.clients[client].told.get_or_insert((usize::MAX, Told::Unknown));
            }
            Move::Age => self.registers.age(AGE.as_micros() as u64, 100),
        }
        Ok(())
    }

    fn send(&mut self, place: usize, task: usize, how: Move) -> Result<(), String> {
        let (step, client) = (self.moves.len(), &mut self.clients[place]);
        let (call, unknown) = (client.tasks[task].next_call(), Outcome::Unknown);
        let mut reply = Err(Failure::Unavailable { required: 1, acked: 0, n: 1, outcome: unknown });
        match how {
            Move::Delay(..) => self.late = Some(Rc::new(call.clone())),
            Move::Lose(..) => drop(self.registers.carry_out(call)),
            _ => reply = self.registers.carry_out(call),
        }
        self.current = place;
        client.began.get_or_insert(step);
        client.tasks[task].on_reply(reply, self.registers.sequence);
        let wall_us = self.registers.now_us;
        let moment = ClockReading { now: Duration::from_micros(wall_us - BEGINNING_US), wall_us };
        let Some(told) = client.advance(moment, self.registers.sequence) else { return Ok(()) };
        let (is_done, id) = (matches!(told, Told::Done(_)), write_id(client.request.id));
        assert!(client.told.replace((step, told)).is_none(), "a client gets one answer");
        if is_done && self.is_half_applied(id) {
            return Err(format!("a listing would lack an acknowledged write after {:?}", self.moves));
        }
        Ok(())
    }

    fn is_half_applied(&self, id: u64) -> bool {
        let intents = || self.registers.rows.iter().filter_map(|row| row.intent());
        intents().filter(|primary| primary.receipt.id == id).any(|primary| match &primary.lock.role {
            Role::Committed(secondaries) => {
                intents().any(|it| secondaries.iter().any(|secondary| secondary.serial == it.lock.serial))
            }
            _ => false,
        })
    }

    fn sweep(&mut self, key: usize) {
        let lock = self.registers.rows[key].intent().unwrap().lock.clone();
        let (mut resolution, mut progress) = Resolution::start(&KEYS[key], &lock, AbortPolicy::Aborting);
        while let Progress::Ask(calls) = progress {
            progress = resolution.on_replies(&Vec::from_iter(calls.iter().map(|call| self.registers.carry_out(call))));
        }
    }

    /// Judges a run that has ended. No intent is left by then.
    pub(super) fn verdict(&self) -> Result<(), String> {
        let records = Vec::from_iter(self.clients.iter().map(|Client { request, began, told, .. }| {
            let (ended, told) = told.as_ref().expect("every client gets an answer");
            Record { request, began: began.unwrap_or(0), ended: *ended, told }
        }));
        let last = self.registers.rows.each_ref().map(number);
        if self.registers.busy.is_some() && records.iter().any(|record| *record.told == Told::Forgotten) {
            return Err(format!("a key could have told the outcome: {records:?} after {:?}", self.moves));
        }
        let has_failed =
            records.iter().any(|record| matches!(record.told, Told::Unknown | Told::Forgotten | Told::NotApplied));
        let had_faults = self.moves.iter().any(|made| made.is_fault() && !matches!(made, Move::Sweep(_)));
        if has_failed && !had_faults {
            return Err(format!("a conflict has made a request fail: {records:?} after {:?}", self.moves));
        }
        match is_explained(&records, self.first, &[], last) {
            true => Ok(()),
            false => Err(format!("nothing explains {records:?} and the values {last:?} after {:?}", self.moves)),
        }
    }
}

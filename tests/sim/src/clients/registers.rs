//! The clients of linearizable buckets, and the history of what they see. [`rondo_linearizability`] judges it.

use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::put::Origin;
use rondo_coordinator::{Failure, Outcome, RegisterAnswer, RegisterRequest};
use rondo_linearizability::{Action, CasAnswer, Condition as Expected, Operation, Verdict, check};
use rondo_storage::Key;
use rondo_storage::engine::Durability;
use rondo_storage::store::{BlindPut, Change, Condition, LEASE, Operation as Asked};
use rondo_storage::versions::register::Bounds;
use rondo_storage::versions::{Conflict, ETag, Metadata, Object};

use crate::clients::objects::{AVAILABLE, LAST_TIMEOUT};
use crate::exclusions::{self, Extent};
use crate::world::World;

/// Name of the invariant.
pub const NAME: &str = "linearizability";
/// Name of the invariant that holds even if writes were lost.
pub const UNIQUE_ETAGS: &str = "an ETag never names two values";
/// Name of the invariant of runs whose only fault is a broken link.
pub const SERVED: &str = "a connected majority fails no request";

/// Less than the time after which a node gives up a silent connection. No request may wait for that.
const BROKEN_LINK_TIMEOUT: Duration = Duration::from_millis(1_900);

/// The effort for one history. Some with many unknown outcomes take much more, and stay undecided.
const CHECK_STEPS_MAX: u64 = 200_000;

/// What the clients have done with registers, and what they know.
#[derive(Debug, Default)]
pub(crate) struct RegisterHistory {
    /// Requests, by number. The end is unknown until the answer.
    requests: BTreeMap<u64, (Key, Operation, usize)>,
    /// The ETag and the value that each client has seen last.
    seen: BTreeMap<(usize, Key), (ETag, String)>,
    /// The value that was first seen with each ETag.
    named: BTreeMap<(Key, String), String>,
    /// Requests that are known not to have happened.
    not_applied: Vec<u64>,
}

impl RegisterHistory {
    /// Whether this node was asked to carry out the request.
    pub(crate) fn was_sent_to(&self, id: u64, node: usize) -> bool {
        self.requests.get(&id).is_some_and(|(_, _, asked)| *asked == node)
    }
}

/// Every third register is a counter. Its clients only add, read and delete.
fn is_counter(keys: &[Key], key: &Key) -> bool {
    keys.iter().position(|one| one == key).is_some_and(|place| place % 3 == 1)
}

fn text(object: &Object) -> Option<String> {
    let value = object.register().and_then(|version| version.value.as_ref())?;
    Some(String::from_utf8_lossy(value).into_owned())
}

/// A durable write, or a delete, without a context.
pub(crate) fn plain_change(condition: Option<Condition>, value: Option<&str>) -> Change {
    Change {
        context: None,
        blind: BlindPut::Overwrite,
        conflict: Conflict::Siblings,
        condition,
        value: value.map(|value| Bytes::copy_from_slice(value.as_bytes())),
        metadata: Metadata::default(),
        ttl: None,
        siblings_max: 100,
        edit: None,
        attempt: Default::default(),
        findings: Default::default(),
        further_versions: None,
        durability: Durability::Fsync,
    }
}

impl World {
    pub(crate) fn client_uses_register(&mut self, client: usize, node: usize, key: Key) {
        if !self.shows(node, self.setup.bucket(&key)) {
            return self.next_turn(client);
        }
        let label = format!("c{client}-{}", self.serial());
        let (is_counter, draw) = (is_counter(&self.setup.bucket(&key).keys, &key), self.random.below(100));
        let seen = self.registers.seen.get(&(client, key.clone())).cloned();
        let put = |condition, value: Option<&str>| Asked::Write(Box::new(plain_change(condition, value)));
        let (asked, action) = match draw {
            0..40 => (Asked::Read, Action::Read(None)),
            40..45 => (put(None, None), Action::Write(None)),
            _ if is_counter => {
                let amount = 1 + (draw % 3) as i64;
                let change = Box::new(plain_change(None, Some("")));
                (Asked::Add(amount, Bounds::NONE, change), Action::Add { amount, sum: 0 })
            }
            45..65 => (put(None, Some(&label)), Action::Write(Some(label))),
            65..75 => {
                let condition = Expected::Is(None);
                let action = Action::Cas { condition, value: Some(label.clone()), answer: CasAnswer::Done };
                (put(Some(Condition::Absent), Some(&label)), action)
            }
            _ => match seen {
                Some((etag, value)) => {
                    let new = (draw < 95).then_some(label);
                    let condition = Some(Condition::AnyOf([etag].into()));
                    let asked = put(condition, new.as_deref());
                    let condition = Expected::Is(Some(value));
                    (asked, Action::Cas { condition, value: new, answer: CasAnswer::Done })
                }
                None => (Asked::Read, Action::Read(None)),
            },
        };
        self.asks_register(client, node, key, asked, action);
    }

    /// Reads every register through every node.
    pub(crate) fn every_register_is_read(&mut self) {
        for node in self.answering() {
            for key in self.setup.registers() {
                let client = self.last_client();
                self.asks_register(client, node, key, Asked::Read, Action::Read(None));
            }
        }
    }

    /// Writes every register through every node.
    pub(crate) fn every_register_is_written(&mut self) {
        for node in self.answering() {
            for key in self.setup.registers() {
                let (client, label) = (self.last_client(), format!("end-{}", self.serial()));
                let change = |value| Box::new(plain_change(None, Some(value)));
                let (asked, action) = match is_counter(&self.setup.bucket(&key).keys, &key) {
                    true => (Asked::Add(1, Bounds::NONE, change("")), Action::Add { amount: 1, sum: 0 }),
                    false => (Asked::Write(change(&label)), Action::Write(Some(label))),
                };
                self.asks_register(client, node, key, asked, action);
            }
        }
    }

    /// The time in ns. Events of the same millisecond keep their order.
    fn moment(&mut self) -> u64 {
        self.now.as_nanos() as u64 + self.serial()
    }

    fn asks_register(&mut self, client: usize, node: usize, key: Key, mut asked: Asked, action: Action) {
        let id = self.serial();
        let write_id = NonZeroU64::new(self.random.bits() >> 1 | 1).expect("an odd number is not 0");
        if let Asked::Write(change) | Asked::Add(.., change) = &mut asked {
            change.metadata.write_id = write_id.get();
        }
        let begin = self.moment();
        let operation = Operation { client: format!("{client}"), action, begin, end: None };
        self.trace.event(self.now, node, "asked", id, || format!("{key:?}: {operation}"));
        self.registers.requests.insert(id, (key.clone(), operation, node));
        self.clients[client].waiting = Some(id);
        // While a partition moves, requests may have to wait for the end of leases.
        let is_leased = self.setup.bucket(&key).leases;
        let longer = if is_leased { 5 * LEASE } else { Duration::ZERO };
        let timeout = longer
            + match (self.clients[client].is_last, self.setup.has_only_broken_links()) {
                (false, false) => self.timeout(),
                (false, true) if !is_leased => BROKEN_LINK_TIMEOUT,
                _ => LAST_TIMEOUT,
            };
        let (first, deadline) = self.n_and_deadline(node, &key, timeout);
        let n = first.n();
        let (reached, origin) = (self.process(node).service.counter_reached(&key), Origin::Client { write_id });
        let request =
            RegisterRequest { key, n, operation: asked, reached, was_attempted: false, is_leased, deadline, origin };
        self.ask(
            node,
            |service| async move { service.register(request, None).await },
            move |world, it| world.on_register_answer(id, &it.result),
        );
    }

    /// Passes the answer of a node to its client.
    pub(crate) fn on_register_answer(&mut self, id: u64, answer: &Result<RegisterAnswer, Failure>) {
        let (now, end) = (self.now, Some(self.moment()));
        let Some((key, operation, node)) = self.registers.requests.get_mut(&id) else { return };
        let client: usize = operation.client.parse().expect("the number of a client");
        let mut seen = None;
        let counted = match (&mut operation.action, answer) {
            (Action::Read(value), Ok(RegisterAnswer::Read(read))) => {
                *value = text(&read.object);
                let etag = read.object.etag(0, Conflict::Siblings);
                seen = Some(etag.zip(value.clone()));
                operation.end = end;
                "registers read"
            }
            (Action::Add { sum, .. }, Ok(RegisterAnswer::Written { sum: Some(new), .. })) => {
                (*sum, operation.end) = (*new, end);
                "registers added to"
            }
            (Action::Write(value) | Action::Cas { value, .. }, Ok(RegisterAnswer::Written { write, .. })) => {
                seen = Some(ETag::of([write.dot]).zip(value.clone()));
                operation.end = end;
                "registers written"
            }
            (Action::Cas { answer, .. }, Err(Failure::ConditionFailed { .. })) => {
                (*answer, operation.end) = (CasAnswer::Refused, end);
                "conditions refused"
            }
            (
                _,
                Err(
                    Failure::Unavailable { outcome: Outcome::NotApplied, .. }
                    | Failure::TimedOut { outcome: Outcome::NotApplied, .. }
                    | Failure::Busy
                    | Failure::Locked(_)
                    | Failure::LowDisk,
                ),
            ) => {
                self.registers.not_applied.push(id);
                "requests on registers not applied"
            }
            (_, Err(_)) => "requests on registers with an unknown outcome",
            (_, Ok(_)) => {
                let what = format!("{operation} was answered with {answer:?}");
                self.history.violated("answers", now, what);
                "wrong answers"
            }
        };
        let (key, node, shown) = (key.clone(), *node, format!("{key:?}: {operation}, {counted}"));
        self.trace.event(now, node, "answers", id, || format!("{shown} {:?}", answer.as_ref().err()));
        if let Some(Some((etag, value))) = &seen {
            let first = self.registers.named.entry((key.clone(), format!("{etag:?}"))).or_insert_with(|| value.clone());
            if first != value {
                self.history.violated(UNIQUE_ETAGS, now, format!("{shown}: {etag:?} was that of {first}"));
            }
        }
        match seen {
            Some(Some(version)) => drop(self.registers.seen.insert((client, key), version)),
            Some(None) => drop(self.registers.seen.remove(&(client, key))),
            None => {}
        }
        self.history.count(counted);
        let has_failed = matches!(answer, Err(failure) if !matches!(failure, Failure::ConditionFailed { .. }));
        if has_failed && self.setup.has_only_broken_links() {
            self.history.violated(SERVED, now, format!("{shown}: {answer:?} at node {node}"));
        }
        if has_failed && self.history.is_calm {
            self.history.violated("a planned change fails no request", now, format!("{answer:?}"));
        }
        if self.clients[client].is_last && answer.is_err() {
            self.history.violated(AVAILABLE, now, format!("{shown}: {answer:?}"));
        }
        if self.clients[client].waiting == Some(id) {
            self.next_turn(client);
        }
    }

    /// Every history must be one of a single copy.
    pub(crate) fn judge_registers(&mut self) {
        for key in self.setup.registers() {
            let is_known = |(id, (of, _, _)): &(&u64, &(Key, Operation, usize))| {
                *of == key && !self.registers.not_applied.contains(id)
            };
            let all = self.registers.requests.iter().filter(is_known).map(|(_, (_, operation, _))| operation.clone());
            let all: Vec<Operation> = all.collect();
            let double_loss = self.history.losses_of(&key, Duration::ZERO, Extent::AllCopies).map(|loss| loss.at).min();
            exclusions::DOUBLE_LOSS.applies_if(double_loss.is_some());
            match check_until(all, double_loss.map_or(u64::MAX, |at| at.as_nanos() as u64)) {
                None => self.history.count("linearizable histories"),
                Some(violation) => {
                    let what = format!("{key:?}:\n{violation}");
                    self.history.violated(NAME, self.now, what);
                }
            }
        }
    }
}

/// Describes the violation in a history as it was known at this time, in ns.
fn check_until(mut operations: Vec<Operation>, end: u64) -> Option<String> {
    operations.retain(|operation| operation.begin < end);
    operations.iter_mut().for_each(|operation| operation.end = operation.end.filter(|ended| *ended < end));
    let verdict = check(&operations, CHECK_STEPS_MAX);
    if exclusions::UNDECIDED.applies_if(matches!(verdict, Verdict::Undecided)) {
        let middle = operations[operations.len() / 2].begin;
        return check_until(operations, middle);
    }
    if let Verdict::Violation(violation) = verdict { Some(violation.to_string()) } else { None }
}

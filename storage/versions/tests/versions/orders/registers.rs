//! Every order of a few requests at the leader of a register, compared with a single copy that carries out each request once.

use std::collections::BTreeMap;

use rondo_storage_versions::document::{Action, Edit, JsonPatch};
use rondo_storage_versions::register::Bounds;
use rondo_storage_versions::row::WriteFacts;
use rondo_storage_versions::row::register::{Operation, RegisterOutcome, RegisterVerdict, evaluate};
use rondo_storage_versions::{Change, Condition, ETag, Expiration, Object, Round, StableContext};

use crate::rows::{Instance, SECOND, change, check_and_catch, id_of_key};

const NOW_US: u64 = 1 << 50;
const SUM_MAX: i64 = 3;

/// A request for a register that holds a number. Equal requests are attempts of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Request {
    Put(i64),
    Delete,
    /// An addition whose sum must not exceed [`SUM_MAX`].
    Add(i64),
    /// A JSON Patch that tests for the first number, and writes the second.
    Swap(i64, i64),
    /// Gives the first version this TTL in seconds.
    Renew(u64),
}

/// What a client is told: the sum of an addition, or `Err` if nothing was written.
type Answer = Result<Option<i64>, ()>;

/// The number, and its TTL in seconds.
type Content = Option<(i64, Option<u64>)>;

#[derive(Clone, Default)]
struct SingleCopy {
    content: Content,
    /// The number of versions so far.
    versions: usize,
    answers: BTreeMap<Request, Option<i64>>,
}

impl SingleCopy {
    fn send(&mut self, request: Request) -> Answer {
        if let Some(first) = self.answers.get(&request) {
            return Ok(*first);
        }
        let (number, expiration) = self.content.unzip();
        let sum = if let Request::Add(amount) = request { Some(number.unwrap_or(0) + amount) } else { None };
        self.content = match request {
            Request::Put(new) => Some((new, None)),
            Request::Delete => None,
            Request::Add(_) if sum <= Some(SUM_MAX) => sum.map(|sum| (sum, None)),
            Request::Swap(old, new) if number == Some(old) => Some((new, expiration.flatten())),
            Request::Renew(seconds) if self.versions == 1 => number.map(|number| (number, Some(seconds))),
            Request::Add(_) | Request::Swap(..) | Request::Renew(_) => return Err(()),
        };
        self.versions += usize::from(!matches!(request, Request::Renew(_)));
        self.answers.insert(request, sum);
        Ok(sum)
    }
}

#[derive(Clone, Default)]
struct Leader {
    row: Object,
    has_exact_writes: bool,
    /// The requests so far.
    sent: Vec<Request>,
}

impl Leader {
    fn send(&mut self, request: Request) -> Answer {
        let is_repeated = self.sent.contains(&request);
        self.sent.push(request);
        let operation = self.operation(request, is_repeated);
        let (instance, stable) = (Instance::new(1, 0), StableContext::default());
        let facts = WriteFacts { has_exact_writes: self.has_exact_writes, ..instance.facts(NOW_US, &stable) };
        let outcome = match evaluate(&self.row, &operation, None, &facts).unwrap() {
            RegisterVerdict::Keep(kept) => kept.outcome,
            RegisterVerdict::Write(next) => next.write(&mut self.row, Round(1).dot(self.sent.len() as u32)),
        };
        self.row = Object::decode(&self.row.encode()).unwrap();
        match outcome {
            RegisterOutcome::Written { sum, .. } | RegisterOutcome::Replayed { sum, .. } => Ok(sum),
            _ => Err(()),
        }
    }

    fn operation(&self, request: Request, is_repeated: bool) -> Operation {
        let mut change = match request {
            Request::Put(number) => change(Some(&number.to_string())),
            Request::Delete => change(None),
            Request::Add(_) => change(Some("")),
            Request::Swap(old, new) => {
                let patch =
                    format!(r#"[{{"op":"test","path":"","value":{old}}},{{"op":"replace","path":"","value":{new}}}]"#);
                let edit = Edit::new(Action::JsonPatch(JsonPatch::parse(patch.as_bytes()).unwrap()));
                Change { edit: Some(Box::new(edit)), ..change(Some(&patch)) }
            }
            Request::Renew(seconds) => {
                let condition = ETag::of([Round(1).dot(1)]).map(Condition::Renewing);
                Change { condition, ttl: Expiration::until(NOW_US + seconds * SECOND, NOW_US).ok(), ..change(Some("")) }
            }
        };
        change.metadata.write_id = id_of_key(1 + self.sent.iter().position(|it| *it == request).unwrap() as u64);
        change.attempt.is_retry = is_repeated && self.has_exact_writes;
        change.attempt.since_us = NOW_US;
        match request {
            Request::Add(amount) => Operation::Add(amount, Bounds { max: SUM_MAX, ..Bounds::NONE }, Box::new(change)),
            _ => Operation::Write(Box::new(change)),
        }
    }

    fn content(&self) -> Content {
        let expires_us = self.row.live(NOW_US).next()?.metadata.expires_us;
        Some((self.row.number(NOW_US)?, (expires_us != 0).then(|| (expires_us - NOW_US) / SECOND)))
    }
}

/// Tries every sequence of this many of the requests. One that comes twice is a retry.
fn every_order(leader: &Leader, copy: &SingleCopy, requests: &[Request], length: usize) -> Result<(), String> {
    for &request in requests.iter().filter(|_| length > 0) {
        let (mut leader, mut copy) = (leader.clone(), copy.clone());
        let (got, expected) = ((leader.send(request), leader.content()), (copy.send(request), copy.content));
        if got != expected {
            return Err(format!("after {:?}: {got:?} instead of {expected:?}", leader.sent));
        }
        every_order(&leader, &copy, requests, length - 1)?;
    }
    Ok(())
}

fn after_a_first_put(has_exact_writes: bool, requests: &[Request]) -> Result<(), String> {
    let (mut leader, mut copy) = (Leader { has_exact_writes, ..Leader::default() }, SingleCopy::default());
    assert_eq!(leader.send(Request::Put(1)), copy.send(Request::Put(1)));
    every_order(&leader, &copy, requests, 4)
}

#[test]
fn a_register_is_a_single_copy_that_carries_out_each_request_once() {
    use Request::{Add, Delete, Put, Renew, Swap};
    let requests = [Put(1), Put(2), Delete, Add(1), Add(2), Swap(2, 0), Renew(10), Renew(20)];
    let mutants = ["ignores bounds", "passes every test", "recalls no renewal", "recalls no request"];
    check_and_catch(&mutants, || after_a_first_put(true, &requests));
}

/// The version itself remembers the past writes, but no renewals.
#[test]
fn a_register_carries_out_each_write_once_at_version_7() {
    use Request::{Add, Delete, Put};
    check_and_catch(&["recalls no request"], || after_a_first_put(false, &[Put(1), Put(2), Delete, Add(1), Add(2)]));
}

/// A node asks a leader to add, which it does or not. Then it asks the next one, without knowing a counter of the key.
fn fail_over(earlier: u32, is_carried_out: bool, later: u32, [first_us, second_us]: [u64; 2]) -> Result<(), String> {
    let (mut row, mut ids, instance, stable) = (Object::default(), 2.., Instance::new(1, 0), StableContext::default());
    let mut sequence = 0;
    let mut add = |id, asked_us, now_us, attempted_after| {
        let mut change = change(Some(""));
        (change.metadata.write_id, change.attempt.asked_us, sequence) = (id, asked_us, sequence + 1);
        let operation = Operation::Add(1, Bounds::NONE, Box::new(change));
        let facts = WriteFacts { has_exact_writes: true, ..instance.facts(now_us, &stable) };
        if let RegisterVerdict::Write(next) = evaluate(&row, &operation, attempted_after, &facts).ok()? {
            next.write(&mut row, Round(1).dot(sequence));
        }
        row.number(now_us)
    };
    let before_us = first_us.min(NOW_US - SECOND);
    ids.by_ref().take(earlier as usize).for_each(|id| assert!(add(id, 0, before_us, None).is_some()));
    assert!(!is_carried_out || add(1, NOW_US, first_us, None).is_some());
    ids.take(later as usize).for_each(|id| assert!(add(id, 0, second_us, None).is_some()));
    match add(1, NOW_US, second_us, Some(0)) {
        Some(sum) if sum == i64::from(earlier + 1 + later) => Ok(()),
        None if later >= 16 => Ok(()),
        sum => Err(format!("{sum:?} after {earlier} + {is_carried_out} + {later}, at {first_us} and {second_us}")),
    }
}

/// The outcome is unknown only if the key was written often *since*, and no clock makes the addition count twice.
#[test]
fn a_second_leader_adds_once_however_often_the_key_was_written_before() {
    let clocks = [NOW_US - 60 * SECOND, NOW_US, NOW_US + 60 * SECOND];
    let counts = [0, 20, 140].into_iter().flat_map(|earlier| [0, 15, 20, 140].map(|later| (earlier, later)));
    let cases = counts.flat_map(|counts| clocks.map(|first| clocks.map(|second| (counts, [first, second])))).flatten();
    check_and_catch(&["dates receipts by the leader"], || {
        cases.clone().try_for_each(|((earlier, later), clocks)| {
            [false, true].into_iter().try_for_each(|is_carried_out| fail_over(earlier, is_carried_out, later, clocks))
        })
    });
}

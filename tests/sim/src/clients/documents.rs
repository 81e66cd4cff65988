//! Clients that edit documents, and an oracle that knows only their requests and answers.
//!
//! Each value and each member has a name of its own, and each increment of a counter a digit of its own, to the base 4. So a
//! document shows which requests it reflects, and how often.

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::{ConsistencyLevel, CoordinatorOptions, Failure, Origin, QuorumKind, ReadRequest, WriteRequest};
use rondo_server::Service;
use rondo_storage::Key;
use rondo_storage::store::Change;
use rondo_storage::versions::document::{Action, Edit, Fields, Path};
use rondo_storage::versions::{Conflict, Object};
use serde_json::{Value, json};

use crate::clients::objects::LAST_TIMEOUT;
use crate::clients::registers::plain_change;
use crate::history::At;
use crate::invariants::is_not_applied;
use crate::operator::catalogue::set_bucket;
use crate::world::World;
use crate::world::machine::draw;

/// Name of the invariant.
pub const NAME: &str = "a document shows each edit once, until it is replaced";

const BUCKET: &str = "carts";
/// The requests on one document. The next ones go to another.
const REQUESTS_MAX: usize = 60;
/// The digits of a counter.
const DIGITS: usize = 30;
/// A slower write may have been forwarded twice. It then replaces only what its coordinator holds.
const QUICK: Duration = Duration::from_millis(100);

/// A request on a field of a document. Its index in [`Edits`] is its name.
#[derive(Clone, Debug)]
struct Request {
    field: String,
    effect: Effect,
    began: At,
    /// When it was acknowledged.
    acknowledged: Option<At>,
    is_refused: bool,
    /// Whether a majority of the owners was asked for.
    is_strict: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    /// The field becomes the name of the request.
    Set,
    /// It becomes an object with that name as a member.
    Nest,
    Remove,
    /// It gets this digit. A request with a key is repeated at another node.
    Add {
        digit: usize,
        has_key: bool,
    },
    /// Like `Set`, as the PUT of the whole document that the client has read a while before.
    Save,
}

/// All requests so far, and the documents in the end.
#[derive(Debug, Default)]
pub(crate) struct Edits {
    requests: Vec<Request>,
    last_reads: Vec<Option<Object>>,
}

fn key_of(document: usize) -> Key {
    Key::new(BUCKET, &format!("d{document}")).expect("a valid key")
}

/// The JSON of a document.
fn json_of(object: &Object) -> Value {
    let mut object = object.clone();
    object.render();
    let text = object.live(0).next().and_then(|version| version.value.clone());
    text.map_or(json!({}), |text| serde_json::from_slice(&text).expect("a document is JSON"))
}

async fn read(service: &Service, document: usize, r: ConsistencyLevel) -> Option<Object> {
    let (n, deadline) = (service.bucket(BUCKET).first_n(), service.now() + LAST_TIMEOUT);
    let request = ReadRequest { key: key_of(document), n, r, quorum: QuorumKind::Strict, at_least: None, deadline };
    Some(service.read(request, None).await.result.ok()?.object)
}

/// `seen`: what the client of a PUT has read.
async fn write(service: &Service, name: usize, request: Request, seen: Option<Object>) -> Result<(), Failure> {
    let Request { field, effect, is_strict, .. } = request;
    let mut body = seen.as_ref().map_or(json!({}), json_of);
    body[&field] = match effect {
        Effect::Nest => json!({ format!("w{name}"): true }),
        Effect::Remove => Value::Null,
        _ => json!(format!("w{name}")),
    };
    let (text, mut write_id) = (Bytes::from(body.to_string()), draw(|random| random.bits() >> 1));
    let action = match effect {
        Effect::Add { digit, has_key } => {
            write_id = if has_key { 1 << 63 | (name as u64) << 16 } else { write_id };
            Path::new(&[field]).map(|path| Action::Add(path, 1 << (2 * digit)))
        }
        Effect::Save => Fields::of_document(&text).map(Action::Replace),
        _ => Fields::of_patch(&text).map(Action::Patch),
    };
    let sight = seen.as_ref().map(Object::sight).unwrap_or_default().into();
    let edit = Some(Box::new(Edit { sight, ..Edit::new(action.expect("a valid edit")) }));
    let (context, write_id) = (seen.map(|seen| seen.context), NonZeroU64::MIN | write_id);
    let mut change = Change { context, conflict: Conflict::Merge, value: Some(text), edit, ..plain_change(None, None) };
    change.metadata.write_id = write_id.get();
    let (w, quorum) = match is_strict {
        true => (ConsistencyLevel::Quorum, QuorumKind::Strict),
        false => (ConsistencyLevel::One, [QuorumKind::Strict, QuorumKind::Sloppy][name % 2]),
    };
    let (key, n, deadline) =
        (key_of(name / REQUESTS_MAX), service.bucket(BUCKET).first_n(), service.now() + LAST_TIMEOUT);
    let request = WriteRequest { key, change, n, w, quorum, deadline, origin: Origin::Client { write_id } };
    service.write(request, None).await.result.map(drop)
}

impl World {
    /// Sends a request, and the next one after about this time. Creates the bucket first.
    pub(crate) fn edit_documents(&mut self, interval: Duration) {
        if self.is_healed() {
            return;
        }
        let node = self.any_answering().filter(|&node| self.process(node).service.bucket(BUCKET).holds_documents());
        let pause = if node.is_some() { self.random.around(interval) } else { Duration::from_millis(500) };
        self.after(pause, move |world| world.edit_documents(interval));
        let Some(node) = node else {
            let create =
                |service: Arc<Service>| async move { set_bucket(&service, BUCKET, json!({"conflict": "merge"})).await };
            return self.any_with_catalogue().into_iter().for_each(|node| self.ask(node, create, |_, _| ()));
        };
        let (name, request) = (self.edits.requests.len(), self.any_edit());
        self.edits.requests.push(request.clone());
        match request.effect {
            Effect::Save => self.save(node, name),
            Effect::Add { has_key: true, .. } => {
                self.send_edit(node, name, None);
                let pause = self.random.around(interval);
                self.after(pause, move |world| world.send_edit_anywhere(name, None));
            }
            _ => self.send_edit(node, name, None),
        }
    }

    fn any_edit(&mut self) -> Request {
        let (name, random) = (self.edits.requests.len(), &mut self.random);
        let earlier = &self.edits.requests[name - name % REQUESTS_MAX..];
        let counter = ["sum", "reset"][random.index(2)];
        let digit = earlier.iter().filter(|request| request.field == counter).count();
        let (field, effect) = match random.below(12) {
            0..5 if digit < DIGITS => (counter.into(), Effect::Add { digit, has_key: random.chance(300) }),
            5 => ("reset".into(), Effect::Remove),
            6 | 7 => (format!("saved{name}"), Effect::Save),
            _ => (format!("field{}", random.below(3)), [Effect::Set, Effect::Nest, Effect::Remove][random.index(3)]),
        };
        Request { field, effect, began: self.now, acknowledged: None, is_refused: false, is_strict: random.chance(800) }
    }

    fn save(&mut self, node: usize, name: usize) {
        let pause = self.random.around(Duration::from_millis(300));
        self.ask(
            node,
            move |service| async move { read(&service, name / REQUESTS_MAX, ConsistencyLevel::Quorum).await },
            move |world, seen| {
                if seen.is_some() {
                    world.after(pause, move |world| world.send_edit_anywhere(name, seen));
                }
            },
        );
    }

    fn send_edit_anywhere(&mut self, name: usize, seen: Option<Object>) {
        if let Some(node) = self.any_answering().filter(|_| !self.is_healed()) {
            self.send_edit(node, name, seen);
        }
    }

    fn send_edit(&mut self, node: usize, name: usize, seen: Option<Object>) {
        let request = self.edits.requests[name].clone();
        self.ask(
            node,
            move |service| async move { write(&service, name, request, seen).await },
            move |world, result| {
                let request = &mut world.edits.requests[name];
                let is_repeated = matches!(request.effect, Effect::Add { has_key: true, .. });
                request.is_refused = !is_repeated && result.as_ref().is_err_and(is_not_applied);
                request.acknowledged = request.acknowledged.or(result.is_ok().then_some(world.now));
                world.trace.event(world.now, node, "edits", name as u64, || format!("w{name} {request:?}: {result:?}"));
            },
        );
    }

    fn read_document(&mut self, document: usize) {
        let Some(node) = self.any_answering() else { return };
        let reading = move |service: Arc<Service>| async move { read(&service, document, ConsistencyLevel::All).await };
        self.ask(node, reading, move |world, object| match object {
            Some(object) => world.edits.last_reads[document] = Some(object),
            None => world.after(Duration::from_secs(1), move |world| world.read_document(document)),
        });
    }

    /// Compares each document with its requests.
    pub(crate) async fn judge_documents(&mut self) {
        let count = self.edits.requests.len().div_ceil(REQUESTS_MAX);
        self.edits.last_reads = vec![None; count];
        (0..count).for_each(|document| self.read_document(document));
        self.run_until(2 * LAST_TIMEOUT, |world| world.edits.last_reads.iter().all(Option::is_some)).await;
        let (Edits { requests, last_reads }, has_losses) = (std::mem::take(&mut self.edits), self.history.losses > 0);
        for (document, (requests, read)) in requests.chunks(REQUESTS_MAX).zip(last_reads).enumerate() {
            let Some(object) = read.filter(|_| !self.history.has_double_loss) else {
                self.violated(NAME, (!self.history.has_double_loss).then(|| format!("d{document} cannot be read")));
                continue;
            };
            for (name, request) in (document * REQUESTS_MAX..).zip(requests) {
                let (shown, allowed) = (request.times_in(name, &object), request.allowed_among(requests, has_losses));
                let wrong = || format!("w{name} {request:?} shows {shown} times in {}", json_of(&object));
                self.violated(NAME, (!allowed.contains(&shown)).then(wrong));
            }
        }
    }
}

impl Request {
    /// How often the document reflects this request, also among the values that it does not show.
    fn times_in(&self, name: usize, object: &Object) -> i64 {
        let json = json_of(object);
        if let Effect::Add { digit, .. } = self.effect {
            return json[&self.field].as_i64().unwrap_or(0) >> (2 * digit) & 3;
        }
        let others = object.conflicts().0.into_iter().flat_map(|(_, values)| values).flatten();
        let all = json.to_string() + &String::from_utf8_lossy(&Vec::from_iter(others));
        all.matches(&format!("\"w{name}\"")).count() as i64
    }

    fn allowed_among(&self, requests: &[Self], has_losses: bool) -> std::ops::RangeInclusive<i64> {
        let replaces = |other: &&Self| match (other.effect, self.effect) {
            _ if other.field != self.field || other.is_refused || std::ptr::eq(*other, self) => false,
            (Effect::Add { .. }, _) | (Effect::Nest, Effect::Nest) => false,
            _ => true,
        };
        let is_sure = |other: &Self| {
            let took = other.acknowledged.map(|at| at - other.began);
            other.is_strict && took.is_some_and(|took| took < QUICK || other.effect == Effect::Remove)
        };
        let is_before = |one: &Self, other: &Self| one.acknowledged.is_some_and(|at| at < other.began);
        let mut rivals = requests.iter().filter(replaces);
        // A silent owner may have carried it out too. Its copy is concurrent with all that was written without it.
        let patience = Duration::from_millis(CoordinatorOptions::default().forward_patience_ms.into());
        let is_single = self.acknowledged.is_some_and(|at| at - self.began < patience);
        let is_replaced =
            self.is_strict && is_single && rivals.clone().any(|other| is_sure(other) && is_before(self, other));
        let is_safe = self.acknowledged.is_some() && (self.is_strict || !has_losses);
        match self.effect == Effect::Remove || self.is_refused || is_replaced {
            true => 0..=0,
            false => i64::from(is_safe && rivals.all(|other| is_sure(other) && is_before(other, self)))..=1,
        }
    }
}

//! What follows the decoding of an operation or of a reply: the store carries the operation out, and the coordinator's
//! machines take the reply. Time is virtual.

use std::collections::VecDeque;
use std::num::NonZeroU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use rondo_coordinator::evaluators::EvaluationPermission;
use rondo_coordinator::{
    Action, Actions, ConsistencyLevel, CoordinatorOptions, Event, Failure, List, ListAction, ListEvent, ListRequest,
    Now, Origin, QuorumKind, Read, ReadRequest, ReplicaReply, ReplicaRequest, ReplyContent, StepNumber, Write,
    WriteRequest,
};
use rondo_ring::{Epoch, Layout, Liveness, Member, NodeId, PartitionCount, ReplicationFactor, View};
use rondo_storage::Key;
use rondo_storage::engine::{Durability, MemoryEngine};
use rondo_storage::store::{BlindPut, Change, IoMode, Store, StoredKey, Updated, WallClock, WriteCallback};
use rondo_storage::versions::{ActorId, CausalContext, Conflict, Dot, Metadata, Object, Sibling};

use crate::registers;

/// Time between two events.
pub(crate) const STEP: Duration = Duration::from_millis(100);
pub(crate) const DEADLINE: Duration = Duration::from_secs(5);
/// More events than any request can have until its deadline.
pub(crate) const EVENTS_MAX: usize = 10_000;
/// Maximum size of a page of a listing.
const PAGE_BYTES_MAX: usize = 512 << 10;

/// A clock that stands still.
pub(crate) struct Clock;

impl WallClock for Clock {
    fn now_us(&self) -> u64 {
        1_750_000_000_000_000
    }
}

pub(crate) fn n() -> ReplicationFactor {
    ReplicationFactor::new(3).expect("3 is from 1 to 9")
}

/// A cluster of five nodes with eight partitions, as seen by node 1.
pub(crate) fn view() -> &'static Arc<View> {
    static VIEW: OnceLock<Arc<View>> = OnceLock::new();
    VIEW.get_or_init(|| {
        let members = (1..=5).map(|id| Member { id: NodeId(id), zone: "z".into(), weight: 1 }).collect();
        let partitions = PartitionCount::new(8).expect("8 is a power of two");
        let layout = Layout::bootstrap(members, partitions, n()).expect("the members are valid");
        Arc::new(View::of_layout(NodeId(1), Arc::new(layout), |_| Liveness::Up))
    })
}

pub(crate) fn store(engine: Arc<MemoryEngine>) -> Store {
    Store::over(engine, Arc::new(Clock), ActorId(1), view().partitions())
}

/// A key that node 1 owns.
pub(crate) fn own_key() -> Key {
    let keys = (0..).filter_map(|number| Key::new("fruit", &format!("apple-{number}")).ok());
    let is_own = |key: &Key| view().replicas(key.token(), n())[0] == view().this();
    keys.into_iter().find(is_own).expect("every node owns keys")
}

fn object() -> Object {
    let dot = Dot { actor: ActorId(1), counter: 7 };
    let mut object = Object::default();
    let sibling = Sibling { dot, value: Some(Bytes::from_static(b"red")), metadata: Metadata::default() };
    object.update(&CausalContext::default(), sibling);
    object
}

pub(crate) fn change() -> Change {
    Change {
        context: None,
        blind: BlindPut::Overwrite,
        conflict: Conflict::Siblings,
        condition: None,
        value: Some(Bytes::from_static(b"green")),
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

/// The callback of a write. An engine in memory calls it at once.
pub(crate) fn callback() -> WriteCallback {
    Box::new(|_| ())
}

/// Carries out an operation on an empty store, and then once more.
pub(crate) fn serve(request: ReplicaRequest) {
    let store = store(Arc::new(MemoryEngine::new()));
    serve_from(&store, request.clone());
    serve_from(&store, request);
}

/// Errors are results too. Only a panic is a finding.
fn serve_from(store: &Store, request: ReplicaRequest) {
    let done = || Some(callback());
    let merge = |key: &Key, object: &Bytes, durability| {
        drop(store.merge(key, object, durability, Epoch::ANY, IoMode::Blocking, |_| done()));
        drop(store.read(key, Epoch::ANY));
    };
    match request {
        ReplicaRequest::Merge { key, object, durability, .. } => merge(&key, &object, durability),
        ReplicaRequest::Deliver { key, object } => merge(&key, &object, Durability::Fsync),
        ReplicaRequest::Hint { target, key, object, durability } => {
            drop(store.hints().keep(target, &key, &object, durability, done));
            drop(store.hints().page(target, None, 10, PAGE_BYTES_MAX));
        }
        ReplicaRequest::Read { key, want: ReplyContent::Hinted } => drop(store.hints().stored(&key)),
        ReplicaRequest::Read { key, .. } | ReplicaRequest::ReadForCondition { key, .. } => {
            drop(store.read(&key, Epoch::ANY))
        }
        ReplicaRequest::MayEvaluate { .. } => {}
        ReplicaRequest::List(query) => {
            drop(store.list(&query.range, Epoch::ANY, query.rows_max as usize, PAGE_BYTES_MAX));
        }
        ReplicaRequest::Forward(write) => {
            if let Ok(request) = write.into_request(Duration::ZERO, Now::ZERO) {
                drop(store.update(&request.key, &request.change, &[], Epoch::ANY, IoMode::Blocking, done));
                let (mut write, actions) = Write::start(request, view(), &CoordinatorOptions::default(), Now::ZERO);
                drive(actions, &ReplicaReply::Merged, |step, event, now| write.on_event(step, event, now));
            }
        }
        ReplicaRequest::Register(message) => registers::serve(store, *message),
    }
}

/// Gives the reply to a read, a write, a listing and requests on a register, each time that they ask another node.
pub(crate) fn take(reply: &ReplicaReply) {
    let (options, key, quorum) = (CoordinatorOptions::default(), own_key(), QuorumKind::Strict);
    let request = ReadRequest {
        key: key.clone(),
        n: n().into(),
        r: ConsistencyLevel::All,
        quorum,
        at_least: Some(object().context),
        unsettled: None,
        siblings_bytes_max: None,
        deadline: DEADLINE,
    };
    let (mut read, actions) = Read::start(request, view(), |_| None, &options, Now::ZERO);
    assert_eq!(drive(actions, reply, |_, event, now| read.on_event(event, now)), 1);

    let origin = Origin::Client { write_id: NonZeroU64::MIN };
    let w = ConsistencyLevel::All;
    let request = WriteRequest {
        key,
        change: change(),
        n: n().into(),
        w,
        quorum,
        deadline: DEADLINE,
        origin,
        locality: Default::default(),
    };
    let (mut write, actions) = Write::start(request, view(), &options, Now::ZERO);
    assert_eq!(drive(actions, reply, |step, event, now| write.on_event(step, event, now)), 1);
    list(reply, &options);
    registers::take(reply);
}

/// Answers a machine's actions until it has no more. Returns how often it has answered the client.
fn drive(first: Actions, reply: &ReplicaReply, mut on_event: impl FnMut(StepNumber, Event, Now) -> Actions) -> usize {
    let (mut actions, mut now, mut wake, mut answers) = (VecDeque::from_iter(first), Now::ZERO, None, 0);
    for _ in 0..EVENTS_MAX {
        now += STEP;
        let step = actions.front().map(Action::step).unwrap_or_default();
        let event = match actions.pop_front() {
            Some(Action::AnswerRead(_) | Action::AnswerWrite(_)) => {
                answers += 1;
                continue;
            }
            Some(Action::WakeAt(at)) => {
                wake = Some(at);
                continue;
            }
            Some(Action::Send { to, .. }) => Event::Reply { from: to, result: Ok(reply.clone()) },
            Some(Action::ReadHere { .. } | Action::ReadHintsHere { .. }) => {
                Event::ReadHere(StoredKey::Found(object().encode()))
            }
            Some(Action::UpdateHere { .. } | Action::UpdateHints { .. }) => {
                actions.extend(on_event(step, Event::Updated(Ok(updated())), now));
                Event::Durable(Ok(()))
            }
            Some(Action::HintHere { .. }) => Event::Hinted(Ok(())),
            Some(Action::MergeHere { .. }) => Event::MergedHere(Ok(())),
            Some(Action::CatchUp(..)) => Event::CaughtUp(Box::new(Err(Failure::Busy))),
            Some(Action::RequestPermission(..)) => Event::Permission(EvaluationPermission::Granted),
            Some(Action::MayHedge { .. }) => Event::MayHedge(true),
            None => match wake.take() {
                Some(at) => {
                    now = now.max(at);
                    Event::Wake
                }
                None => return answers,
            },
        };
        actions.extend(on_event(step, event, now));
    }
    panic!("the request never ends");
}

fn updated() -> Updated {
    let object = object();
    let dot = Dot { actor: ActorId(1), counter: 7 };
    let (modified_us, expires_us) = (1, 0);
    Updated {
        object: object.encode(),
        dot,
        context: object.context,
        siblings: 1,
        modified_us,
        expires_us,
        hinted: 0,
        has_counters: false,
        citations: Default::default(),
        is_replayed: false,
        base: None,
    }
}

fn list(reply: &ReplicaReply, options: &CoordinatorOptions) {
    let request = ListRequest {
        bucket: "fruit".into(),
        selection: rondo_storage::store::Selection::with_prefix("a"),
        only_siblings: false,
        progress: None,
        after: None,
        limit: 10,
        n: n().into(),
        r: ConsistencyLevel::Quorum,
        quorum: QuorumKind::Strict,
        conflict: Conflict::Siblings,
        now_us: 1,
        deadline: DEADLINE,
    };
    let (mut list, first) = List::start(request, view(), options, Now::ZERO);
    let (mut actions, mut now, mut wake) = (VecDeque::from_iter(first), Now::ZERO, Now::ZERO);
    for _ in 0..EVENTS_MAX {
        now += STEP;
        let event = match actions.pop_front() {
            Some(ListAction::Answer(_)) => return,
            Some(ListAction::WakeAt(at)) => {
                wake = at;
                continue;
            }
            Some(ListAction::Ask { stream, .. }) => match reply {
                ReplicaReply::Listed(page) => ListEvent::Page { stream, page: Some(page.clone()) },
                ReplicaReply::Moved(_) => ListEvent::Moved { stream, view: view().clone() },
                _ => ListEvent::Page { stream, page: None },
            },
            None => {
                now = now.max(wake);
                ListEvent::Wake
            }
        };
        actions.extend(list.on_event(event, now));
        if now >= wake && now >= DEADLINE {
            actions.extend(list.on_event(ListEvent::Wake, now));
        }
    }
    panic!("the listing never ends");
}

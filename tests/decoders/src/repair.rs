//! Anti-entropy: questions and answers of a node that compares its data with this one.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use rondo_antientropy::responder::{Reply, reply};
use rondo_antientropy::round::{Action, Event};
use rondo_antientropy::{
    AntiEntropyOptions, AntiEntropyRequest, AntiEntropyResponse, PairState, RepairRound, ReplicaPair,
};
use rondo_ring::{Epoch, Liveness, NodeId, View};
use rondo_storage::Key;
use rondo_storage::engine::{Durability, MemoryEngine};
use rondo_storage::store::{IoMode, Rebuild, Store};
use rondo_storage::versions::{ActorId, CausalContext, Dot, Metadata, Object, Sibling};

use crate::check_recoding;
use crate::machines::{n, store, view};

/// More questions than a round asks about a few rows.
const STEPS_MAX: usize = 10_000;

/// The bytes as a question, and as an answer. The first byte says how many questions of a round get the right answer before
/// that.
pub fn repair(bytes: &[u8]) {
    let Some((&turn, message)) = bytes.split_first() else { return };
    check_recoding(message, |bytes| Some(AntiEntropyRequest::decode(bytes)?.encode()));
    check_recoding(message, |bytes| Some(AntiEntropyResponse::decode(bytes)?.encode()));
    if let Some(question) = AntiEntropyRequest::decode(message)
        && let Reply::Answer(answer) = reply(&pair(0), question)
    {
        assert_eq!(AntiEntropyResponse::decode(&answer.encode()), Some(answer));
    }
    if let Some(answer) = AntiEntropyResponse::decode(message) {
        run(turn.into(), &answer);
    }
}

/// Two nodes, each of which has a row that the other lacks.
fn pair(index: usize) -> ReplicaPair<'static> {
    static NODES: OnceLock<[(Store, View); 2]> = OnceLock::new();
    let nodes = NODES.get_or_init(|| {
        [1, 2].map(|node| {
            let store = store(Arc::new(MemoryEngine::new()));
            (0..20).filter(|number| number % 10 != node).for_each(|number| put(&store, number));
            while store.recovery().rebuild() != Rebuild::Finished {}
            let view = View::new(NodeId(node.into()), view().topology().clone(), |_| Liveness::Up);
            (store, view)
        })
    });
    let (store, view) = &nodes[index];
    let peer = nodes[1 - index].1.this();
    ReplicaPair { store, view, peer, n: &|_| n().into(), n_max: n(), replication: 1 }
}

fn put(store: &Store, number: u32) {
    let key = Key::new("fruit", &format!("apple-{number}")).expect("the names are valid");
    let dot = Dot { actor: ActorId(5), counter: u64::from(number) + 1 };
    let sibling = Sibling { dot, value: Some(Bytes::from_static(b"red")), metadata: Metadata::default() };
    let mut object = Object::default();
    object.update(&CausalContext::default(), sibling);
    let done = |_| Some(Box::new(|_| ()) as Box<_>);
    let merged = store.merge(&key, &object.encode(), Durability::Fsync, Epoch::ANY, IoMode::Blocking, done);
    merged.expect("the store is empty");
}

/// Runs a round in which the other node gives this answer once. The round must end.
fn run(turn: usize, answer: &AntiEntropyResponse) {
    let (here, there) = (pair(0), pair(1));
    let mut round = RepairRound::new(&here, PairState::default(), &AntiEntropyOptions::default());
    let (mut event, mut asked) = (Event::Begin, 0);
    for _ in 0..STEPS_MAX {
        event = match round.step(event, &here) {
            Action::Ask(question) => {
                asked += 1;
                Event::Answered(if asked == turn + 1 { answer.clone() } else { right_answer(&there, question) })
            }
            Action::Wait(_) => Event::Waited,
            Action::Merge(rows) | Action::Copy(rows) => Event::Merged(rows.len() as u64),
            Action::Finish(_) => return,
        };
    }
    panic!("the round never ends");
}

fn right_answer(there: &ReplicaPair<'_>, question: AntiEntropyRequest) -> AntiEntropyResponse {
    match reply(there, question) {
        Reply::Answer(answer) => answer,
        Reply::Merge(_) => AntiEntropyResponse::Merged,
        Reply::StartExchange => AntiEntropyResponse::Starting,
        Reply::Standing(_) | Reply::CompleteRound(..) | Reply::JoinStable(..) => AntiEntropyResponse::Refused,
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let (here, there) = (pair(0), pair(1));
    let mut round = RepairRound::new(&here, PairState::default(), &AntiEntropyOptions::default());
    let (mut event, mut turn, mut seeds) = (Event::Begin, 0, Vec::new());
    loop {
        event = match round.step(event, &here) {
            Action::Ask(question) => {
                seeds.push([vec![0], question.encode()].concat());
                let answer = right_answer(&there, question);
                seeds.push(answer.encode_after(vec![turn]));
                turn += 1;
                Event::Answered(answer)
            }
            Action::Wait(_) => Event::Waited,
            Action::Merge(rows) | Action::Copy(rows) => Event::Merged(rows.len() as u64),
            Action::Finish(_) => return seeds,
        };
    }
}

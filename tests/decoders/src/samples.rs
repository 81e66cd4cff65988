//! Operations and replies of all kinds, as seeds.

use bytes::Bytes;
use rondo_coordinator::evaluators::{Evaluator, Ticket};
use rondo_coordinator::register::{ForwardedProposal, RegisterAnswer, RegisterMessage, RegisterReply};
use rondo_coordinator::{
    ConsistencyLevel, Failure, ForwardedWrite, ListQuery, MovedReplicas, Outcome, QuorumKind, ReadAnswer, Refusal,
    ReplicaReply, ReplicaRequest, ReplicaValue, ReplyContent, WriteAnswer,
};
use rondo_ring::{Epoch, NodeId, PartitionId, PartitionSet};
use rondo_storage::Key;
use rondo_storage::engine::Durability;
use rondo_storage::store::{
    Change, Condition, Expiration, LeaderGroup, ListPage, ListRange, Listed, Operation, Selection, Ttl,
};
use rondo_storage::versions::document::{Action, DocumentError, Edit, JsonPatch, Mismatch};
use rondo_storage::versions::register::Bounds;
use rondo_storage::versions::{ActorId, ConcurrentValues, Dot, Metadata, Object, Round};

use crate::machines::{change, n, own_key, view};
use crate::objects::sample_objects;

fn set() -> PartitionSet {
    let mut set = PartitionSet::empty(view().partitions());
    set.insert(PartitionId(3));
    set
}

fn forwarded(key: Key) -> ForwardedWrite {
    let mut change = change();
    change.metadata = Metadata { write_id: 7, content_type: Bytes::from_static(b"text/plain"), ..Metadata::default() };
    change.condition = Some(Condition::Present);
    change.context = Some(sample_objects()[0].context.clone());
    change.ttl = Ttl::new(60).ok().map(Expiration::from);
    let (w, quorum) = (ConsistencyLevel::Quorum, QuorumKind::Strict);
    ForwardedWrite {
        key,
        change,
        n: n(),
        w,
        quorum,
        remaining_ms: 5_000,
        start_within_ms: 400,
        is_first: true,
        is_local: false,
    }
}

fn json_patch(like: &Change) -> Operation {
    let text = Bytes::from_static(br#"[{"op":"add","path":"","value":[1]},{"op":"copy","from":"/0","path":"/-"}]"#);
    let action = Action::JsonPatch(JsonPatch::parse(&text).expect("a valid patch"));
    let edit = Some(Box::new(Edit { bytes_max: 4_096, ..Edit::new(action) }));
    Operation::Write(Box::new(Change { value: Some(text), edit, condition: None, context: None, ..like.clone() }))
}

pub(crate) fn requests() -> Vec<ReplicaRequest> {
    let (key, durability, target) = (own_key(), Durability::Interval, NodeId(2));
    let [object, several, register] = sample_objects().map(|object| object.encode());
    let range = ListRange {
        bucket: "fruit".into(),
        selection: Selection::with_prefix("a"),
        after: Some("apple".into()),
        partitions: set(),
        keys: vec!["apple-1".into()],
    };
    let write = forwarded(key.clone());
    let proposal = ForwardedProposal {
        key: key.clone(),
        n: n(),
        operation: Operation::Add(-7, Bounds::NONE, Box::new(write.change.clone())),
        reached: 9,
        was_attempted: true,
        remaining_ms: 5_000,
        start_within_ms: 400,
    };
    let bounded = Operation::Add(
        -1,
        Bounds { min: -1, max: 9 },
        Box::new(Change { condition: None, context: None, ..write.change.clone() }),
    );
    let guarded = [bounded, json_patch(&write.change)]
        .map(|operation| RegisterMessage::Propose(ForwardedProposal { operation, ..proposal.clone() }));
    let group = LeaderGroup { partition: PartitionId(3), n: n() };
    let messages = [
        RegisterMessage::Promise { group, round: Round(7), after_refill: true },
        RegisterMessage::Lease { group, round: Round(7) },
        RegisterMessage::Consult { key: key.clone(), n: n(), round: Round(7), digest: Some(9) },
        RegisterMessage::Accept { key: key.clone(), n: n(), round: Round(7), object: register.clone(), durability },
        RegisterMessage::Learn { key: key.clone(), object: register },
        RegisterMessage::Propose(proposal),
        RegisterMessage::Confirm { key: key.clone(), n: n(), dot: Round(7).dot(1), durability },
        RegisterMessage::Sync,
    ];
    let requests = [
        ReplicaRequest::Merge { key: key.clone(), object: object.clone(), base: None, durability },
        ReplicaRequest::Merge { key: key.clone(), object: object.clone(), base: Some(7), durability },
        ReplicaRequest::Read { key: key.clone(), want: ReplyContent::Digest },
        ReplicaRequest::ReadForCondition { key: key.clone(), want: ReplyContent::Digest },
        ReplicaRequest::MayEvaluate { key: key.clone(), ticket: Ticket(7) },
        ReplicaRequest::Forward(Box::new(write)),
        ReplicaRequest::List(Box::new(ListQuery { range, rows_max: 10, want: ReplyContent::Object })),
        ReplicaRequest::Hint { target, key: key.clone(), object, durability },
        ReplicaRequest::Deliver { key, object: several },
    ];
    requests
        .into_iter()
        .chain(messages.into_iter().chain(guarded).map(|message| ReplicaRequest::Register(Box::new(message))))
        .collect()
}

pub(crate) fn replies() -> Vec<ReplicaReply> {
    let [object, several, register] = sample_objects();
    let context = several.context.clone();
    let answer = WriteAnswer {
        sum: None,
        dot: Dot { actor: ActorId(1), counter: 2 },
        context: context.clone(),
        siblings: 1,
        modified_us: 3,
        expires_us: 0,
        acks: 2,
        n: 3,
        hinted: 1,
        sloppy: true,
        has_counters: false,
        citations: Default::default(),
        is_replayed: false,
    };
    let rows = [("apple", Some(several.clone().summary())), ("fig", None)];
    let rows = rows.map(|(key, summary)| Listed { key: key.into(), summary, envelope: None }).into();
    let read = ReadAnswer { object: Box::new(register), acks: 2, n: 3, sloppy: false, is_unanimous: true, store: None };
    let moved = Box::new(MovedReplicas::new(view(), own_key().token(), Epoch(1)));
    let failures = [
        Failure::Unavailable { required: 2, acked: 1, n: 3, outcome: Outcome::Unknown },
        Failure::TooManySiblings { count: 9, max: 8, context: context.clone(), citations: Default::default() },
        Failure::ConditionFailed {
            etag: object.etag(1, Default::default()),
            context: context.clone(),
            citations: Default::default(),
        },
        Failure::Moved(moved.clone()),
        Failure::Document(DocumentError::OutOfBounds(-1)),
        Failure::Document(DocumentError::PatchFailed(2, Mismatch::Test)),
    ];
    let values = [
        ReplicaValue::Missing,
        ReplicaValue::Digest(Object::digest(&object.encode()).unwrap_or_default()),
        ReplicaValue::Object(several.encode()),
        ReplicaValue::Unknown(Some(object.encode())),
    ];
    let others = [
        ReplicaReply::Merged,
        ReplicaReply::MergedConcurrent(Box::new(ConcurrentValues { dots: context, values: 1, document: None })),
        ReplicaReply::Forwarded(Ok(answer.clone())),
        ReplicaReply::ValueAndEvaluators {
            value: ReplicaValue::Digest(7),
            evaluators: vec![Evaluator { node: NodeId(2), idle: std::time::Duration::from_millis(7) }],
        },
        ReplicaReply::MayEvaluate(true),
        ReplicaReply::Refused(Refusal::Busy),
        ReplicaReply::Listed(Box::new(ListPage {
            rows,
            through: Some("fig".into()),
            untrusted: set(),
            skips: vec![],
            index: None,
            departed: None,
        })),
        ReplicaReply::Moved(moved),
        ReplicaReply::Register(RegisterReply::Outvoted(Round(9))),
        ReplicaReply::Register(RegisterReply::Answered(Ok(RegisterAnswer::Read(read)))),
        ReplicaReply::Register(RegisterReply::Answered(Ok(RegisterAnswer::Written { write: answer, sum: Some(-1) }))),
    ];
    let failed = failures.map(|failure| ReplicaReply::Forwarded(Err(failure)));
    others.into_iter().chain(values.map(ReplicaReply::Value)).chain(failed).collect()
}

//! Peer messages: encoded messages decode to the same value, and arbitrary bytes at most cause an error.

#![allow(clippy::unwrap_used, reason = "test helpers")]

mod registers;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use rondo_coordinator::evaluators::{Evaluator, Ticket};
use rondo_coordinator::register::{ForwardedProposal, RegisterAnswer, RegisterMessage, RegisterReply};
use rondo_coordinator::{
    ConsistencyLevel, Failure, ForwardedWrite, ListQuery, MovedReplicas, Outcome, QuorumKind, ReadAnswer, Refusal,
    ReplicaReply, ReplicaRequest, ReplicaValue, ReplyContent, WireError, WriteAnswer, ZonedNode,
};
use rondo_ring::{Epoch, NodeId, PartitionCount, PartitionId, PartitionSet, Phase, Replication, ReplicationFactor};
use rondo_storage::Key;
use rondo_storage::engine::{Durability, Order};
use rondo_storage::index::Search;
use rondo_storage::store::{
    Attempt, BlindPut, Change, Condition, Expiration, IndexState, LeaderGroup, ListPage, ListRange, Listed, Operation,
    Selection, Ttl,
};
use rondo_storage::versions::document::FieldTest;
use rondo_storage::versions::register::Bounds;
use rondo_storage::versions::{
    ActorId, CausalContext, Citations, ConcurrentValues, Conflict, Dot, ETag, Metadata, Object, Round, Series, Sibling,
};

use registers::{register_message, register_reply};

fn bytes(max: usize) -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..max).prop_map(Bytes::from)
}

fn key() -> impl Strategy<Value = Key> {
    ("[a-z0-9._-]{2,20}x", "\\PC{1,30}").prop_map(|(bucket, key)| Key::new(&bucket, &key).unwrap())
}

fn dot() -> impl Strategy<Value = Dot> {
    (any::<u64>(), 1..u64::MAX).prop_map(|(actor, counter)| Dot { actor: ActorId(actor), counter })
}

fn context() -> impl Strategy<Value = CausalContext> {
    vec(dot(), 0..6).prop_map(|dots| {
        dots.into_iter().fold(CausalContext::default(), |mut context, dot| {
            context.insert(dot);
            context
        })
    })
}

fn durability() -> impl Strategy<Value = Durability> {
    prop_oneof![Just(Durability::Fsync), Just(Durability::Interval)]
}

fn metadata() -> impl Strategy<Value = Metadata> {
    let texts = (bytes(40), bytes(10), vec((bytes(10), bytes(20)), 0..4));
    (texts, any::<u64>(), 1..u64::MAX).prop_map(|(texts, modified_us, write_id)| {
        let (content_type, content_encoding, user) = texts;
        // The store sets when the version expires.
        let user = user.into();
        Metadata { content_type, content_encoding, user, modified_us, expires_us: 0, write_id, ..Metadata::default() }
    })
}

fn attempt() -> impl Strategy<Value = Attempt> {
    let parts = any::<(Option<u64>, bool, Option<u64>, Option<[u8; 24]>, Option<u64>)>();
    let place = proptest::option::of((any::<u64>(), any::<u16>(), proptest::option::of(0..10_000_u16)));
    (parts, place, any::<bool>()).prop_map(|((since_us, is_resent, series, cited, fingerprint), place, is_extra)| {
        Attempt {
            is_extra,
            is_restore: is_extra && is_resent,
            guards_ttl: is_extra && !is_resent,
            position: place.map(|(batch, index, rank)| rondo_storage::versions::LinePosition { batch, index, rank }),
            is_retry: since_us.is_some(),
            is_client_retry: is_resent,
            since_us: since_us.unwrap_or(0),
            series: series.and_then(Series::from_bits),
            citations: cited.into_iter().flatten().collect(),
            fingerprint: fingerprint.and_then(std::num::NonZeroU64::new),
            inherited: cited.filter(|_| is_extra).into_iter().flatten().collect(),
            asked_us: 0,
        }
    })
}

fn change() -> impl Strategy<Value = Change> {
    let version = one_version().prop_map(|it| Change {
        attempt: Attempt {
            position: None,
            is_extra: false,
            is_restore: false,
            guards_ttl: false,
            inherited: Default::default(),
            ..it.attempt
        },
        ..it
    });
    (one_version(), proptest::option::of(vec(version, 0..3)), any::<bool>()).prop_map(
        |(change, beside, is_restored)| Change {
            further_versions: beside.map(Into::into),
            metadata: Metadata { is_restored, ..change.metadata },
            ..change
        },
    )
}

/// Boxed, because all strategies together would overflow the stack.
fn one_version() -> impl Strategy<Value = Change> {
    let blind = prop_oneof![Just(BlindPut::Overwrite), Just(BlindPut::Sibling)];
    let value = proptest::option::of(bytes(200));
    let conflict = prop_oneof![Just(Conflict::Siblings), Just(Conflict::Lww)];
    let ttl = (0..=u64::from(Ttl::SECONDS_MAX), prop_oneof![Just(0), any::<u64>()])
        .prop_map(|(seconds, until_us)| Ttl::new(seconds).ok().map(|ttl| Expiration { ttl, until_us }));
    let options = (blind, conflict, proptest::option::of(condition()), ttl, attempt());
    (proptest::option::of(context()), options, value, metadata(), any::<u16>(), durability())
        .prop_map(|(context, (blind, conflict, condition, ttl, attempt), value, metadata, siblings_max, durability)| {
            Change {
                context,
                blind,
                conflict,
                condition,
                value,
                metadata,
                ttl,
                siblings_max,
                edit: None,
                attempt,
                findings: Default::default(),
                further_versions: None,
                durability,
            }
        })
        .boxed()
}

fn etag() -> impl Strategy<Value = ETag> {
    vec(dot(), 1..4).prop_map(|dots| ETag::of(dots).unwrap())
}

fn field_test() -> impl Strategy<Value = FieldTest> {
    ("(/[a-zé]{0,3}){0,3}", vec("[1-9]|null|\"[a-z]{0,3}\"", 1..=2))
        .prop_map(|(pointer, values)| FieldTest::new(&pointer, &values[..]).unwrap())
}

fn condition() -> impl Strategy<Value = Condition> {
    prop_oneof![
        Just(Condition::Absent),
        Just(Condition::Present),
        vec(etag(), 0..=Condition::ETAGS_MAX).prop_map(|etags| Condition::AnyOf(etags.into())),
        etag().prop_map(Condition::Renewing),
        vec(field_test(), 1..=Condition::FIELDS_MAX).prop_map(|tests| Condition::Fields(tests.into())),
    ]
}

fn level() -> impl Strategy<Value = ConsistencyLevel> {
    let words = [ConsistencyLevel::One, ConsistencyLevel::Quorum, ConsistencyLevel::All, ConsistencyLevel::LocalQuorum];
    prop_oneof![
        (1..=9_u8).prop_map(ConsistencyLevel::Count),
        proptest::sample::select(words.to_vec()),
        Just(ConsistencyLevel::EachQuorum)
    ]
}

fn partitions() -> impl Strategy<Value = PartitionSet> {
    (0..=10_u32, vec(any::<u16>(), 0..9)).prop_map(|(log2, members)| {
        let of = PartitionCount::new(1 << log2).unwrap();
        members.into_iter().fold(PartitionSet::empty(of), |mut set, member| {
            set.insert(PartitionId(member % of.get()));
            set
        })
    })
}

fn search() -> impl Strategy<Value = Box<Search>> {
    let ranges = vec((vec(any::<u8>(), 0..9), vec(any::<u8>(), 0..9)), 0..3);
    let look_back = proptest::option::of(any::<u64>().prop_map(std::time::Duration::from_micros));
    ("/[a-z]{0,9}", vec("\\PC{0,9}", 0..3), 0..4_u8, ranges, look_back).prop_map(
        |(pointer, stems, terms, ranges, look_back)| {
            Box::new(Search {
                fields: vec![pointer].try_into().unwrap(),
                stems,
                terms,
                ranges,
                began_us: None,
                look_back,
            })
        },
    )
}

fn query() -> impl Strategy<Value = ListQuery> {
    let keys = proptest::collection::vec("\\PC{1,9}", 0..3);
    let order = prop_oneof![Just(Order::Ascending), Just(Order::Descending)];
    let want = prop_oneof![Just(ReplyContent::Object), Just(ReplyContent::Digest), Just(ReplyContent::Hinted)];
    let (end, search) = (proptest::option::of("\\PC{1,9}"), proptest::option::of(search()));
    let selection = ("\\PC{0,9}", "\\PC{0,2}", order, end, search, any::<bool>())
        .prop_map(|(prefix, delimiter, order, end, search, with_values)| Selection {
            prefix,
            delimiter,
            order,
            end,
            search,
            with_values,
        })
        .boxed();
    ("[a-z]{1,9}", selection, proptest::option::of("\\PC{1,30}"), partitions(), keys, any::<u32>(), want).prop_map(
        |(bucket, selection, after, partitions, keys, rows_max, want)| ListQuery {
            range: ListRange { bucket, selection, after, partitions, keys },
            rows_max,
            want,
        },
    )
}

fn summary() -> impl Strategy<Value = Object> {
    (dot(), metadata()).prop_map(|(dot, metadata)| {
        let mut object = Object::default();
        object.update(&CausalContext::default(), Sibling { dot, value: Some(Bytes::from_static(b"v")), metadata });
        object.summary()
    })
}

fn page() -> impl Strategy<Value = ListPage> {
    let row = ("\\PC{1,30}", proptest::option::of(summary()), any::<bool>()).prop_map(|(key, summary, is_whole)| {
        let envelope = summary.as_ref().filter(|_| is_whole).map(Object::encode);
        Listed { key, summary, envelope }
    });
    let index = prop_oneof![
        Just(None),
        (0..100_u8).prop_map(|percent| Some(IndexState::Building(percent))),
        any::<bool>().prop_map(|has_skipped| Some(IndexState::Ready { has_skipped })),
    ];
    let departed = (vec("\\PC{1,9}", 0..3), any::<u64>()).prop_map(|(positions, micros)| {
        rondo_storage::store::DepartedKeys { positions, looked_back: std::time::Duration::from_micros(micros) }
    });
    let index = (index, proptest::option::of(departed)).boxed();
    (vec(row, 0..5), proptest::option::of("\\PC{1,30}"), partitions(), vec("\\PC{1,9}", 0..2), index).prop_map(
        // A search has no folders.
        |(rows, through, untrusted, skips, (index, departed))| ListPage {
            departed: departed.filter(|_| index.is_some() && skips.is_empty()),
            index: index.filter(|_| skips.is_empty()),
            skips,
            rows,
            through,
            untrusted,
        },
    )
}

fn factor() -> impl Strategy<Value = ReplicationFactor> {
    (1..=9_u8).prop_map(|n| ReplicationFactor::new(n).unwrap())
}

fn request() -> impl Strategy<Value = ReplicaRequest> {
    let want = prop_oneof![Just(ReplyContent::Object), Just(ReplyContent::Digest), Just(ReplyContent::Hinted)];
    let forward = (key(), change(), 1..=9_u8, level(), any::<(bool, bool)>(), any::<u32>(), any::<u32>());
    prop_oneof![
        (key(), bytes(300), any::<Option<u64>>(), durability())
            .prop_map(|(key, object, base, durability)| ReplicaRequest::Merge { key, object, base, durability }),
        (key(), want.clone()).prop_map(|(key, want)| ReplicaRequest::Read { key, want }),
        (key(), want).prop_map(|(key, want)| ReplicaRequest::ReadForCondition { key, want }),
        (key(), any::<u64>()).prop_map(|(key, ticket)| ReplicaRequest::MayEvaluate { key, ticket: Ticket(ticket) }),
        query().prop_map(|query| ReplicaRequest::List(Box::new(query))).boxed(),
        (any::<u128>(), key(), bytes(300), durability()).prop_map(|(target, key, object, durability)| {
            ReplicaRequest::Hint { target: NodeId(target), key, object, durability }
        }),
        (key(), bytes(300)).prop_map(|(key, object)| ReplicaRequest::Deliver { key, object }),
        register_message().prop_map(|message| ReplicaRequest::Register(Box::new(message))).boxed(),
        forward.prop_map(|(key, change, n, w, (sloppy, is_first), remaining_ms, start_within_ms)| {
            let n = ReplicationFactor::new(n).unwrap();
            let quorum = if sloppy { QuorumKind::Sloppy } else { QuorumKind::Strict };
            let write =
                ForwardedWrite { key, change, n, w, quorum, remaining_ms, start_within_ms, is_first, is_local: false };
            ReplicaRequest::Forward(Box::new(write))
        }),
    ]
}

fn replicas(min: usize) -> impl Strategy<Value = Vec<ZonedNode>> {
    let replica = ("\\PC{1,9}", any::<u64>()).prop_map(|(zone, low)| ZonedNode { node: NodeId(low.into()), zone });
    vec(replica, min..=7).prop_map(|mut replicas| {
        // The position makes the nodes different.
        replicas.iter_mut().zip(1..).for_each(|(replica, place)| replica.node.0 |= place << 64);
        replicas
    })
}

fn moved() -> impl Strategy<Value = Box<MovedReplicas>> {
    let phase = proptest::sample::select(vec![Phase::Old, Phase::Filling, Phase::Filled, Phase::New]);
    let factor = || (1..=9_u8).prop_map(|n| ReplicationFactor::new(n).unwrap());
    let n = proptest::option::of((factor(), factor()).prop_map(|(before, after)| Replication { before, after }));
    (any::<(u64, u64)>(), phase, replicas(1), replicas(0), n).prop_map(
        |((refused, since), phase, read_set, other_set, n)| {
            Box::new(MovedReplicas { refused: Epoch(refused), since: Epoch(since), phase, read_set, other_set, n })
        },
    )
}

fn failure() -> impl Strategy<Value = Failure> {
    let outcome = prop_oneof![Just(Outcome::NotApplied), Just(Outcome::Unknown)];
    prop_oneof![
        (any::<(bool, u8, u8, u8)>(), outcome).prop_map(|((timed_out, required, acked, n), outcome)| {
            if timed_out {
                Failure::TimedOut { required, acked, n, outcome }
            } else {
                Failure::Unavailable { required, acked, n, outcome }
            }
        }),
        (any::<(u32, u16)>(), context(), 0..3_usize).prop_map(|((count, max), context, cited)| {
            Failure::TooManySiblings { citations: Citations(vec![1; 24 * cited].into()), count, max, context }
        }),
        (proptest::option::of(etag()), context(), 0..3_usize).prop_map(|(etag, context, cited)| {
            Failure::ConditionFailed { etag, context, citations: Citations(vec![1; 24 * cited].into()) }
        }),
        proptest::sample::select(vec![
            Failure::ContextNotReached,
            Failure::LowDisk,
            Failure::Busy,
            Failure::IdempotencyKeyReused,
            Failure::NotANumber,
            Failure::Overtaken,
        ]),
        moved().prop_map(Failure::Moved),
    ]
}

fn reply() -> impl Strategy<Value = ReplicaReply> {
    let answer = (dot(), context(), any::<(u32, u64, u64, u8, u8, u8, bool)>()).prop_map(
        |(dot, context, (siblings, modified_us, expires_us, acks, n, hinted, sloppy))| WriteAnswer {
            dot,
            context,
            siblings,
            modified_us,
            expires_us,
            acks,
            n,
            hinted,
            sloppy,
            sum: None,
            has_counters: hinted % 2 == 1,
            is_replayed: siblings % 2 == 1,
            citations: Citations(vec![n; 24 * usize::from(acks % 3)].into()),
        },
    );
    let evaluator = any::<(u128, u16)>().prop_map(|(node, idle_ms)| Evaluator {
        node: NodeId(node),
        idle: std::time::Duration::from_millis(idle_ms.into()),
    });
    let value = prop_oneof![
        Just(ReplicaValue::Missing),
        any::<u64>().prop_map(ReplicaValue::Digest),
        bytes(300).prop_map(ReplicaValue::Object),
        proptest::option::of(bytes(300)).prop_map(ReplicaValue::Unknown),
    ];
    let refusals =
        [Refusal::LowDisk, Refusal::Busy, Refusal::NotReplica, Refusal::Expired, Refusal::Damaged, Refusal::Storage];
    prop_oneof![
        Just(ReplicaReply::Merged),
        (context(), any::<u32>()).prop_map(|(dots, values)| ReplicaReply::MergedConcurrent(Box::new(
            ConcurrentValues { dots, values, document: None }
        ))),
        value.clone().prop_map(ReplicaReply::Value),
        (value, proptest::collection::vec(evaluator, 0..4))
            .prop_map(|(value, evaluators)| ReplicaReply::ValueAndEvaluators { value, evaluators }),
        any::<bool>().prop_map(ReplicaReply::MayEvaluate),
        proptest::result::maybe_err(answer, failure()).prop_map(ReplicaReply::Forwarded),
        proptest::sample::select(refusals.to_vec()).prop_map(ReplicaReply::Refused),
        page().prop_map(|page| ReplicaReply::Listed(Box::new(page))).boxed(),
        moved().prop_map(ReplicaReply::Moved),
        register_reply().prop_map(ReplicaReply::Register).boxed(),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    /// Two requests in one body are decoded separately, and no bytes are left.
    #[test]
    fn requests_come_back(first in request(), second in request()) {
        let mut out = Vec::new();
        first.encode_into(&mut out);
        let bounded = !matches!(first, ReplicaRequest::Merge { .. }) || out.len() <= first.bytes_expected();
        prop_assert!(bounded, "the buffer grew");
        second.encode_into(&mut out);
        let mut input = Bytes::from(out);
        for sent in [first, second] {
            let received = ReplicaRequest::decode(&mut input).unwrap();
            prop_assert_eq!(format!("{sent:?}"), format!("{received:?}"));
        }
        prop_assert!(input.is_empty());
    }

    #[test]
    fn replies_come_back(first in reply(), second in reply()) {
        let mut out = Vec::new();
        first.encode_into(&mut out);
        second.encode_into(&mut out);
        let mut input = Bytes::from(out);
        for sent in [first, second] {
            let received = ReplicaReply::decode(&mut input).unwrap();
            prop_assert_eq!(format!("{sent:?}"), format!("{received:?}"));
        }
        prop_assert!(input.is_empty());
    }

    #[test]
    fn cut_messages_are_errors(request in request(), reply in reply(), keep in 0.0..1.0_f64) {
        let (mut requested, mut replied) = (Vec::new(), Vec::new());
        request.encode_into(&mut requested);
        reply.encode_into(&mut replied);
        let cut = |whole: &[u8]| Bytes::copy_from_slice(&whole[..(whole.len() as f64 * keep) as usize]);
        prop_assert!(ReplicaRequest::decode(&mut cut(&requested)).is_err());
        prop_assert!(ReplicaReply::decode(&mut cut(&replied)).is_err());
    }

    /// Decoding never panics. A message that decodes can be encoded again.
    #[test]
    fn any_bytes_decode_or_fail(kind in 0..14_u8, mut rest in vec(any::<u8>(), 0..200)) {
        let mut body = vec![1, kind];
        body.append(&mut rest);
        if let Ok(request) = ReplicaRequest::decode(&mut Bytes::from(body.clone())) {
            request.encode_into(&mut Vec::new());
        }
        if let Ok(reply) = ReplicaReply::decode(&mut Bytes::from(body)) {
            reply.encode_into(&mut Vec::new());
        }
    }
}

#[test]
fn another_format_a_long_length_and_a_wrong_token_are_named() {
    let read = |bytes: &[u8]| ReplicaRequest::decode(&mut Bytes::copy_from_slice(bytes)).unwrap_err();
    assert_eq!(read(&[2, 1]), WireError::Version(2));
    assert_eq!(read(&[1, 99]), WireError::Value("kind of request"));
    assert_eq!(read(&[1, 2, 0, 0xff, 0xff, 0xff, 0xff, 0xff]), WireError::Value("length"));
    assert!(matches!(read(&[1, 2, 0, 0xff, 0xff, 0x7f]), WireError::TooLong { what: "key", .. }));
    let mut out = Vec::new();
    ReplicaRequest::Read { key: Key::new("b", "k").unwrap(), want: ReplyContent::Digest }.encode_into(&mut out);
    out[4] ^= 1;
    assert!(matches!(read(&out), WireError::Key(_)));
}

/// The replicas in a refusal are the nodes that get a write next, so they must make sense.
#[test]
fn impossible_replicas_are_refused() {
    let replicas = |count: u128| -> Vec<ZonedNode> {
        (1..=count).map(|node| ZonedNode { node: NodeId(node), zone: "z".into() }).collect()
    };
    let read = |read_set, other_set| {
        let (refused, since, phase) = (Epoch(1), Epoch(2), Phase::Filling);
        let mut out = Vec::new();
        ReplicaReply::Moved(Box::new(MovedReplicas { refused, since, phase, read_set, other_set, n: None }))
            .encode_into(&mut out);
        ReplicaReply::decode(&mut out.into()).map(drop)
    };
    assert_eq!(read(replicas(7), replicas(7)), Ok(()));
    assert_eq!(read(replicas(10), replicas(0)), Err(WireError::TooLong { what: "set of owners", len: 10, max: 9 }));
    assert_eq!(read(replicas(0), replicas(1)), Err(WireError::Value("set of owners")));
    assert_eq!(read([replicas(1), replicas(1)].concat(), replicas(0)), Err(WireError::Value("set of owners")));
    let zone = ZonedNode { node: NodeId(1), zone: "z".repeat(256) };
    assert_eq!(read(vec![zone], replicas(0)), Err(WireError::TooLong { what: "zone", len: 256, max: 255 }));
}

/// Receiving a large object copies nothing.
#[test]
fn an_object_is_a_slice_of_the_body() {
    let object = Bytes::from(vec![7; 1 << 20]);
    let key = Key::new("b", "k").unwrap();
    let mut out = Vec::new();
    ReplicaRequest::Merge { key, object: object.clone(), base: None, durability: Durability::Fsync }
        .encode_into(&mut out);
    let body = Bytes::from(out);
    let range = body.as_ptr_range();
    let ReplicaRequest::Merge { object: received, .. } = ReplicaRequest::decode(&mut body.clone()).unwrap() else {
        panic!("a merge was sent")
    };
    assert_eq!(received, object);
    assert!(range.contains(&received.as_ptr()));
}

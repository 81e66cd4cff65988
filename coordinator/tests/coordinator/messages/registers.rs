//! Arbitrary messages about registers and transactions. The strategies are boxed, because their trees would overflow the stack.

use rondo_storage::versions::Generation;
use rondo_storage::versions::intent::{
    Action, IntentAnswer, IntentId, IntentSerial, IntentStep, Lock, Prepare, PreparePurpose, Role,
};

use super::*;

fn serial() -> impl Strategy<Value = IntentSerial> {
    any::<(u32, u64)>().prop_map(|(generation, counter)| IntentSerial { generation: Generation(generation), counter })
}

fn intent_id() -> impl Strategy<Value = IntentId> {
    (key(), serial()).prop_map(|(key, serial)| IntentId { key, serial })
}

fn operation() -> impl Strategy<Value = Operation> {
    let others = proptest::sample::select(vec![Action::Abort, Action::Apply, Action::Remove, Action::Recall]);
    let purpose = prop_oneof![
        any::<bool>().prop_map(|blocks_reads| PreparePurpose::Lay { blocks_reads }),
        proptest::sample::select(vec![PreparePurpose::LayOrRefuse, PreparePurpose::Trial, PreparePurpose::Recall])
    ];
    let action = prop_oneof![vec(intent_id(), 0..3).prop_map(Action::Commit), others];
    prop_oneof![
        Just(Operation::Read),
        Just(Operation::Settle),
        line(),
        (line(), any::<u64>(), proptest::option::of(intent_id()), purpose).prop_map(
            |(line, attempt, primary, purpose)| {
                let primary = primary.filter(|_| !matches!(purpose, PreparePurpose::Trial | PreparePurpose::Recall));
                Operation::Prepare(Box::new(Prepare { line, attempt, primary, purpose }))
            }
        ),
        (serial(), any::<u64>(), action)
            .prop_map(|(serial, request, action)| Operation::Resolve(Box::new(IntentStep { serial, request, action }))),
    ]
    .boxed()
}

fn line() -> impl Strategy<Value = Operation> {
    prop_oneof![
        change().prop_map(|change| Operation::Check(Box::new(change))),
        change().prop_map(|change| Operation::Write(Box::new(change))),
        (any::<i64>(), change()).prop_map(|(summand, change)| Operation::Add(summand, Bounds::NONE, Box::new(change))),
        (any::<[i64; 3]>(), change()).prop_map(|([summand, min, max], change)| Operation::Add(
            summand,
            Bounds { min, max },
            Box::new(change)
        )),
    ]
    .boxed()
}

pub(super) fn register_message() -> impl Strategy<Value = RegisterMessage> {
    let round = || any::<u32>().prop_map(Round);
    let proposal = (key(), factor(), operation(), any::<(u64, bool, Option<u64>)>(), any::<(u32, u32)>());
    prop_oneof![
        (any::<u16>(), factor(), round(), any::<bool>()).prop_map(|(partition, n, round, after_refill)| {
            RegisterMessage::Promise {
                group: LeaderGroup { partition: PartitionId(partition), n },
                round,
                after_refill,
            }
        }),
        (key(), factor(), round(), proptest::option::of(any::<u64>()))
            .prop_map(|(key, n, round, digest)| RegisterMessage::Consult { key, n, round, digest }),
        (key(), factor(), round(), bytes(300), durability()).prop_map(|(key, n, round, object, durability)| {
            RegisterMessage::Accept { key, n, round, object, durability }
        }),
        (key(), bytes(300)).prop_map(|(key, object)| RegisterMessage::Learn { key, object }),
        (any::<u16>(), factor(), round()).prop_map(|(partition, n, round)| RegisterMessage::Lease {
            group: LeaderGroup { partition: PartitionId(partition), n },
            round
        }),
        (key(), factor(), round(), any::<u32>(), durability()).prop_map(|(key, n, round, sequence, durability)| {
            RegisterMessage::Confirm { key, n, dot: round.dot(sequence), durability }
        }),
        Just(RegisterMessage::Sync),
        Just(RegisterMessage::StepDown),
        (key(), factor(), round(), bytes(300)).prop_map(|(key, n, round, object)| RegisterMessage::AcceptIntoReserve {
            key,
            n,
            round,
            object
        }),
        proposal.prop_map(
            |(key, n, mut operation, (reached, was_attempted, asked_us), (remaining_ms, start_within_ms))| {
                if let Some(change) = operation.change_mut() {
                    change.attempt.asked_us = asked_us.unwrap_or(0);
                }
                let proposal =
                    ForwardedProposal { key, n, operation, reached, was_attempted, remaining_ms, start_within_ms };
                RegisterMessage::Propose(proposal)
            }
        ),
    ]
    .boxed()
}

pub(super) fn register_reply() -> impl Strategy<Value = RegisterReply> {
    let read = |object| {
        RegisterAnswer::Read(ReadAnswer { object, acks: 2, n: 3, sloppy: false, is_unanimous: true, store: None })
    };
    let others = proptest::sample::select(vec![
        IntentAnswer::Holds,
        IntentAnswer::Removed,
        IntentAnswer::Gone,
        IntentAnswer::Repeated,
        IntentAnswer::New,
    ]);
    let role = prop_oneof![
        Just(Role::Undecided),
        vec(intent_id(), 0..3).prop_map(Role::Committed),
        intent_id().prop_map(Role::Secondary)
    ];
    prop_oneof![
        prop_oneof![serial().prop_map(IntentAnswer::Laid), serial().prop_map(IntentAnswer::LaidInDoubt), others]
            .prop_map(|answer| RegisterReply::Answered(Ok(RegisterAnswer::Intent(answer)))),
        (serial(), role)
            .prop_map(|(serial, role)| RegisterReply::Answered(Err(Failure::Locked(Box::new(Lock { serial, role }))))),
        Just(RegisterReply::Promised),
        any::<u32>().prop_map(|round| RegisterReply::Outvoted(Round(round))),
        summary().prop_map(move |object| RegisterReply::Answered(Ok(read(Box::new(object))))),
        failure().prop_map(|failure| RegisterReply::Answered(Err(failure))),
    ]
    .boxed()
}

//! Builds the response to a request on a linearizable key, after this node has carried it out as the leader.
//!
//! This is the request's last step. The leader's store has evaluated the request, and a majority has the version on
//! which the result is based.
//!
//! `LeaderResponse` is the store's result: the outcome, the key's encoded object, and the leader's *round* (its term).

use rondo_ring::ClusterVersion;
use rondo_storage::store::{LeaderResponse, RegisterOutcome};
use rondo_storage::versions::{Dot, Object, Round};

use super::{Register, RegisterAction, RegisterActions, RegisterAnswer};
use crate::Now;
use crate::answer::{Failure, ReadAnswer, WriteAnswer};

impl Register {
    /// Answers the request. `acks` is the number of replicas that are known to have the version.
    pub(super) fn conclude(&mut self, proposed: &LeaderResponse, acks: u8, now: Now, actions: &mut RegisterActions) {
        // `outvoted_by` is the highest round that a replica has promised to another leader. If that is above this
        // node's round, the replica rejects this node's writes until this node wins a higher round. The response does
        // not wait for that election.
        if self.outvoted_by > proposed.round {
            self.ask_for_election(actions);
        }

        let decoded = match &proposed.object {
            Some(envelope) => Object::decode_verified(envelope),
            None => Ok(Object::default()),
        };
        let Ok(object) = decoded else { return self.fail(now, actions) };
        // Drop any versions from a time when the bucket was not linearizable.
        let object = object.into_register();

        if let Some(version) = object.register() {
            // A version's dot includes the round in which it was written.
            assert!(Round::of(version.dot) <= proposed.round, "invariant: a leader confirms no later round (L2)");
            // Tell this node's store that a majority has confirmed the version as the latest in this round.
            actions.push(RegisterAction::NoteVersion { dot: version.dot, confirmed_in: proposed.round });
        }

        let answer = self.answer_for(&proposed.outcome, object, acks);
        self.answer(answer, actions);
    }

    fn answer_for(&self, outcome: &RegisterOutcome, object: Object, acks: u8) -> Result<RegisterAnswer, Failure> {
        match outcome {
            RegisterOutcome::Read => Ok(RegisterAnswer::Read(ReadAnswer {
                object: Box::new(object),
                acks,
                n: self.request.n.get(),
                sloppy: false,
                is_unanimous: true,
                store: None,
            })),
            // `sum` is set if the write has added to a counter.
            RegisterOutcome::Written { dot, sum } => {
                let write = self.write_answer(*dot, &object, acks);
                Ok(RegisterAnswer::Written { write, sum: *sum })
            }
            // The request is a retry, and an earlier request of the client has made the write. The response says so
            // only once the cluster is upgraded to release 0.5.0.
            RegisterOutcome::Replayed { dot, sum } => {
                let mut write = self.write_answer(*dot, &object, acks);
                write.is_replayed = self.plan.scope.view.cluster_version() >= ClusterVersion::REPLAYED_ANSWERS;
                Ok(RegisterAnswer::Written { write, sum: *sum })
            }
            // The request is a step of a transaction, such as locking the key.
            RegisterOutcome::Intent(answer) => Ok(RegisterAnswer::Intent(*answer)),
            RegisterOutcome::Refused { etag, context } => Err(Failure::ConditionFailed {
                etag: etag.clone(),
                context: context.clone(),
                citations: Default::default(),
            }),
            // A later line of the same batch has already taken effect on the key.
            RegisterOutcome::Overtaken => Err(Failure::Overtaken),
            // A transaction has locked the key.
            RegisterOutcome::Locked(lock) => Err(Failure::Locked(lock.clone())),
            RegisterOutcome::NotANumber => Err(Failure::NotANumber),
            RegisterOutcome::Invalid(error) => Err(Failure::Document(error.clone())),
        }
    }

    /// The response to the write with this dot. `object` is what the key holds now.
    fn write_answer(&self, dot: Dot, object: &Object, acks: u8) -> WriteAnswer {
        let mut answer = WriteAnswer {
            dot,
            context: [dot].into_iter().collect(),
            siblings: 0,
            modified_us: 0,
            expires_us: 0,
            acks,
            n: self.request.n.get(),
            hinted: 0,
            sloppy: false,
            sum: None,
            has_counters: false,
            citations: Default::default(),
            is_replayed: false,
        };

        // Fill in the details only if the key still holds this write. After a retry, a later write may have replaced
        // it.
        if let Some(version) = object.register()
            // A new leader may write a version again under a new dot. `name` returns the original dot.
            && version.name() == dot
        {
            answer.siblings = u32::from(version.value.is_some());
            answer.modified_us = version.metadata.modified_us;
            answer.expires_us = version.metadata.expires_us;
        }
        answer
    }
}

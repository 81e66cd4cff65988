//! Turns the leader's decision into an answer, once a majority has accepted it.

use rondo_ring::ClusterVersion;
use rondo_storage::store::{Proposed, RegisterOutcome};
use rondo_storage::versions::{Object, Round};

use super::{Register, RegisterAction, RegisterActions, RegisterAnswer};
use crate::Now;
use crate::answer::{Failure, ReadAnswer, WriteAnswer};

impl Register {
    pub(super) fn conclude(&mut self, proposed: &Proposed, acks: u8, now: Now, actions: &mut RegisterActions) {
        if self.outvoted_by > proposed.round {
            // A minority follows another leader. It accepts nothing from this one before it has a higher round.
            actions.push(RegisterAction::Elect {
                step: self.number,
                above: self.outvoted_by,
                failed_in: self.tried_in,
            });
        }
        let object = proposed.object.as_ref().map(Object::decode_verified);
        let Ok(object) = object.unwrap_or_else(|| Ok(Object::default())) else { return self.fail(now, actions) };
        let (object, n) = (object.into_register(), self.request.n.get());
        if let Some(version) = object.register() {
            assert!(Round::of(version.dot) <= proposed.round, "invariant: a leader confirms no later round (L2)");
            actions.push(RegisterAction::NoteVersion { dot: version.dot, confirmed_in: proposed.round });
        }
        let answer = match &proposed.outcome {
            RegisterOutcome::Read => Ok(RegisterAnswer::Read(ReadAnswer {
                object: Box::new(object),
                acks,
                n,
                sloppy: false,
                is_unanimous: true,
                store: None,
            })),
            RegisterOutcome::Refused { etag, context } => Err(Failure::ConditionFailed {
                etag: etag.clone(),
                context: context.clone(),
                citations: Default::default(),
            }),
            RegisterOutcome::Overtaken => Err(Failure::Overtaken),
            RegisterOutcome::Locked(lock) => Err(Failure::Locked(lock.clone())),
            RegisterOutcome::Intent(answer) => Ok(RegisterAnswer::Intent(*answer)),
            RegisterOutcome::NotANumber => Err(Failure::NotANumber),
            RegisterOutcome::Invalid(error) => Err(Failure::Document(error.clone())),
            RegisterOutcome::Written { dot, sum } | RegisterOutcome::Replayed { dot, sum } => {
                let marks_replays = self.plan.scope.view.cluster_version() >= ClusterVersion::REPLAYED_ANSWERS;
                let version = object.register().filter(|version| version.name() == *dot);
                let (modified_us, expires_us) =
                    version.map_or((0, 0), |version| (version.metadata.modified_us, version.metadata.expires_us));
                let siblings = u32::from(version.is_some_and(|version| version.value.is_some()));
                let (dot, context) = (*dot, [*dot].into_iter().collect());
                let write = WriteAnswer {
                    dot,
                    context,
                    siblings,
                    modified_us,
                    expires_us,
                    acks,
                    n,
                    hinted: 0,
                    sloppy: false,
                    sum: None,
                    has_counters: false,
                    citations: Default::default(),
                    is_replayed: marks_replays && matches!(proposed.outcome, RegisterOutcome::Replayed { .. }),
                };
                Ok(RegisterAnswer::Written { write, sum: *sum })
            }
        };
        self.answer(answer, actions);
    }
}

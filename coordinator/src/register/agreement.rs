//! Reads a register without its leader, by finding a majority of the replicas that hold the same version.
//!
//! Such a version is a linearizable result. Every write that was acknowledged before the read began is on a majority,
//! and any two majorities share a replica, so the version is not older than that write. Replicas never go back to an
//! older version, so no later read returns an older one.
//!
//! For example, n1 reads a key whose replicas are n1, n2 and n3:
//!
//! 1. It asks only the nearest majority: itself for the object, and n2 for a digest. If they match, the read is done.
//! 2. n1 has version 7, but n2 has version 8. So n1 asks n3 too, as it would if n2 were late.
//! 3. If n3 has version 8, n1 fetches that object from n2, repairs its own copy, and responds. If n3 has a third
//!    version, no majority agrees, and n1 hands the read to the leader (`forward`).
//!
//! This is the first phase of `Register`, the state machine of one request. It does no I/O, but pushes actions, which
//! carry the current `step` so that results from an earlier phase can be ignored. `plan.this` is this node, and
//! `plan.write_set()` yields all replicas, including new ones that are still receiving the partition. `fail` reports
//! that too few replicas can be reached.

use bytes::Bytes;
use rondo_ring::NodeId;
use rondo_storage::versions::{Object, Round};
use smallvec::SmallVec;

use super::{Register, RegisterAction, RegisterActions, RegisterAnswer, RegisterEvent, RegisterMessage, RegisterPhase};
use crate::Now;
use crate::answer::ReadAnswer;
use crate::message::{ReplicaReply, ReplicaRequest, ReplicaValue, ReplyContent};
use crate::quorum::{Decision, Quorum};

/// What one replica holds: the digest of its version, or `None` if it has nothing.
type CopyDigest = Option<u64>;

/// The replicas that were asked, and what they hold.
#[derive(Debug)]
pub(super) struct Agreement {
    /// An empty vote count that requires a majority. It is cloned to count the votes for one copy.
    needed: Quorum,
    /// Which replicas were asked, have replied or have failed, whatever they hold. It is `Satisfied` once a majority
    /// has replied, even with different copies.
    replies: Quorum,
    /// What each replica that has replied holds.
    copies: SmallVec<(NodeId, CopyDigest), 7>,
    /// The encoded objects that were received, each with its digest.
    envelopes: SmallVec<(u64, Bytes), 1>,
    /// The replica that has sent only a digest, and is now being asked for the object.
    fetching: Option<NodeId>,
}

impl Agreement {
    fn new(needed: Quorum) -> Self {
        Self { replies: needed.clone(), needed, copies: SmallVec::new(), envelopes: SmallVec::new(), fetching: None }
    }

    fn votes_for(&self, copy: CopyDigest) -> Quorum {
        let mut votes = self.needed.clone();
        for &(node, held) in &self.copies {
            if held == copy {
                votes.ack(node);
            }
        }
        votes
    }

    /// The copy on which a majority agrees, and the votes for it.
    fn agreed(&self) -> Option<(CopyDigest, Quorum)> {
        for &(_, copy) in &self.copies {
            let votes = self.votes_for(copy);
            if votes.decision() == Decision::Satisfied {
                return Some((copy, votes));
            }
        }
        None
    }

    /// The votes for the copy that most replicas have.
    pub(super) fn most_votes(&self) -> Quorum {
        let tallies = self.copies.iter().map(|(_, copy)| self.votes_for(*copy));
        tallies.max_by_key(Quorum::acked).unwrap_or_else(|| self.needed.clone())
    }

    fn envelope_with(&self, digest: u64) -> Option<Bytes> {
        let (_, envelope) = self.envelopes.iter().find(|(known, _)| *known == digest)?;
        Some(envelope.clone())
    }

    /// Records what a replica holds, in place of what it has reported before. With `None`, the replica has no vote.
    fn note_reply(&mut self, node: NodeId, value: Option<ReplicaValue>) {
        if self.fetching == Some(node) {
            self.fetching = None;
        }
        self.copies.retain(|(known, _)| *known != node);

        let copy = match value {
            Some(ReplicaValue::Missing) => None,
            Some(ReplicaValue::Digest(digest)) => Some(digest),
            Some(ReplicaValue::Object(envelope)) => {
                let Some(digest) = Object::digest(&envelope) else { return self.replies.fail(node) };
                self.envelopes.push((digest, envelope));
                Some(digest)
            }
            // The replica has failed, or its copy is damaged or may lack writes.
            Some(ReplicaValue::Unknown(_)) | None => return self.replies.fail(node),
        };

        self.replies.ack(node);
        self.copies.push((node, copy));
    }
}

impl Register {
    pub(super) fn begin_agreement(&mut self, now: Now, actions: &mut RegisterActions) {
        self.enter(RegisterPhase::Agreeing(Agreement::new(self.plan.quorum.clone())));
        self.ask_needed_replicas(actions);
        self.wake_when_late(now, actions);
    }

    /// Asks just enough further replicas to get replies from a majority. `Quorum::wants` is true for a replica that was
    /// not asked yet, and is needed even if all that were asked reply.
    fn ask_needed_replicas(&mut self, actions: &mut RegisterActions) {
        self.ask_for_copies(Quorum::wants, actions);
    }

    /// Asks all replicas that were not asked yet.
    fn ask_remaining_replicas(&mut self, now: Now, actions: &mut RegisterActions) {
        self.ask_for_copies(Quorum::is_open, actions);
        self.wake_when_late(now, actions);
    }

    /// Asks the replicas for which `is_chosen` is true, nearest first.
    fn ask_for_copies(&mut self, is_chosen: impl Fn(&Quorum, NodeId) -> bool, actions: &mut RegisterActions) {
        let RegisterPhase::Agreeing(agreement) = &mut self.phase else { return };

        for node in self.plan.write_set().map(|replica| replica.node) {
            if !is_chosen(&agreement.replies, node) {
                continue;
            }
            agreement.replies.ask(node);

            if node == self.plan.this {
                actions.push(RegisterAction::ReadHere(self.step));
                continue;
            }

            // Only the very first replica is asked for the object: no read precedes it in `actions`, and none has
            // replied. If this node is a replica, it is the nearest one, so its own read above supplies the object.
            let is_first = actions.is_empty() && agreement.copies.is_empty();
            let want = if is_first { ReplyContent::Object } else { ReplyContent::Digest };
            let request = ReplicaRequest::Read { key: self.request.key.clone(), want };
            actions.push(RegisterAction::Send { step: self.step, to: node, request, deadline: self.request.deadline });
        }
    }

    pub(super) fn on_agreement_event(&mut self, event: RegisterEvent, now: Now, actions: &mut RegisterActions) {
        let RegisterPhase::Agreeing(agreement) = &mut self.phase else { return };

        match event {
            RegisterEvent::Wake => return self.on_late_copies(now, actions),
            RegisterEvent::ReadHere(stored) => {
                let value = stored.map(|stored| ReplicaValue::of(stored, ReplyContent::Object));
                agreement.note_reply(self.plan.this, value);
            }
            RegisterEvent::Reply { from, result: Ok(ReplicaReply::Value(value)) } => {
                agreement.note_reply(from, Some(value))
            }
            RegisterEvent::Reply { from, .. } => agreement.note_reply(from, None),
            _ => return,
        }

        self.check_agreement(now, actions);
    }

    /// Handles the timer that `wake_when_late` has set, which fires when a replica has not replied in time.
    fn on_late_copies(&mut self, now: Now, actions: &mut RegisterActions) {
        let RegisterPhase::Agreeing(agreement) = &self.phase else { return };

        match agreement.replies.decision() {
            Decision::Undecided => self.ask_remaining_replicas(now, actions),
            // A majority has replied, but its copies differ or the fetch of the object is late. The leader decides.
            Decision::Satisfied => self.forward(now, actions),
            Decision::Impossible => self.fail(now, actions),
        }
    }

    /// Answers the read if a majority agrees and its object is here. Otherwise asks for what is missing.
    fn check_agreement(&mut self, now: Now, actions: &mut RegisterActions) {
        let RegisterPhase::Agreeing(agreement) = &self.phase else { return };
        let Some((copy, votes)) = agreement.agreed() else { return self.on_no_agreement(now, actions) };

        let Some(digest) = copy else {
            // The majority agrees that the key does not exist.
            return self.answer_read(Object::default(), &votes, actions);
        };

        let Some(envelope) = agreement.envelope_with(digest) else { return self.fetch(digest, now, actions) };
        let Ok(object) = Object::decode(&envelope) else { return self.forward(now, actions) };

        self.repair_other_copies(digest, &envelope, actions);
        // `into_register` drops any versions from a time when the bucket was not linearizable.
        self.answer_read(object.into_register(), &votes, actions);
    }

    /// Decides how to go on while no version has a majority.
    fn on_no_agreement(&mut self, now: Now, actions: &mut RegisterActions) {
        let RegisterPhase::Agreeing(Agreement { replies, .. }) = &self.phase else { return };
        let has_more_to_ask = self.plan.write_set().any(|replica| replies.is_open(replica.node));
        let is_waiting = self.plan.write_set().any(|replica| replies.is_asked(replica.node));

        match replies.decision() {
            // Fewer than a majority have replied. Ask another replica for each one that has failed.
            Decision::Undecided => self.ask_needed_replicas(actions),
            // A majority has replied, but its copies differ.
            Decision::Satisfied if has_more_to_ask => self.ask_remaining_replicas(now, actions),
            // Wait for the outstanding replies, even if they cannot complete a majority. The failed replicas may have
            // left the cluster, and a remaining replica can then report that the key has moved.
            _ if is_waiting => {}
            Decision::Satisfied => self.forward(now, actions),
            Decision::Impossible => self.fail(now, actions),
        }
    }

    /// Fetches the object with this digest from a replica that has it.
    fn fetch(&mut self, digest: u64, now: Now, actions: &mut RegisterActions) {
        let RegisterPhase::Agreeing(agreement) = &mut self.phase else { return };
        if agreement.fetching.is_some() {
            return;
        }

        let holder = agreement.copies.iter().find(|(node, copy)| *node != self.plan.this && *copy == Some(digest));
        let Some(&(to, _)) = holder else { return self.forward(now, actions) };
        agreement.fetching = Some(to);

        let request = ReplicaRequest::Read { key: self.request.key.clone(), want: ReplyContent::Object };
        actions.push(RegisterAction::Send { step: self.step, to, request, deadline: self.request.deadline });
    }

    /// Read repair: sends the majority's version to the replicas that have reported another one. A replica whose
    /// version is later ignores it.
    fn repair_other_copies(&self, digest: u64, envelope: &Bytes, actions: &mut RegisterActions) {
        let RegisterPhase::Agreeing(agreement) = &self.phase else { return };

        for &(node, copy) in &agreement.copies {
            if copy == Some(digest) {
                continue;
            }

            if node == self.plan.this {
                actions.push(RegisterAction::LearnHere(envelope.clone()));
            } else {
                let message = RegisterMessage::Learn { key: self.request.key.clone(), object: envelope.clone() };
                self.send(node, message, actions);
            }
        }
    }

    fn answer_read(&mut self, object: Object, votes: &Quorum, actions: &mut RegisterActions) {
        assert_eq!(votes.decision(), Decision::Satisfied, "invariant: a majority has the version of a read (L1)");

        if let Some(version) = object.register() {
            // This node's store remembers how far the key has got, for later requests. Round 0 means that no leader has
            // confirmed the version as the latest.
            actions.push(RegisterAction::NoteVersion { dot: version.dot, confirmed_in: Round(0) });
        }

        let answer = ReadAnswer {
            object: Box::new(object),
            acks: votes.acked(),
            n: votes.n(),
            sloppy: false,
            // This refers only to the replicas in `votes`.
            is_unanimous: true,
            store: None,
        };
        self.answer(Ok(RegisterAnswer::Read(answer)), actions);
    }
}

//! A read without the leader: a majority of the replicas that hold the same version.
//!
//! What a majority has on disk cannot be replaced by an older version any more, so it is a valid answer, although some
//! replica may have a newer one already. If the copies differ, the leader decides.

use bytes::Bytes;
use rondo_ring::NodeId;
use rondo_storage::versions::{Object, Round};
use smallvec::SmallVec;

use super::{Register, RegisterAction, RegisterActions, RegisterAnswer, RegisterEvent, RegisterMessage, Step};
use crate::Now;
use crate::answer::ReadAnswer;
use crate::message::{ReplicaReply, ReplicaRequest, ReplicaValue, Want};
use crate::quorum::{Decision, Quorum};

/// What one replica holds: the digest of its version, or `None` if it has nothing.
type Copy = Option<u64>;

/// The replicas that were asked, and what they hold.
#[derive(Debug)]
pub(super) struct Agreement {
    /// The votes needed. None are cast.
    needed: Quorum,
    /// Which replicas were asked, have answered or have failed.
    asked: Quorum,
    copies: SmallVec<(NodeId, Copy), 7>,
    /// The versions that were received, each with its digest.
    objects: SmallVec<(u64, Bytes), 1>,
    /// The replica that was asked for the object behind its digest.
    fetching: Option<NodeId>,
}

impl Agreement {
    fn new(needed: Quorum) -> Self {
        Self { asked: needed.clone(), needed, copies: SmallVec::new(), objects: SmallVec::new(), fetching: None }
    }

    /// The votes for this copy.
    fn votes(&self, copy: Copy) -> Quorum {
        let mut votes = self.needed.clone();
        self.copies.iter().filter(|(_, held)| *held == copy).for_each(|(node, _)| votes.ack(*node));
        votes
    }

    /// The copy on which a majority agrees, and the votes for it.
    fn agreed(&self) -> Option<(Copy, Quorum)> {
        let mut votes = self.copies.iter().map(|(_, copy)| (*copy, self.votes(*copy)));
        votes.find(|(_, votes)| votes.decision() == Decision::Satisfied)
    }

    /// The votes for the copy that most replicas have.
    pub(super) fn best(&self) -> Quorum {
        let votes = self.copies.iter().map(|(_, copy)| self.votes(*copy));
        votes.max_by_key(Quorum::acked).unwrap_or_else(|| self.needed.clone())
    }

    fn object(&self, digest: u64) -> Option<Bytes> {
        self.objects.iter().find(|(known, _)| *known == digest).map(|(_, object)| object.clone())
    }

    /// Records what a replica holds. `None`: it has no vote at the moment.
    fn add(&mut self, node: NodeId, value: Option<ReplicaValue>) {
        self.fetching = self.fetching.filter(|fetching| *fetching != node);
        self.copies.retain(|(known, _)| *known != node);
        let copy = match value {
            Some(ReplicaValue::Missing) => None,
            Some(ReplicaValue::Digest(digest)) => Some(digest),
            Some(ReplicaValue::Object(object)) if Object::digest(&object).is_some() => {
                let digest = Object::digest(&object);
                self.objects.extend(digest.map(|digest| (digest, object)));
                digest
            }
            Some(ReplicaValue::Object(_) | ReplicaValue::Unknown(_)) | None => return self.asked.fail(node),
        };
        self.asked.ack(node);
        self.copies.push((node, copy));
    }
}

impl Register {
    pub(super) fn begin_agreement(&mut self, now: Now, actions: &mut RegisterActions) {
        self.enter(Step::Agreeing(Agreement::new(self.plan.quorum.clone())));
        self.ask_for_copies(Quorum::wants, actions);
        self.wake_for_late(now, actions);
    }

    pub(super) fn wake_for_late(&self, now: Now, actions: &mut RegisterActions) {
        let late_at = now + self.timers.late_after(&self.plan.scope.view);
        actions.push(RegisterAction::WakeAt(late_at.min(self.request.deadline)));
    }

    /// Asks the replicas that are chosen, nearest first. The first of all is asked for the object, the others for digests.
    fn ask_for_copies(&mut self, is_chosen: impl Fn(&Quorum, NodeId) -> bool, actions: &mut RegisterActions) {
        let Step::Agreeing(agreement) = &mut self.step else { return };
        for node in self.plan.write_set().map(|replica| replica.node) {
            if !is_chosen(&agreement.asked, node) {
                continue;
            }
            agreement.asked.ask(node);
            actions.push(if node == self.plan.this {
                RegisterAction::ReadHere(self.number)
            } else {
                let want = if actions.is_empty() && agreement.copies.is_empty() { Want::Object } else { Want::Digest };
                let request = ReplicaRequest::Read { key: self.request.key.clone(), want };
                RegisterAction::Send { step: self.number, to: node, request, deadline: self.request.deadline }
            });
        }
    }

    pub(super) fn on_agreement_event(&mut self, event: RegisterEvent, now: Now, actions: &mut RegisterActions) {
        let Step::Agreeing(agreement) = &mut self.step else { return };
        let this = self.plan.this;
        let (node, value) = match event {
            RegisterEvent::Wake => return self.on_late_copies(now, actions),
            RegisterEvent::ReadHere(stored) => (this, stored.map(|stored| ReplicaValue::of(stored, Want::Object))),
            RegisterEvent::Reply { from, result: Ok(ReplicaReply::Value(value)) } => (from, Some(value)),
            RegisterEvent::Reply { from, .. } => (from, None),
            _ => return,
        };
        agreement.add(node, value);
        self.check_agreement(now, actions);
    }

    /// A replica is late. The others are asked as well. If enough have answered by then, the leader is.
    fn on_late_copies(&mut self, now: Now, actions: &mut RegisterActions) {
        let Step::Agreeing(agreement) = &self.step else { return };
        match agreement.asked.decision() {
            Decision::Satisfied => self.forward(now, actions),
            Decision::Impossible => self.fail(now, actions),
            Decision::Undecided => {
                self.ask_for_copies(Quorum::is_open, actions);
                self.wake_for_late(now, actions);
            }
        }
    }

    fn check_agreement(&mut self, now: Now, actions: &mut RegisterActions) {
        let Step::Agreeing(agreement) = &self.step else { return };
        let Some((copy, votes)) = agreement.agreed() else { return self.on_different_copies(now, actions) };
        let Some(digest) = copy else { return self.answer_read(Object::default(), &votes, actions) };
        let Some(envelope) = agreement.object(digest) else { return self.fetch(digest, now, actions) };
        match Object::decode(&envelope) {
            Ok(object) => {
                self.teach(digest, &envelope, actions);
                self.answer_read(object.into_register(), &votes, actions);
            }
            Err(_) => self.forward(now, actions),
        }
    }

    fn on_different_copies(&mut self, now: Now, actions: &mut RegisterActions) {
        let Step::Agreeing(agreement) = &self.step else { return };
        let any =
            |is: fn(&Quorum, NodeId) -> bool| self.plan.write_set().any(|replica| is(&agreement.asked, replica.node));
        let (is_more_to_ask, is_waiting) = (any(Quorum::is_open), any(Quorum::is_asked));
        match agreement.asked.decision() {
            Decision::Undecided => self.ask_for_copies(Quorum::wants, actions),
            Decision::Satisfied if is_more_to_ask => {
                self.ask_for_copies(Quorum::is_open, actions);
                self.wake_for_late(now, actions);
            }
            // Even without a majority: the others may have left, and the last replica knows who has the key now.
            _ if is_waiting => {}
            Decision::Impossible => self.fail(now, actions),
            Decision::Satisfied => self.forward(now, actions),
        }
    }

    /// Fetches the object behind a digest from a replica that has it.
    fn fetch(&mut self, digest: u64, now: Now, actions: &mut RegisterActions) {
        let Step::Agreeing(agreement) = &mut self.step else { return };
        if agreement.fetching.is_some() {
            return;
        }
        let others = agreement.copies.iter().filter(|(node, _)| *node != self.plan.this);
        let holder = others.filter(|(_, copy)| *copy == Some(digest)).map(|(node, _)| *node).next();
        let Some(to) = holder else { return self.forward(now, actions) };
        agreement.fetching = holder;
        let request = ReplicaRequest::Read { key: self.request.key.clone(), want: Want::Object };
        actions.push(RegisterAction::Send { step: self.number, to, request, deadline: self.request.deadline });
    }

    /// Sends the version of the majority to the replicas that hold another one. A later one stays.
    fn teach(&self, digest: u64, envelope: &Bytes, actions: &mut RegisterActions) {
        let Step::Agreeing(agreement) = &self.step else { return };
        for (node, _) in agreement.copies.iter().filter(|(_, copy)| *copy != Some(digest)) {
            if *node == self.plan.this {
                actions.push(RegisterAction::LearnHere(envelope.clone()));
            } else {
                let (key, object) = (self.request.key.clone(), envelope.clone());
                self.send(*node, RegisterMessage::Learn { key, object }, actions);
            }
        }
    }

    fn answer_read(&mut self, object: Object, votes: &Quorum, actions: &mut RegisterActions) {
        assert_eq!(votes.decision(), Decision::Satisfied, "invariant: a majority has the version of a read (L1)");
        if let Some(version) = object.register() {
            actions.push(RegisterAction::NoteVersion { dot: version.dot, confirmed_in: Round(0) });
        }
        let answer = ReadAnswer {
            object: Box::new(object),
            acks: votes.acked(),
            n: votes.n(),
            sloppy: false,
            is_unanimous: true,
            store: None,
        };
        self.answer(Ok(RegisterAnswer::Read(answer)), actions);
    }
}

//! Writes of linearizable buckets: those that this node makes as the leader, and those that another leader sends.
//!
//! The leader judges a request on its own copy of the key, under the key's lock. It may do so if it wrote that copy in its
//! present round. Otherwise an earlier leader may have written a later version, so a majority must be asked first: the
//! first touch of a key in a round.

use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::{Epoch, ReplicationFactor};
use rondo_simulation::mutant;
use smallvec::SmallVec;

use super::buckets::generations::Writer;
use super::directory::disk_space::AllowedWrites;
use super::merge::Sender;
use super::partitions::merkle::ReplacedRow;
use super::rows::index::{IndexChange, IndexEntries};
use super::scan::IoMode;
use super::status::add_one;
use super::write::{Cause, KeyAccess, Memory, QueuedRow, StoredState, digest_of};
use super::{Change, Inner, Registers, StoreError, WriteCallback};
use crate::Key;
use crate::engine::Durability;
use crate::versions::document::DocumentError;
use crate::versions::register::{Bounds, number_text};
use crate::versions::{
    ActorId, CausalContext, Conflict, Dot, ETag, Generation, Metadata, Object, PastWrite, Receipt, Round, Sibling,
};

/// What a client wants from a register.
#[derive(Clone, Debug)]
pub enum Operation {
    /// The present value.
    Read,
    /// The present value, and let all owners that can be reached have it. For anti-entropy.
    Settle,
    /// A write or a delete. Its context, if it has one, must cover the present version.
    Write(Box<Change>),
    /// Add to the number that the register holds, if the sum is within the bounds. The change has the metadata; its value is
    /// not used. If it has an edit, that makes the addition.
    Add(i64, Bounds, Box<Change>),
}

impl Operation {
    /// Whether the operation can change the register.
    pub fn writes(&self) -> bool {
        matches!(self, Self::Write(_) | Self::Add(..))
    }

    /// Whether its client has said that an earlier attempt may have been carried out, or has named a series. Both need
    /// cluster version 8.
    pub fn is_marked(&self) -> bool {
        matches!(self, Self::Write(change) | Self::Add(.., change) if change.attempt.is_repeated || change.attempt.series.is_some())
    }
}

/// A request for the leader.
#[derive(Clone, Debug)]
pub struct Proposal {
    /// The key.
    pub key: Key,
    /// N of the bucket.
    pub n: ReplicationFactor,
    /// What to do.
    pub operation: Operation,
    /// If the request was attempted before: a counter that the key had reached by then. If the attempt has written a version,
    /// that has a higher one.
    pub attempted_after: Option<u64>,
}

/// What a majority of the owners holds of a key that the leader touches for the first time.
#[derive(Clone, Debug)]
pub struct Consulted {
    /// The round that they have promised.
    pub round: Round,
    /// The greatest version, as an envelope. `None` if none of them has the key.
    pub greatest: Option<Bytes>,
    /// Whether all of them hold the same as this node, which had this digest ([`StoreError::FirstTouch`]).
    pub agree_with: Option<Option<u64>>,
}

/// The leader's decision on a request.
#[derive(Clone, Debug, PartialEq)]
pub enum Judgement {
    /// The register is as in [`Proposed::object`].
    Read,
    /// The write was carried out, now or by an earlier attempt.
    Written {
        /// The name of the version.
        dot: Dot,
        /// The new number after an addition.
        sum: Option<i64>,
    },
    /// The condition does not hold, or there is a later version than the client has seen. Nothing was written.
    Refused {
        /// The ETag of the present value.
        etag: Option<ETag>,
        /// The context of the present version.
        context: CausalContext,
    },
    /// The value is not a whole number, or the sum is out of range. Nothing was written.
    NotANumber,
    /// The edit of the JSON is not possible, or the sum is out of bounds. Nothing was written.
    Invalid(DocumentError),
}

/// The answer to a request, and what must be true before the client may get it.
#[derive(Clone, Debug)]
pub struct Proposed {
    /// The decision.
    pub judgement: Judgement,
    /// The version that it is based on. `None` if the key was never written.
    pub object: Option<Bytes>,
    /// Whether a majority has this version already. Otherwise a majority must accept it first.
    pub is_decided: bool,
    /// The round in which to send it.
    pub round: Round,
}

impl Proposal {
    fn change(&self) -> Option<&Change> {
        match &self.operation {
            Operation::Read | Operation::Settle => None,
            Operation::Write(change) | Operation::Add(.., change) => Some(change),
        }
    }
}

/// What the leader has of a key.
struct Held {
    envelope: Option<Bytes>,
    object: Object,
    queued_write: Option<(u64, Durability)>,
}

impl Held {
    fn of(state: StoredState, generation: Generation) -> Result<Self, StoreError> {
        match state {
            StoredState::Nothing => Ok(Self { envelope: None, object: Object::empty(generation), queued_write: None }),
            StoredState::Found { envelope, object, queued_write, .. } => {
                Ok(Self { envelope: Some(envelope), object, queued_write })
            }
            StoredState::Unreadable => Err(StoreError::Damaged),
        }
    }

    fn replaced(&self) -> ReplacedRow {
        self.envelope.as_ref().map_or(ReplacedRow::Nothing, |envelope| digest_of(envelope))
    }

    fn round(&self) -> Option<Round> {
        self.object.register().map(|version| Round::of(version.dot))
    }
}

impl Registers<'_> {
    /// Carries out a request as the leader of the key (S8). `consulted` is needed after a [`StoreError::FirstTouch`]. See
    /// [`update`](crate::store::Store::update) for `planned`, `mode` and `claim`.
    ///
    /// # Errors
    /// [`StoreError::NotLeader`], with the round that this node has promised: first get the promise of a majority, and
    /// call [`lead`](Self::lead).
    pub fn propose(
        &self,
        proposal: &Proposal,
        consulted: Option<&Consulted>,
        planned: Epoch,
        mode: IoMode,
        claim: impl FnOnce() -> Option<WriteCallback>,
    ) -> Result<Proposed, StoreError> {
        let (inner, key) = (self.inner, &proposal.key);
        inner.check_space(AllowedWrites::for_values(proposal.change().map(|change| &change.value)))?;
        let serving = inner.serving.get().ok_or(StoreError::NotBegun)?;
        let (access, state) = inner.admit(key, Writer::Leader(proposal.n), None, planned, mode)?;
        if !inner.eligibility.covers(key.token()) {
            return Err(StoreError::Distrusted);
        }
        let round =
            serving.rounds.led(serving.rounds.group(key.token(), proposal.n), planned, access.session.generation)?;
        let held = Held::of(state, access.gate.generation())?;
        if inner.engine.generation() != access.session.generation {
            // A write has failed since. It may have been the latest version of this key.
            return Err(StoreError::NotLeader(round));
        }
        if held.round() == Some(round) || mutant("judges alone") {
            return inner.decide(access, proposal, round, held, None, claim);
        }
        let digest = held.envelope.as_ref().and_then(|envelope| Object::digest(envelope));
        let consulted = consulted.filter(|consulted| consulted.round == round);
        let consulted = consulted.ok_or(StoreError::FirstTouch { round, digest })?;
        inner.decide(access, proposal, round, held, Some((consulted, digest)), claim)
    }

    /// Writes a version that the leader of a round sends, unless a later one is here. See [`update`](crate::store::Store::update) for the
    /// other arguments.
    ///
    /// # Errors
    /// [`StoreError::NotPromised`]: first call [`promise`](Self::promise).
    #[allow(clippy::too_many_arguments, reason = "the parts of one message, and how to carry it out")]
    pub fn accept(
        &self,
        key: &Key,
        n: ReplicationFactor,
        round: Round,
        object: &Bytes,
        durability: Durability,
        planned: Epoch,
        mode: IoMode,
        claim: impl FnOnce() -> Option<WriteCallback>,
    ) -> Result<(), StoreError> {
        self.inner.merge(key, object, Sender::Leader { n, round }, durability, planned, mode, |_| claim()).map(drop)
    }
}

impl Inner {
    fn decide(
        self: &Arc<Self>,
        access: KeyAccess<'_>,
        proposal: &Proposal,
        round: Round,
        held: Held,
        first_touch: Option<(&Consulted, Option<u64>)>,
        claim: impl FnOnce() -> Option<WriteCallback>,
    ) -> Result<Proposed, StoreError> {
        let mut current = held.object.clone();
        let (is_time_unknown, now_us) = (self.clock.is_unknown(), self.clock.now_us());
        if let Some(greatest) = first_touch.and_then(|(consulted, _)| consulted.greatest.as_ref()) {
            current.merge(Object::decode(greatest)?);
        }
        access.gate.check(Writer::Leader(proposal.n), Some(current.generation))?;
        let mut current = current.into_register();
        // A partition has changed hands, and its new owners did not know how far the rounds had come.
        if let Some(later) = current.register().map(|version| Round::of(version.dot)).filter(|later| *later > round) {
            return Err(StoreError::Outvoted(later));
        }
        let expires = current.register().is_some_and(|version| version.metadata.expires_us != 0);
        if is_time_unknown && proposal.change().is_some_and(|change| expires || change.ttl.is_some()) {
            return Err(StoreError::UnknownTime);
        }
        let mut memory = proposal.change().map(|_| self.memory(&proposal.key, &current, now_us));
        let verdict = match proposal.change().zip(memory.as_mut()) {
            Some((change, memory)) => judge(proposal, change, &current, memory, now_us, self.clock.latest_us(now_us))?,
            None => Verdict::Keep(Judgement::Read),
        };
        let mut memory = memory.filter(|_| self.keeps_receipts(&current));
        let is_renewed = matches!(verdict, Verdict::Rewrite(..)) && proposal.change().is_some_and(Change::renews);
        let done = claim().ok_or(StoreError::GivenUp)?;
        // An earlier attempt may be on a minority of the owners. After this answer it must not come back, so a majority has
        // to get a later version.
        let has_rival =
            proposal.change().is_some_and(|it| it.attempt.is_repeated || proposal.attempted_after.is_some());
        let agreed = !has_rival && first_touch.is_some_and(|(consulted, digest)| consulted.agree_with == Some(digest));
        let (judgement, written) = match verdict {
            Verdict::Write(value) => (None, self.new_version(proposal, &current, value, now_us)),
            // It gets a new dot, as every write does, but keeps its name.
            Verdict::Rewrite(version, judgement) => (Some(judgement), Some(*version)),
            Verdict::Keep(judgement) if agreed => {
                done(Ok(()));
                return Ok(Proposed { judgement, object: held.envelope, is_decided: true, round });
            }
            Verdict::Keep(judgement) if first_touch.is_none() => {
                let object = self.write_again(access, proposal, held, done)?;
                return Ok(Proposed { judgement, object: Some(object), is_decided: false, round });
            }
            // The version may be one that an earlier leader could not complete. It becomes one of this round.
            Verdict::Keep(judgement) => {
                let nothing = Sibling { dot: Round(0).dot(0), value: None, metadata: Metadata::default() };
                (Some(judgement), current.register().cloned().or(has_rival.then_some(nothing)))
            }
        };
        let Some(mut version) = written else {
            done(Ok(()));
            let judgement = judgement.unwrap_or(Judgement::Read);
            return Ok(Proposed { judgement, object: None, is_decided: true, round });
        };
        version.dot = self.next_dot(proposal, round, &current)?;
        if let Some((memory, change)) = memory.as_mut().zip(proposal.change()).filter(|_| is_renewed) {
            // A repetition rewrites the version too, but keeps the receipt of its first attempt.
            if memory.receipts.of(change.metadata.write_id).is_none() {
                memory.note(change, version.dot, None);
            }
        }
        let judgement = sign(proposal, &mut version, judgement, memory, &mut current);
        current.update(&current.context.clone(), version);
        let object = self.write_version(access, proposal, &held, &current, done)?;
        Ok(Proposed { judgement, object: Some(object), is_decided: false, round })
    }

    /// The dot is above the `current` version even if voters with old disks have given this round to another leader as well.
    fn next_dot(&self, proposal: &Proposal, round: Round, current: &Object) -> Result<Dot, StoreError> {
        let (key, serving) = (&proposal.key, self.serving.get().ok_or(StoreError::NotBegun)?);
        let stable = serving.stable.of(key).seen.highest(ActorId::REGISTER);
        let above = stable.max(current.register().map_or(0, |version| version.dot.counter));
        Ok(round.dot(serving.rounds.next(serving.rounds.group(key.token(), proposal.n), round, above)?))
    }

    /// Replaces what is held here by the object, and returns its envelope.
    fn write_version(
        self: &Arc<Self>,
        access: KeyAccess<'_>,
        proposal: &Proposal,
        held: &Held,
        object: &Object,
        done: WriteCallback,
    ) -> Result<Bytes, StoreError> {
        let (key, replaced, before) = (&proposal.key, held.replaced(), IndexEntries::of(&held.object));
        let mut index = IndexChange { before: Some(before), after: IndexEntries::of(object) };
        index.forget_unless(self.eligibility.covers(key.token()));
        let (object, durability) = (object.encode(), proposal.durability());
        let row = QueuedRow {
            replaced,
            object: object.clone(),
            durability,
            hints: SmallVec::new(),
            index,
            cause: Cause::Write,
        };
        self.commit(access, key, row, done)?;
        add_one(&self.counters.updates);
        Ok(object)
    }

    /// Calls `done` once the version that is held here is durable.
    fn write_again(
        self: &Arc<Self>,
        access: KeyAccess<'_>,
        proposal: &Proposal,
        held: Held,
        done: WriteCallback,
    ) -> Result<Bytes, StoreError> {
        let durability = proposal.durability();
        let Some(object) = held.envelope.clone() else { return Err(StoreError::NotLeader(Round(0))) };
        if let Err(done) = self.wait_for(&access, held.queued_write, durability, done) {
            let entries = IndexEntries::of(&held.object);
            let index = IndexChange { before: Some(entries.clone()), after: entries };
            let (replaced, hints) = (held.replaced(), SmallVec::new());
            let row = QueuedRow { replaced, object: object.clone(), durability, hints, index, cause: Cause::Write };
            self.commit(access, &proposal.key, row, done)?;
        }
        Ok(object)
    }

    /// The version that a write makes. Its dot follows later.
    fn new_version(&self, proposal: &Proposal, current: &Object, value: NewValue, now_us: u64) -> Option<Sibling> {
        let change = proposal.change()?;
        let (value, sum) = match value {
            NewValue::Sent => (change.value.clone(), None),
            NewValue::Sum(sum) => (Some(number_text(sum)), Some(sum)),
            NewValue::Edited(json, sum) => (Some(json), sum),
        };
        let earlier = current.register().filter(|_| !self.keeps_receipts(current));
        let earlier = earlier.map_or(&[][..], |version| &version.metadata.past_writes);
        let write = PastWrite { id: change.metadata.write_id, counter: 0, sum, at_ms: now_us / 1_000 };
        let past_writes = PastWrite::remember(earlier, write);
        let expires_us =
            change.ttl.filter(|_| value.is_some()).map_or(0, |ttl| ttl.after(self.clock.latest_us(now_us)));
        let mut metadata =
            Metadata { modified_us: now_us, expires_us, write_id: 0, past_writes, ..change.metadata.clone() };
        if let (Some(edit), Some(before)) = (&change.edit, current.live(now_us).next()) {
            metadata.user.clone_from(&before.metadata.user);
            metadata.expires_us = if edit.keeps_lifetime { before.metadata.expires_us } else { expires_us };
        }
        Some(Sibling { dot: Round(0).dot(0), value, metadata })
    }
}

impl Proposal {
    fn durability(&self) -> Durability {
        self.change().map_or(Durability::Fsync, |change| change.durability)
    }
}

enum Verdict {
    Write(NewValue),
    /// The present version, with a new lifetime or with other receipts.
    Rewrite(Box<Sibling>, Judgement),
    Keep(Judgement),
}

enum NewValue {
    /// The value of the change.
    Sent,
    Sum(i64),
    /// JSON after an edit, and the sum if that was an increment.
    Edited(Bytes, Option<i64>),
}

/// Completes a version that has its dot, and stores the receipts in its object. Without a judgement, the version is that of
/// the request.
fn sign(
    proposal: &Proposal,
    version: &mut Sibling,
    judgement: Option<Judgement>,
    mut memory: Option<Memory>,
    object: &mut Object,
) -> Judgement {
    let judgement = judgement.unwrap_or_else(|| {
        let own = version.metadata.past_writes.last_mut().expect("invariant: a new version names its write");
        own.counter = version.dot.counter;
        if let Some((memory, change)) = memory.as_mut().zip(proposal.change()) {
            memory.note(change, version.dot, own.sum);
        }
        Judgement::Written { dot: version.dot, sum: own.sum }
    });
    memory.iter().for_each(|memory| object.set_receipts(&memory.receipts));
    judgement
}

/// Decides what a write does to the register. A new lifetime counts from `latest_us`.
fn judge(
    proposal: &Proposal,
    change: &Change,
    current: &Object,
    memory: &mut Memory,
    now_us: u64,
    latest_us: u64,
) -> Result<Verdict, StoreError> {
    let (version, id) = (current.register(), change.metadata.write_id);
    let is_done = |earlier: &Receipt| proposal.attempted_after.is_some() || !change.renews_again(current, earlier);
    let is_recalled = !(change.renews() && mutant("recalls no renewal"));
    if let Some(earlier) = memory.recall(change)?.filter(|earlier| is_recalled && is_done(earlier)) {
        let renewed = version.filter(|version| change.renews() && earlier.follows(version));
        let judgement = Judgement::Written { dot: renewed.map_or(earlier.dot, Sibling::name), sum: earlier.sum };
        let Some(version) = version.filter(|_| change.attempt.is_repeated) else { return Ok(Verdict::Keep(judgement)) };
        memory.note_repetition(earlier);
        return Ok(Verdict::Rewrite(Box::new(version.clone()), judgement));
    }
    if memory.receipts.has_other_content(id) {
        return Err(StoreError::IdempotencyKeyReused);
    }
    if proposal.attempted_after.is_some_and(|after| memory.receipts.may_lack_after(id, after)) {
        return Err(StoreError::OutcomeForgotten);
    }
    let is_current = |seen: &CausalContext| current.is_register_as_seen(seen);
    let holds = change.condition.as_ref().is_none_or(|one| one.holds(current, now_us, Conflict::Siblings))
        && change.context.as_ref().is_none_or(is_current);
    if !holds {
        let (etag, context) = (current.etag(now_us, Conflict::Siblings), current.context.clone());
        return Ok(Verdict::Keep(Judgement::Refused { etag, context }));
    }
    if let Some(mut version) = version.filter(|_| change.renews()).cloned() {
        version.metadata.expires_us = change.expires_us(latest_us);
        let judgement = Judgement::Written { dot: version.name(), sum: None };
        return Ok(Verdict::Rewrite(Box::new(version), judgement));
    }
    Ok(new_value(&proposal.operation, change, current, now_us))
}

/// Computes the value of a write whose conditions hold.
fn new_value(operation: &Operation, change: &Change, current: &Object, now_us: u64) -> Verdict {
    let value = match (&change.edit, operation) {
        (Some(edit), _) => match edit.applied_to(current.live(now_us).next().and_then(|it| it.value.as_deref())) {
            Ok((json, sum)) => NewValue::Edited(json, sum),
            Err(error) => return Verdict::Keep(Judgement::Invalid(error)),
        },
        (None, Operation::Add(summand, ..)) => match current.number(now_us).and_then(|it| it.checked_add(*summand)) {
            Some(sum) => NewValue::Sum(sum),
            None => return Verdict::Keep(Judgement::NotANumber),
        },
        (None, _) => NewValue::Sent,
    };
    match (operation, &value) {
        (Operation::Add(_, bounds, _), NewValue::Sum(sum) | NewValue::Edited(_, Some(sum)))
            if !bounds.allow(*sum) && !mutant("ignores bounds") =>
        {
            Verdict::Keep(Judgement::Invalid(DocumentError::OutOfBounds(*sum)))
        }
        _ => Verdict::Write(value),
    }
}

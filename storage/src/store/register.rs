//! Writes of linearizable buckets: those that this node makes as the leader, and those that another leader sends.
//!
//! The leader [judges](evaluate) a request on its own copy of the key, under the key's lock. It may do so if it wrote that copy in its
//! present round. Otherwise an earlier leader may have written a later version, so a majority must be asked first: the
//! first touch of a key in a round.

pub(super) mod snapshot;
mod waiters;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use rondo_ring::{Epoch, ReplicationFactor};
use rondo_simulation::mutant;
use smallvec::SmallVec;

use super::buckets::generations::Writer;
use super::directory::disk_space::AllowedWrites;
use super::facts::Knowledge;
use super::merge::Space;
use super::partitions::merkle::ReplacedRow;
use super::rounds::{LatestVersions, Leases};
use super::rows::index::{IndexChange, IndexEntries};
use super::rows::large_json::Sent;
use super::scan::IoMode;
use super::status::add_one;
use super::write::{Cause, KeyAccess, QueuedRow, StoredState, digest_of};
use super::{Change, Registers, Store, StoreCore, StoreError, WriteCallback};
use crate::Key;
use crate::engine::Durability;
use crate::versions::row::Sender;
use crate::versions::row::register::{Kept, Operation, RegisterOutcome, Verdict, evaluate};
use crate::versions::{ActorId, Dot, Generation, Object, Round};

use waiters::Waiters;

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

/// What a majority of the replicas holds of a key that the leader touches for the first time.
#[derive(Clone, Debug)]
pub struct Consulted {
    /// The round that they have promised.
    pub round: Round,
    /// The greatest version, as an envelope. `None` if none of them has the key.
    pub greatest: Option<Bytes>,
    /// Whether all of them hold the same as this node, which had this digest ([`StoreError::FirstTouch`]).
    pub agree_with: Option<Option<u64>>,
}

/// The answer to a request, and what must be true before the client may get it.
#[derive(Clone, Debug)]
pub struct Proposed {
    /// The decision.
    pub outcome: RegisterOutcome,
    /// The version that it is based on. `None` if the key was never written.
    pub object: Option<Bytes>,
    /// Whether a majority has this version already. Otherwise a majority must accept it first.
    pub is_decided: bool,
    /// The dot of the version, if an earlier request of this round has written it. Then the other replicas most likely have it, and
    /// need only [confirm](Registers::confirm) that.
    pub kept: Option<Dot>,
    /// The round in which to send it.
    pub round: Round,
}

impl Proposed {
    fn decided(outcome: RegisterOutcome, object: Option<Bytes>, round: Round) -> Self {
        Self { outcome, object, is_decided: true, kept: None, round }
    }
}

impl Proposal {
    fn change(&self) -> Option<&Change> {
        self.operation.change()
    }

    /// Even the intent of a check or a delete makes the replicas store the present value again.
    fn room(&self) -> AllowedWrites {
        match self.operation {
            Operation::Prepare(_) => AllowedWrites::Everything,
            // These only finish what was admitted before. Refusing them would leave the key unreadable.
            Operation::Read | Operation::Resolve(_) => AllowedWrites::Nothing,
            _ => AllowedWrites::for_values(self.change().map(|change| &change.value)),
        }
    }

    fn durability(&self) -> Durability {
        self.change().map_or(Durability::Fsync, |change| change.durability)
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
            StoredState::Unreadable | StoredState::Head(_) => Err(StoreError::Damaged),
        }
    }

    fn replaced(&self) -> ReplacedRow {
        self.envelope.as_ref().map_or(ReplacedRow::Nothing, |envelope| digest_of(envelope))
    }

    fn round(&self) -> Option<Round> {
        self.object.register().map(|version| Round::of(version.dot))
    }
}

/// What this node keeps in memory for registers. The promises are kept by partition, in [`Rounds`](super::rounds::Rounds).
#[derive(Default)]
pub(super) struct RegisterState {
    leases: Leases,
    latest_versions: LatestVersions,
    waiters: Waiters,
    /// The number of [`RegisterSnapshot`](snapshot::RegisterSnapshot)s that exist.
    snapshots: AtomicU64,
}

impl RegisterState {
    /// Whether a backup holds a snapshot of the registers.
    pub(super) fn has_snapshots(&self) -> bool {
        self.snapshots.load(Ordering::SeqCst) > 0
    }

    /// Called when a linearizable bucket changes its generation or its mode.
    pub(super) fn forget_latest_versions(&self) {
        self.latest_versions.clear();
    }
}

impl Store {
    /// See [`Registers`].
    pub fn registers(&self) -> Registers<'_> {
        let state = &self.core.registers;
        Registers { leases: &state.leases, latest: &state.latest_versions, core: &self.core }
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
        let (core, key) = (self.core, &proposal.key);
        core.check_space(proposal.room())?;
        let serving = core.serving()?;
        let (access, state) = core.admit(key, Writer::Leader(proposal.n), None, planned, mode)?;
        if let Some(change) = proposal.change() {
            access.gate.check_author(&change.metadata)?;
        }
        access.room.set(proposal.room());
        core.recovery.troubled.check_json(&access, key, &state, Sent::Change(proposal.change()), mode)?;
        if !core.recovery.eligibility.covers_bucket(key.token(), || proposal.n.get()) {
            return Err(StoreError::Distrusted);
        }
        let round =
            serving.rounds.led(serving.rounds.group(key.token(), proposal.n), planned, access.session.generation)?;

        // Each N has its own rounds. After a conversion to another N, fencing tokens would otherwise go back.
        if round < access.gate.rule.first_round && !mutant("converts to lower rounds") {
            return Err(StoreError::Outvoted(access.gate.rule.first_round));
        }

        let held = Held::of(state, access.gate.generation())?;
        if core.engine.generation() != access.session.generation {
            // A write has failed since. It may have been the latest version of this key.
            return Err(StoreError::NotLeader(round));
        }
        if held.round() == Some(round) || mutant("judges alone") {
            return core.decide(access, proposal, round, held, None, claim);
        }
        let digest = held.envelope.as_ref().and_then(|envelope| Object::digest(envelope));
        let consulted = consulted.filter(|consulted| consulted.round == round);
        let consulted = consulted.ok_or(StoreError::FirstTouch { round, digest })?;
        core.decide(access, proposal, round, held, Some((consulted, digest)), claim)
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
        let from = (Sender::Leader { n, round }, Cause::Write, Space::Free);
        self.core.merge(key, object, None, from, durability, planned, mode, |_| claim()).map(drop)
    }

    /// Like [`accept`](Self::accept), even if the free space is below the reserve.
    #[allow(clippy::too_many_arguments, reason = "the parts of one message, and how to carry it out")]
    pub fn accept_into_reserve(
        &self,
        key: &Key,
        n: ReplicationFactor,
        round: Round,
        object: &Bytes,
        planned: Epoch,
        mode: IoMode,
        claim: impl FnOnce() -> Option<WriteCallback>,
    ) -> Result<(), StoreError> {
        let from = (Sender::Leader { n, round }, Cause::Write, Space::Reserve);
        self.core.merge(key, object, None, from, Durability::Fsync, planned, mode, |_| claim()).map(drop)
    }

    /// Like [`accept`](Self::accept), for a version that is here already, or was replaced by a later one.
    ///
    /// # Errors
    /// [`StoreError::Behind`] if this node lacks the version.
    #[allow(clippy::too_many_arguments, reason = "the parts of one message, and how to carry it out")]
    pub fn confirm(
        &self,
        key: &Key,
        n: ReplicationFactor,
        dot: Dot,
        durability: Durability,
        planned: Epoch,
        mode: IoMode,
        claim: impl FnOnce() -> Option<WriteCallback>,
    ) -> Result<(), StoreError> {
        let (core, behind) = (self.core, || StoreError::Behind([dot].into_iter().collect()));
        let (access, state) = core.admit(key, Writer::Leader(n), None, planned, mode)?;
        if !mutant("accepts from any leader") {
            core.serving()?.rounds.check_promise(&core.recovery.eligibility, key, n, Round::of(dot))?;
        }
        let held = Held::of(state, access.gate.generation()).map_err(|_| behind())?;
        if held.object.register().is_none_or(|version| version.dot.counter < dot.counter) {
            return Err(behind());
        }
        // A copy is less durable than any write of a client.
        let durability = if core.writes.sync_progress.has_unsynced_copies() { Durability::Fsync } else { durability };
        core.write_again(access, key, durability, held, claim().ok_or(StoreError::GivenUp)?).map(drop)
    }
}

impl StoreCore {
    fn decide(
        self: &Arc<Self>,
        access: KeyAccess<'_>,
        proposal: &Proposal,
        round: Round,
        held: Held,
        first_touch: Option<(&Consulted, Option<u64>)>,
        claim: impl FnOnce() -> Option<WriteCallback>,
    ) -> Result<Proposed, StoreError> {
        let is_latest = first_touch.is_some() || held.round() == Some(round) || mutant("judges alone");
        assert!(is_latest, "invariant: a leader decides on its own version, or on what a majority has told it (L2)");
        let mut current = held.object.clone();
        let (is_time_unknown, now_us) = (self.clock.is_unknown(), self.clock.now_us());
        if let Some(greatest) = first_touch.and_then(|(consulted, _)| consulted.greatest.as_ref()) {
            current.merge(Object::decode(greatest)?);
        }
        access.gate.check(Writer::Leader(proposal.n), Some(current.generation))?;
        let mut current = current.into_register();
        // A partition has changed hands, and its new replicas did not know how far the rounds had come.
        if let Some(later) = current.register().map(|version| Round::of(version.dot)).filter(|later| *later > round) {
            return Err(StoreError::Outvoted(later));
        }
        let expires = current.register().is_some_and(|version| version.metadata.expires_us != 0);
        if is_time_unknown && proposal.change().is_some_and(|change| expires || change.ttl.is_some()) {
            return Err(StoreError::UnknownTime);
        }
        let verdict = match proposal.operation.writes() {
            true => {
                let knowledge = Knowledge::of(self, &proposal.key)?;
                let facts = knowledge.facts(access.session, now_us);
                let verdict = evaluate(&current, &proposal.operation, proposal.attempted_after, &facts);
                self.registers
                    .waiters
                    .arbitrate(proposal, verdict.map_err(|it| self.counters.refused(it))?, || self.clock.steady())
            }
            false => Verdict::READ,
        };
        let done = claim().ok_or(StoreError::GivenUp)?;
        // An earlier attempt may be on a minority of the replicas. After this answer it must not come back, so a majority has
        // to get a later version.
        let has_competitor = proposal.change().is_some_and(|change| change.attempt.is_repeated)
            || proposal.operation.writes() && proposal.attempted_after.is_some();
        let agreed =
            !has_competitor && first_touch.is_some_and(|(consulted, digest)| consulted.agree_with == Some(digest));
        let next = match verdict {
            Verdict::Write(next) => next,
            Verdict::Keep(kept) if agreed => {
                done(Ok(()));
                return Ok(Proposed::decided(kept.outcome, held.envelope, round));
            }
            Verdict::Keep(Kept { outcome, .. }) if first_touch.is_none() => {
                let kept = held.object.register().map(|version| version.dot).filter(|dot| Round::of(*dot) == round);
                let object = self.write_again(access, &proposal.key, proposal.durability(), held, done)?;
                return Ok(Proposed { outcome, object: Some(object), is_decided: false, kept, round });
            }
            Verdict::Keep(kept) if current.register().is_none() && !has_competitor => {
                done(Ok(()));
                return Ok(Proposed::decided(kept.outcome, None, round));
            }
            // The version may be one that an earlier leader could not complete. It becomes one of this round.
            Verdict::Keep(kept) => kept.write_again(&current),
        };
        let dot = self.next_dot(proposal, round, &current)?;
        assert_eq!(Round::of(dot), round, "invariant: a leader writes only in the round that it was promised (S8)");
        let is_later = current.register().is_none_or(|version| version.dot.counter < dot.counter);
        assert!(is_later || mutant("writes below reaped registers"), "invariant: the versions of a key ascend (L7)");
        let outcome = next.write(&mut current, dot);
        let object = self.write_version(access, proposal, &held, &current, done)?;
        Ok(Proposed { outcome, object: Some(object), is_decided: false, kept: None, round })
    }

    /// The dot is above the `current` version even if voters with old disks have given this round to another leader as well.
    fn next_dot(&self, proposal: &Proposal, round: Round, current: &Object) -> Result<Dot, StoreError> {
        let (key, serving) = (&proposal.key, self.serving()?);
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
        index.forget_unless(self.recovery.eligibility.covers(key.token()));
        let cause = Cause::of_register(held.object.appearance(), object.appearance());
        let (object, durability) = (object.encode(), proposal.durability());
        let row = QueuedRow { replaced, object: object.clone(), durability, hints: SmallVec::new(), index, cause };
        self.commit(access, key, row, done)?;
        add_one(&self.counters.updates);
        Ok(object)
    }

    /// Calls `done` once the version that is held here is durable.
    fn write_again(
        self: &Arc<Self>,
        access: KeyAccess<'_>,
        key: &Key,
        durability: Durability,
        held: Held,
        done: WriteCallback,
    ) -> Result<Bytes, StoreError> {
        let Some(object) = held.envelope.clone() else { return Err(StoreError::NotLeader(Round(0))) };
        if let Err(done) = self.wait_for(&access, held.queued_write, durability, done) {
            let entries = IndexEntries::of(&held.object);
            let index = IndexChange { before: Some(entries.clone()), after: entries };
            let (replaced, hints) = (held.replaced(), SmallVec::new());
            let row = QueuedRow { replaced, object: object.clone(), durability, hints, index, cause: Cause::Upkeep };
            self.commit(access, key, row, done)?;
        }
        Ok(object)
    }
}

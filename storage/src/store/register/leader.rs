//! The leader's side of a register: it evaluates a request on its own copy of the key, under the key's lock, and writes
//! the next version locally. The coordinator then sends that version to the other replicas.
//!
//! A leader is elected for a *round*, its term number, when a majority of the replicas *promises* to refuse earlier
//! rounds. The *counter* in a version's dot is the round followed by a sequence number, written here as 5.1. A version
//! is *decided* once a majority of the replicas has it.
//!
//! The leader may rely on its copy only if it wrote that copy in its present round. Say n1 leads round 5, and has
//! version 4.7 of a key. The leader of round 4 may have written 4.8 to n2 and n3. So the *first touch* of a key in a
//! round takes two calls (L2):
//!
//! 1. [`Registers::propose`] returns [`StoreError::FirstTouch`].
//! 2. The coordinator reads the key from a majority, and calls `propose` again with the result, a [`MajorityRead`]. n1
//!    finds 4.8 in it, evaluates the request on that version, and writes 5.1.
//!
//! Later requests in round 5 find the leader's own version, and take one call.
//!
//! `propose` checks that this node may act, `decide` evaluates the request and chooses what to write, and
//! `write_version` queues the row.

use std::sync::Arc;

use bytes::Bytes;
use rondo_ring::Epoch;
use rondo_simulation::mutant;
use smallvec::SmallVec;

use super::{LeaderRequest, LeaderResponse, LocalCopy, MajorityRead};
use crate::store::buckets::generations::Writer;
use crate::store::facts::KeyKnowledge;
use crate::store::rows::index::{IndexChange, IndexEntries};
use crate::store::rows::large_json::WriteInput;
use crate::store::status::add_one;
use crate::store::write::{Cause, KeyAccess, QueuedRow};
use crate::store::{IoMode, Registers, StoreCore, StoreError, WriteCallback};
use crate::versions::row::register::{RegisterVerdict, UnchangedRegister, evaluate};
use crate::versions::{ActorId, Dot, Object, Round};

/// What the leader knows when it touches a key for the first time in its round.
#[derive(Clone, Copy)]
struct FirstTouch<'a> {
    /// What the coordinator has read from a majority.
    consulted: &'a MajorityRead,
    /// The digest of the leader's own copy. `None` if it has none.
    own_digest: Option<u64>,
}

impl FirstTouch<'_> {
    /// Whether all consulted replicas hold exactly what the leader holds now.
    fn is_unanimous(self) -> bool {
        self.consulted.agree_with == Some(self.own_digest)
    }
}

impl Registers<'_> {
    /// Carries out a request as the leader of the key (S8). `consulted` is the read from a majority, which is needed
    /// after a [`StoreError::FirstTouch`].
    ///
    /// `planned` is the epoch with which the request was planned, and `mode` says whether the call may wait for the
    /// disk. `claim` returns the callback for the end of the local write, or `None` if the caller has given up.
    ///
    /// Three errors tell the caller how to go on:
    ///
    /// - `FirstTouch`: read the key from a majority, and call again.
    /// - [`StoreError::NotLeader`], with the round that this node has promised: first get the promise of a majority,
    ///   and call [`lead`](Self::lead).
    /// - `Outvoted`: this round is too low. The error names a round that the next leader must reach.
    pub fn propose(
        &self,
        proposal: &LeaderRequest,
        consulted: Option<&MajorityRead>,
        planned: Epoch,
        mode: IoMode,
        claim: impl FnOnce() -> Option<WriteCallback>,
    ) -> Result<LeaderResponse, StoreError> {
        let core = self.core;
        let key = &proposal.key;
        core.check_space(proposal.required_space())?;
        let serving = core.serving()?;

        // First, lock the key and check that the write is allowed. `admit` also reads the key's stored state. `access`
        // holds the lock, and in `gate` the bucket's present properties. It has two unrelated numbers:
        //
        // - `access.gate.generation()` is the bucket's, and rises when its mode changes.
        // - `access.session.generation` is the storage engine's, and rises with each failed write.
        let (access, state) = core.admit(key, Writer::Leader(proposal.n), None, planned, mode)?;
        if let Some(change) = proposal.change() {
            // A client may not write while the bucket is being converted, and a conversion may write only then.
            access.gate.check_author(&change.metadata)?;
        }
        // Note which limit on free disk space applies when the row is queued. A delete may use more of the disk than a
        // new value.
        access.room.set(proposal.required_space());
        // A write that would parse much JSON is refused here if `mode` forbids waiting, and is repeated on a disk
        // thread.
        core.recovery.troubled.check_json(&access, key, &state, WriteInput::Change(proposal.change()), mode)?;

        // Second, check that this node leads. One that may have lost writes in this partition cannot, until a refill.
        if !core.recovery.eligibility.trusts_token_for_n(key.token(), || proposal.n.get()) {
            return Err(StoreError::Distrusted);
        }
        let group = serving.rounds.group(key.token(), proposal.n);
        // Fails unless this node leads the key's group: the keys of one partition in buckets with the same N. The
        // leadership ends with the promise of a later round, with another topology, or with a failed write.
        let round = serving.rounds.led_round(group, planned, access.session.generation)?;

        // Rare: the bucket was converted to another N, and so belongs to another group, which counts its rounds
        // separately. If the old group was in round 9 and the new one is in round 2, the keys' counters would go back,
        // and with them the fencing numbers of locks. So the bucket has a `first_round`, the lowest that may write it.
        let allows_lower_rounds = mutant("converts to lower rounds");
        if round < access.gate.rule.first_round && !allows_lower_rounds {
            return Err(StoreError::Outvoted(access.gate.rule.first_round));
        }

        let local = LocalCopy::of(state, access.gate.generation())?;

        // Rare: the engine has failed a write since the key was locked. `local` may be that write's version, which is
        // then not stored. The leadership ends with such a failure.
        if core.engine.generation() != access.session.generation {
            return Err(StoreError::NotLeader(round));
        }

        let skips_majority = mutant("judges alone");
        // Third, make sure of the latest version. Usually the local copy was written in this round, so no replica has a
        // later one. Otherwise this is the key's *first touch* in the round, which needs the read from a majority.
        if local.round() == Some(round) || skips_majority {
            return core.decide(access, proposal, round, local, None, claim);
        }

        let own_digest = local.envelope.as_ref().and_then(|envelope| Object::digest(envelope));
        match consulted {
            // A read from an earlier round does not count, because another leader may have written since.
            Some(consulted) if consulted.round == round => {
                core.decide(access, proposal, round, local, Some(FirstTouch { consulted, own_digest }), claim)
            }
            _ => Err(StoreError::FirstTouch { round, digest: own_digest }),
        }
    }
}

impl StoreCore {
    /// Evaluates a request on the latest version of its key, and writes a new version if one is needed.
    ///
    /// `first_touch` is `None` if this leader has written the key in this round. Otherwise it has the read from a
    /// majority. The response either is final (`is_decided`), or has an object that the coordinator must get onto a
    /// majority before it answers the client.
    fn decide(
        self: &Arc<Self>,
        access: KeyAccess<'_>,
        proposal: &LeaderRequest,
        round: Round,
        local: LocalCopy,
        first_touch: Option<FirstTouch<'_>>,
        claim: impl FnOnce() -> Option<WriteCallback>,
    ) -> Result<LeaderResponse, StoreError> {
        let skips_majority = mutant("judges alone");
        let knows_latest = first_touch.is_some() || local.round() == Some(round);
        // `propose` calls this only in those two cases.
        assert!(
            knows_latest || skips_majority,
            "invariant: a leader decides on its own version, or on what a majority has told it (L2)"
        );

        let is_time_unknown = self.clock.is_unknown();
        let now_us = self.clock.now_us();
        let mut current = latest_version(&access, proposal, round, &local, first_touch)?;
        // The time is unknown until this node has compared its clock with those of other members.
        if is_time_unknown && depends_on_time(proposal, &current) {
            return Err(StoreError::UnknownTime);
        }

        // The verdict either describes the next version (`Write`), or leaves the register as it is (`Keep`), as for a
        // read or a failed condition.
        let verdict = if proposal.operation.writes() {
            let knowledge = KeyKnowledge::of(self, &proposal.key)?;
            let facts = knowledge.facts(access.session, now_us);
            let verdict = evaluate(&current, &proposal.operation, proposal.attempted_after, &facts)
                .map_err(|refusal| self.counters.refused(refusal))?;
            // A transaction may be told that the key is locked, so that a request that has waited longer goes first.
            self.registers.waiters.arbitrate(proposal, verdict, || self.clock.steady())
        } else {
            RegisterVerdict::READ
        };
        // The caller can give up until here. From here on the request takes effect, and `done` reports the end of the
        // local write.
        let done = claim().ok_or(StoreError::GivenUp)?;

        // At a first touch, the leader's copy is *decided* (on a majority) if all consulted replicas hold exactly that.
        // A request that changes nothing can then be answered at once. But a retry cannot, and needs a new version:
        //
        // 1. The first attempt of a conditional write reaches only one replica, and its response is lost.
        // 2. The retry consults the other replicas, and is answered that its condition has failed.
        // 3. A later leader could still find the first attempt, and put it into effect. A later version on a majority
        //    prevents that.
        let has_earlier_attempt = proposal.may_have_earlier_attempt();
        let is_decided = !has_earlier_attempt && first_touch.is_some_and(FirstTouch::is_unanimous);

        let next = match verdict {
            RegisterVerdict::Write(next) => next,
            // A request that changes nothing may be answered only from a decided version. There are four cases.
            //
            // 1. First touch, and a majority holds exactly the leader's copy. Nothing is left to do.
            RegisterVerdict::Keep(kept) if is_decided => {
                done(Ok(()));
                return Ok(LeaderResponse::decided(kept.outcome, local.envelope, round));
            }
            // 2. The usual case: this leader has written the version in this round, but it may not have reached a
            //    majority yet. It is made durable here, and a majority has to confirm it. In this arm, `kept` is the
            //    version's dot, which is all that the replicas need to be sent.
            RegisterVerdict::Keep(UnchangedRegister { outcome, .. }) if first_touch.is_none() => {
                let kept = local.object.register().map(|version| version.dot).filter(|dot| Round::of(*dot) == round);
                let object = self.make_durable(access, &proposal.key, proposal.durability(), local, done)?;
                return Ok(LeaderResponse { outcome, object: Some(object), is_decided: false, kept, round });
            }
            // 3. First touch, and no replica in the majority has a version. So none was ever decided.
            RegisterVerdict::Keep(kept) if current.register().is_none() && !has_earlier_attempt => {
                done(Ok(()));
                return Ok(LeaderResponse::decided(kept.outcome, None, round));
            }
            // 4. First touch, and the replicas differ or an earlier attempt may exist. The version is written again in
            //    this round, so that a majority gets it.
            RegisterVerdict::Keep(kept) => kept.write_again(&current),
        };

        let dot = self.next_dot(proposal, round, &current)?;
        let outcome = next.write(&mut current, dot);
        let object = self.write_version(access, proposal, &local, &current, done)?;
        Ok(LeaderResponse { outcome, object: Some(object), is_decided: false, kept: None, round })
    }

    /// Returns the dot for the version after `current`.
    ///
    /// Its counter is above two others:
    ///
    /// - The highest in the partition's *stable context*, the writes that every replica has seen. Otherwise replicas
    ///   would take the version for one that they have already reaped, and drop it.
    /// - That of `current`. Normally the round ensures this. But replicas whose disks were restored from old copies
    ///   forget their promises, and can give the same round to two leaders (L7).
    ///
    /// If one of those is from a later round, such as 6.2 in round 5, this fails with `Outvoted`.
    fn next_dot(&self, proposal: &LeaderRequest, round: Round, current: &Object) -> Result<Dot, StoreError> {
        let key = &proposal.key;
        let serving = self.serving()?;

        let stable_counter = serving.stable.of(key).seen.highest(ActorId::REGISTER);
        let current_counter = current.register().map_or(0, |version| version.dot.counter);
        let group = serving.rounds.group(key.token(), proposal.n);
        let sequence = serving.rounds.next_sequence(group, round, stable_counter.max(current_counter))?;

        let dot = round.dot(sequence);
        // Both assertions follow from `next_sequence`, which returns a number of this round above both counters.
        assert_eq!(Round::of(dot), round, "invariant: a leader writes only in the round that it was promised (S8)");

        let may_descend = mutant("writes below reaped registers");
        let is_later = current.register().is_none_or(|version| version.dot.counter < dot.counter);
        assert!(is_later || may_descend, "invariant: the versions of a key ascend (L7)");
        Ok(dot)
    }

    /// Replaces the local copy with the object, and returns the object's envelope.
    fn write_version(
        self: &Arc<Self>,
        access: KeyAccess<'_>,
        proposal: &LeaderRequest,
        local: &LocalCopy,
        object: &Object,
        done: WriteCallback,
    ) -> Result<Bytes, StoreError> {
        let key = &proposal.key;
        let mut index = IndexChange { before: Some(IndexEntries::of(&local.object)), after: IndexEntries::of(object) };
        // In a partition that has lost writes, the stored entries may not match the old copy, so they count as unknown.
        index.forget_unless(self.recovery.eligibility.trusts_token(key.token()));

        let envelope = object.encode();
        let row = QueuedRow {
            replaced: local.replaced(),
            object: envelope.clone(),
            durability: proposal.durability(),
            hints: SmallVec::new(),
            index,
            // The appearance is what clients can observe of a register. Watches are told only if it changes.
            cause: Cause::of_register(local.object.appearance(), object.appearance()),
        };
        self.commit(access, key, row, done)?;

        add_one(&self.counters.updates);
        Ok(envelope)
    }
}

/// Returns the latest version of the key: the local copy, or what a majority has reported if that is later.
fn latest_version(
    access: &KeyAccess<'_>,
    proposal: &LeaderRequest,
    round: Round,
    local: &LocalCopy,
    first_touch: Option<FirstTouch<'_>>,
) -> Result<Object, StoreError> {
    let mut latest = local.object.clone();
    if let Some(first_touch) = first_touch
        && let Some(greatest) = &first_touch.consulted.greatest
    {
        latest.merge(Object::decode(greatest)?);
    }

    // Refuse a version from another generation of the bucket. `into_register` then drops any versions from a time when
    // the bucket was not linearizable.
    access.gate.check(Writer::Leader(proposal.n), Some(latest.generation))?;
    let latest = latest.into_register();

    // The version can be from a later round if the partition has moved to new replicas, and they elected this leader
    // without knowing the highest round of the old ones.
    if let Some(version) = latest.register()
        && Round::of(version.dot) > round
    {
        return Err(StoreError::Outvoted(Round::of(version.dot)));
    }
    Ok(latest)
}

/// Whether the request sets a TTL, or changes a value that has one.
fn depends_on_time(proposal: &LeaderRequest, current: &Object) -> bool {
    let Some(change) = proposal.change() else { return false };

    let value_has_ttl = current.register().is_some_and(|version| version.metadata.expires_us != 0);
    value_has_ttl || change.ttl.is_some()
}

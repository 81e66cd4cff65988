//! Keeps this node's promises to the leaders of linearizable buckets, and tracks which keys it leads itself (S8).
//!
//! Keys of one partition in buckets with the same N have the same replicas, so they share a leader: they are a
//! [`LeaderGroup`]. A leader's term is a numbered *round*, like a ballot in Paxos. The *counter* in a version's dot has
//! the round in its upper 32 bits, and a *sequence* number within that round in the lower 32. Suppose that A leads
//! round 4, and B wants to lead round 5. B needs a majority of the replicas to do this:
//!
//! 1. [`promise`](Registers::promise) raises the promised round to 5 and writes it to disk. From now on, A's versions
//!    are refused as `Outvoted`.
//! 2. The caller waits for the writes *in flight*: those that the store has admitted, but not finished. Otherwise one
//!    of A's versions could reach the disk after B has read the key.
//! 3. `complete_promise` records that the wait is over. Only now does the replica's copy of a key count as a vote for B.
//!
//! B then calls `lead` on its own store. Only the promises are stored on disk, in one row for each partition.
//!
//! A replica that has granted the leader a *lease*, so that the leader can serve reads alone, promises no new round to
//! a candidate until the lease ends.
//!
//! Three errors recur:
//!
//! ```text
//! Outvoted(r)   the round r stands in the way, so a leader needs a higher one
//! Moved         the partition has other replicas than at `planned`, the topology epoch that the request used
//! Distrusted    this node may have lost writes or promises in the partition (`trusts_token_for_n` is false)
//! ```

mod latest;
mod leases;

use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use rondo_ring::{Epoch, NodeId, PartitionCount, PartitionId, ReplicationFactor, Token};
use rondo_simulation::{mutant, reached};
use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::recovery::read_eligibility::ReadEligibility;
use super::{EarlierWrites, Registers, StoreError, WriteCallback};
use crate::Key;
use crate::engine::{Batch, Durability, Engine, Keyspace, Write};
use crate::versions::{ActorId, Dot, Round};
use leases::GrantedLeases;

pub(super) use latest::LatestVersions;
pub use leases::LEASE;
pub(super) use leases::Leases;

/// The prefix of the rows in [`Keyspace::Meta`] that hold a partition's promised rounds, one for each N. The partition
/// follows the prefix.
const ROW_PREFIX: &[u8] = b"rounds/";
/// The size in bits of the random sequence number with which a leader begins its round.
const FIRST_SEQUENCE_BITS: u32 = 31;
/// The number of values that N can have.
const N_VALUES: usize = ReplicationFactor::MAX as usize;
/// How long a caller of [`Registers::promise`] pauses before it checks again whether the earlier writes are done. Most
/// writes take longer than this, because they wait for an fsync.
pub const PROMISE_PAUSE: Duration = Duration::from_millis(1);

/// Keys that share a leader: those of one partition in buckets with the same N.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LeaderGroup {
    /// The partition of the keys.
    pub partition: PartitionId,
    /// N of the buckets.
    pub n: ReplicationFactor,
}

/// Who asks for a promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Candidacy {
    /// A node that wants to lead the round. Each round is promised to one node only.
    New,
    /// The leader of the round. A majority has already promised it the round, but this replica was not among them.
    Elected,
    /// A node that has lost data and was refilled. It asks all replicas for the promise of a new round before its votes
    /// count again. Unlike `New`, it also gets one from a replica that is itself distrusted.
    Refilled,
}

/// What this node knows of a group.
#[derive(Clone, Copy, Debug, Default)]
struct GroupRounds {
    /// The highest round that this node has promised.
    promised: Round,
    /// The highest round whose promise is complete (step 3 above): the versions of earlier rounds are on disk.
    settled: Round,
    /// No new version gets a counter up to this one ([`Registers::seal`]).
    sealed: u64,
    /// Set if this node has become the leader. It is outdated once a later round is promised.
    leading: Option<Leadership>,
    /// The other node that has acted as the leader of the highest round. A restart forgets it.
    leader: Option<(Round, NodeId)>,
    /// The leases that this node has granted as a replica.
    granted: GrantedLeases,
}

impl GroupRounds {
    /// Succeeds if this node has promised exactly this round, and all versions from earlier rounds are on disk. Only
    /// then is what it holds a vote for the round's leader.
    fn check_follows(&self, round: Round) -> Result<(), StoreError> {
        if self.promised > round {
            return Err(StoreError::Outvoted(self.promised));
        }
        if self.promised < round || self.settled < round {
            return Err(StoreError::NotPromised);
        }
        Ok(())
    }
}

/// The round in which this node leads a group.
#[derive(Clone, Copy, Debug)]
struct Leadership {
    round: Round,
    /// The epoch of the replicas that have promised the round.
    planned: Epoch,
    /// The engine's *generation* at the election, a number that rises whenever a write to the disk fails. The
    /// leadership ends then, because other replicas may have a version of this round that is missing here.
    generation: u64,
    /// The sequence number of the last version.
    sequence: u32,
    /// When this node's lease ends, on the monotonic clock.
    leased_until: Duration,
}

/// The rounds of all groups.
#[derive(Debug)]
pub(super) struct LeaderRounds {
    partitions: PartitionCount,
    /// For each partition, the groups in the order of their N.
    groups: Box<[Mutex<[GroupRounds; N_VALUES]>]>,
}

impl LeaderRounds {
    /// Loads the promises. Also returns the partitions whose promises cannot be read. This node must not vote there
    /// before it has asked the other replicas. `now` is the time on the [steady](Store::steady) (monotonic) clock.
    pub(super) fn load(engine: &dyn Engine, partitions: PartitionCount, now: Duration) -> (Self, Vec<PartitionId>) {
        let mut forgotten = Vec::new();
        let mut groups = Vec::with_capacity(usize::from(partitions.get()));
        for partition in (0..partitions.get()).map(PartitionId) {
            let row = match engine.get(Keyspace::Meta, &row_of(partition)) {
                Ok(row) => row.unwrap_or_default(),
                Err(_) => {
                    forgotten.push(partition);
                    Bytes::new()
                }
            };
            groups.push(Mutex::new(groups_after_start(&row, now)));
        }

        (Self { partitions, groups: groups.into() }, forgotten)
    }

    /// The first ring position of the group's partition. Fails if there is no such partition, as a peer may name any.
    fn token(&self, group: LeaderGroup) -> Result<Token, StoreError> {
        if group.partition.0 >= self.partitions.get() {
            return Err(StoreError::Moved);
        }

        let (first, _) = self.partitions.tokens(group.partition);
        Ok(first)
    }

    fn lock(&self, partition: PartitionId) -> MutexGuard<'_, [GroupRounds; N_VALUES]> {
        self.groups[usize::from(partition.0)].lock()
    }

    fn get(&self, group: LeaderGroup) -> GroupRounds {
        self.lock(group.partition)[index_of(group)]
    }

    /// The group of a key.
    pub(super) fn group(&self, token: Token, n: ReplicationFactor) -> LeaderGroup {
        LeaderGroup { partition: self.partitions.partition_of(token), n }
    }

    /// The round in which this node leads the group, for a request that was planned with this epoch. `generation` is
    /// the engine's. Call it after the write was counted as in flight, so that a later promise waits for the write.
    pub(super) fn led_round(&self, group: LeaderGroup, planned: Epoch, generation: u64) -> Result<Round, StoreError> {
        let GroupRounds { promised, leading, .. } = self.get(group);
        let Some(leading) = leading else { return Err(StoreError::NotLeader(promised)) };

        // The leadership ends with the promise of a later round, with another topology, or with a failed write.
        if leading.round != promised || leading.planned != planned || leading.generation != generation {
            return Err(StoreError::NotLeader(promised));
        }
        Ok(leading.round)
    }

    /// Takes the sequence number for the next version in this round. The version's counter will be higher than the
    /// [sealed](Registers::seal) counter and than `above`, the highest counter that the key is known to have had. Call
    /// it with the key locked, so that a later version of the key has a higher number.
    pub(super) fn next_sequence(&self, group: LeaderGroup, round: Round, above: u64) -> Result<u32, StoreError> {
        let rounds = &mut self.lock(group.partition)[index_of(group)];

        let mut counter_floor = rounds.sealed.max(above);
        if mutant("writes below reaped registers") {
            counter_floor = 0;
        }

        // Turn the floor into a sequence number of this round. In round 5, with counters written as round.sequence, the
        // floor 4.9 gives 0 and 5.7 gives 7. The floor 6.2 does not fit: no counter of round 5 is above it.
        let round_start = round.dot(0).counter;
        let Ok(sequence_floor) = u32::try_from(counter_floor.saturating_sub(round_start)) else {
            return Err(StoreError::Outvoted(round_of(counter_floor)));
        };

        let leading = match &mut rounds.leading {
            Some(leading) if leading.round == round => leading,
            _ => return Err(StoreError::NotLeader(round)),
        };

        // A leader that has used up the numbers of its round has to be elected again.
        leading.sequence = leading.sequence.max(sequence_floor).checked_add(1).ok_or(StoreError::NotLeader(round))?;
        Ok(leading.sequence)
    }

    /// Writes all promises again, because their rows are damaged. Waits until they are on disk.
    pub(super) fn write_all_promises(&self, engine: &dyn Engine) -> Result<(), StoreError> {
        let (sender, written) = std::sync::mpsc::channel();
        for partition in (0..self.partitions.get()).map(PartitionId) {
            let groups = self.lock(partition);
            if groups.iter().any(|group| group.promised > Round(0)) {
                let sender = sender.clone();
                // The receiver is gone if an earlier row has failed.
                let done = Box::new(move |result| drop(sender.send(result)));
                write_promises(engine, partition, &groups, done)?;
            }
        }

        // The channel ends once every callback has run and has dropped its sender.
        drop(sender);
        for result in written {
            result?;
        }
        Ok(())
    }

    /// The check before a leader's version is *written*. Unlike `check_follows`, which is for reads, it does not need
    /// the promise to be complete. Call it once the write counts as in flight, so that a later promise waits for it.
    pub(super) fn check_promise(
        &self,
        eligibility: &ReadEligibility,
        key: &Key,
        n: ReplicationFactor,
        round: Round,
    ) -> Result<(), StoreError> {
        if !eligibility.trusts_token_for_n(key.token(), || n.get()) {
            return Err(StoreError::Distrusted);
        }

        let promised = self.get(self.group(key.token(), n)).promised;
        if promised > round {
            return Err(StoreError::Outvoted(promised));
        }
        if promised < round {
            return Err(StoreError::NotPromised);
        }
        Ok(())
    }
}

/// The state of a partition's groups after a start. `row` has their stored promises, and is empty if there are none.
fn groups_after_start(row: &[u8], now: Duration) -> [GroupRounds; N_VALUES] {
    let mut groups = [GroupRounds::default(); N_VALUES];

    let (promises, _) = row.as_chunks();
    for (group, round) in groups.iter_mut().zip(promises) {
        group.promised = Round(u32::from_le_bytes(*round));
    }

    // Leases are not stored, and the previous process may have granted some. So act as if one was granted just now.
    for group in &mut groups {
        group.granted.assume_unknown_lease(now);
    }
    groups
}

/// The round to which a register's counter belongs.
fn round_of(counter: u64) -> Round {
    Round::of(Dot { actor: ActorId::REGISTER, counter })
}

/// The index of a group among the groups of its partition.
fn index_of(group: LeaderGroup) -> usize {
    usize::from(group.n.get()) - 1
}

fn promises_row(partition: PartitionId, groups: &[GroupRounds; N_VALUES]) -> Batch {
    let row = groups.iter().flat_map(|group| group.promised.0.to_le_bytes()).collect();
    SmallVec::from([Write { keyspace: Keyspace::Meta, key: row_of(partition), value: Some(row) }])
}

fn row_of(partition: PartitionId) -> Bytes {
    [ROW_PREFIX, &partition.0.to_be_bytes()].concat().into()
}

// `Registers` is the store's interface for linearizable keys. `core.serving` is unset until the store has begun to
// serve, and its `rounds` are the `LeaderRounds` above.
impl Registers<'_> {
    /// The group of a key in a bucket with this N. `None` before [`begin`](crate::store::Store::begin).
    pub fn group(&self, token: Token, n: ReplicationFactor) -> Option<LeaderGroup> {
        Some(self.core.serving.get()?.rounds.group(token, n))
    }

    /// The highest round that this node has promised to any leader of the group.
    pub fn promised(&self, group: LeaderGroup) -> Round {
        self.core.serving.get().map_or(Round(0), |serving| serving.rounds.get(group).promised)
    }

    /// Promises a round (step 1 above): from now on, no version of a lower round is written here. Never waits.
    ///
    /// Once `done` has reported success and the returned writes [are done](crate::store::Store::are_done), call
    /// [`complete_promise`](Self::complete_promise).
    ///
    /// A node that may have forgotten its promises makes none to a [new](Candidacy::New) candidate. It could otherwise
    /// promise the same round to a second leader.
    ///
    /// # Errors
    /// [`StoreError::Outvoted`] with the higher round that was promised. [`StoreError::Leased`]: ask again when the
    /// lease has ended. After any error, `done` is not called.
    pub fn promise(
        &self,
        group: LeaderGroup,
        round: Round,
        candidacy: Candidacy,
        planned: Epoch,
        done: WriteCallback,
    ) -> Result<EarlierWrites, StoreError> {
        let serving = self.core.serving()?;
        let token = serving.rounds.token(group)?;

        // `enter` counts the promise as a write in flight until `entered` is dropped, and then calls `passes_fence` to
        // check that the partition has not moved. A move waits for the writes in flight. So either the promise is
        // refused, or a new replica finds it when it copies this replica's promises.
        let passes_fence = || self.core.accepts_write(token, planned);
        let entered = self.core.writes.in_flight.enter(passes_fence).ok_or(StoreError::Moved)?;
        if candidacy == Candidacy::New && !self.core.recovery.eligibility.trusts_token_for_n(token, || group.n.get()) {
            return Err(StoreError::Distrusted);
        }

        let mut groups = serving.rounds.lock(group.partition);
        let rounds = &mut groups[index_of(group)];
        if round < rounds.promised {
            return Err(StoreError::Outvoted(rounds.promised));
        }

        // A candidate needs a round that was not promised yet, and has to wait for the present leader's lease to end. A
        // leader that is already elected has passed both checks on a majority.
        if candidacy != Candidacy::Elected {
            if round == rounds.promised {
                return Err(StoreError::Outvoted(rounds.promised));
            }
            self.leases.check_none_granted(group, &mut rounds.granted, self.core.clock.steady())?;
        }

        rounds.promised = round;
        write_promises(&*self.core.engine, group.partition, &groups, done)?;

        drop(groups);
        drop(entered);
        // The writes that are in flight now, for which the caller must wait (step 2 above).
        Ok(self.core.writes.in_flight.earlier())
    }

    /// Notes that another node acts as the leader of a round. Replicas that were restored from old disks have forgotten
    /// promises, and can elect two leaders for one round. This node must follow only one of them (L7).
    ///
    /// # Errors
    /// [`StoreError::Outvoted`] if the round has a different leader. It names a higher round, so that the second leader
    /// holds an election.
    pub fn note_leader(&self, group: LeaderGroup, round: Round, node: NodeId) -> Result<(), StoreError> {
        let serving = self.core.serving()?;
        // Only checks that the partition exists.
        serving.rounds.token(group)?;
        let rounds = &mut serving.rounds.lock(group.partition)[index_of(group)];

        let leads_itself = rounds.leading.is_some_and(|own| own.round == round);
        let follows_another = rounds.leader.is_some_and(|(led, leader)| led == round && leader != node);
        if leads_itself || follows_another {
            reached("second leaders of a round");
            let next_round = Round(round.0.saturating_add(1));
            return Err(StoreError::Outvoted(rounds.promised.max(next_round)));
        }

        rounds.leader = rounds.leader.max(Some((round, node)));
        Ok(())
    }

    /// The rounds that this node has promised in a partition, one for each N.
    pub fn promises(&self, partition: PartitionId) -> Vec<Round> {
        let Some(serving) = self.core.serving.get() else { return Vec::new() };
        let groups = *serving.rounds.lock(partition);
        groups.iter().map(|group| group.promised).collect()
    }

    /// Adopts the promises of a replica that this node replaces. That replica may have granted leases too.
    ///
    /// The promises are on disk after the next [`sync`](crate::store::Store::sync), unless a write has failed
    /// meanwhile, which changes the engine's [`generation`](crate::store::Store::generation).
    pub fn take_over_promises(&self, partition: PartitionId, rounds: &[Round]) -> Result<(), StoreError> {
        let mut groups = self.core.serving()?.rounds.lock(partition);
        for (group, round) in groups.iter_mut().zip(rounds) {
            group.promised = group.promised.max(*round);
            group.granted.assume_unknown_lease(self.core.clock.steady());
        }

        let engine = &self.core.engine;
        Ok(engine.submit_copy(engine.generation(), promises_row(partition, &groups), Box::new(|_| {}))?)
    }

    /// Ensures that no new version in the partition gets a counter up to this one. A leader of the counter's round
    /// continues above it, and leaders of lower rounds are outvoted.
    ///
    /// This prepares the reaping of deleted registers. Say the stable context (the writes that all replicas have seen)
    /// is about to cover all counters up to 5.20. If a leader then wrote 5.10, replicas would take it for a version
    /// that was deleted long ago. After a seal at 5.20, the leader of round 5 continues at 5.21 or above.
    ///
    /// The seal is durable once the [earlier writes](crate::store::Store::earlier_writes) are done, if this node still
    /// has the same storage instance. A failed write or a crash changes the instance.
    pub fn seal(&self, partition: PartitionId, counter: u64) -> Result<(), StoreError> {
        let mut groups = self.core.serving()?.rounds.lock(partition);
        for group in groups.iter_mut() {
            group.promised = group.promised.max(round_of(counter));
            group.sealed = group.sealed.max(counter);
        }

        // The row of promises counts as a write in flight from `begin` until `leave`, so a wait for the earlier writes
        // includes it. `period` is the ticket that pairs the two calls.
        let period = self.core.writes.in_flight.begin();
        let core = self.core.clone();
        let done = Box::new(move |_| core.writes.in_flight.leave(period));

        let submitted = write_promises(&*self.core.engine, partition, &groups, done);
        if submitted.is_err() {
            self.core.writes.in_flight.leave(period);
        }
        submitted
    }

    /// Completes a promise (step 3 above): everything from lower rounds is on disk.
    pub fn complete_promise(&self, group: LeaderGroup, round: Round) {
        if let Some(serving) = self.core.serving.get() {
            let settled = &mut serving.rounds.lock(group.partition)[index_of(group)].settled;
            *settled = round.max(*settled);
        }
    }

    /// Succeeds if this node has completed its promise of exactly this round, so that its copy of a key is a vote for
    /// the round's leader. Call it after the copy was read, so that it notices a promise that was made during the read.
    pub fn check_completed_promise(&self, group: LeaderGroup, round: Round) -> Result<(), StoreError> {
        self.core.serving()?.rounds.get(group).check_follows(round)
    }

    /// The round in which this node leads the group, for requests that are planned with this epoch.
    pub fn leads(&self, group: LeaderGroup, planned: Epoch) -> Option<Round> {
        let generation = self.core.dots.session(&*self.core.engine).generation;
        self.core.serving.get()?.rounds.led_round(group, planned, generation).ok()
    }

    /// Makes this node the leader of a round that a majority has promised it. `planned`: the epoch of these replicas.
    ///
    /// The sequence numbers begin at a random number below 2³¹. Rounds repeat in a cluster that was restored from a
    /// backup or from snapshots, and an ETag from before the restore must not match a new version.
    pub fn lead(&self, group: LeaderGroup, round: Round, planned: Epoch) {
        let Some(serving) = self.core.serving.get() else { return };
        let session = self.core.dots.session(&*self.core.engine);
        let now_us = self.core.clock.now_us();

        let random = xxh3_64_with_seed(&now_us.to_le_bytes(), session.actor.0);
        let mut sequence = (random >> (u64::BITS - FIRST_SEQUENCE_BITS)) as u32;
        if mutant("begins each round at zero") {
            sequence = 0;
        }

        // This node may have promised a later round during the election.
        let rounds = &mut serving.rounds.lock(group.partition)[index_of(group)];
        if rounds.promised == round {
            let generation = session.generation;
            rounds.leading = Some(Leadership { round, planned, generation, sequence, leased_until: Duration::ZERO });
        }
    }
}

/// Queues the row with a partition's promises. The caller holds the lock of the groups, so that the engine gets the
/// rows in the order in which the promises were made.
fn write_promises(
    engine: &dyn Engine,
    partition: PartitionId,
    groups: &[GroupRounds; N_VALUES],
    done: WriteCallback,
) -> Result<(), StoreError> {
    Ok(engine.submit(engine.generation(), promises_row(partition, groups), Durability::Fsync, done)?)
}

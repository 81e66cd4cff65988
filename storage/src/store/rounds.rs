//! Rounds: what this node has promised to the leaders of linearizable buckets, and which keys it leads itself (S8).
//!
//! Keys of one partition in buckets with the same N have the same replicas, so they share a leader: a [`Group`]. A replica
//! that promises a round takes no version from a lower one any more. That is a fence, like those of
//! [`fence`](super::partitions::fence): it is raised first, then the writes that had entered before are waited for. Otherwise a
//! version from an earlier leader could reach the disk after the new leader has looked at it.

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
use crate::engine::{Batch, Durability, Engine, EngineError, Keyspace, Write};
use crate::versions::{ActorId, Dot, Round};
use leases::Granted;

pub(super) use latest::LatestVersions;
pub use leases::LEASE;
pub(super) use leases::Leases;

/// The beginning of the rows in [`Keyspace::Meta`] that hold the promised rounds of a partition, one for each N. The
/// partition follows.
const ROW: &[u8] = b"rounds/";
/// The number of values that N can have.
const N_VALUES: usize = ReplicationFactor::MAX as usize;
/// The pause before [`Registers::promise`] looks again. Most writes take longer than this, because they wait for an fsync.
pub const PROMISE_PAUSE: Duration = Duration::from_millis(1);

/// Keys that share a leader: those of one partition in buckets with the same N.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Group {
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
    /// The leader of the round, which a majority has promised it. This replica was not among them.
    Elected,
    /// A node that was refilled, and needs the promises of all replicas before its votes count again.
    Refilled,
}

/// What this node knows of a group.
#[derive(Clone, Copy, Debug, Default)]
struct GroupRounds {
    /// The highest round that was promised.
    promised: Round,
    /// The highest round for which all earlier versions are on disk.
    settled: Round,
    /// No new version gets a counter up to this one ([`Registers::seal`]).
    sealed: u64,
    leading: Option<Leading>,
    /// The other node that has acted as the leader of the highest round. A restart forgets it.
    leader: Option<(Round, NodeId)>,
    granted: Granted,
}

impl GroupRounds {
    /// Returns whether this node follows exactly this round, so that what it holds is a vote for its leader.
    fn follows(&self, round: Round) -> Result<(), StoreError> {
        match self.promised {
            promised if promised > round => Err(StoreError::Outvoted(promised)),
            promised if promised < round || self.settled < round => Err(StoreError::NotPromised),
            _ => Ok(()),
        }
    }
}

/// The round in which this node leads a group.
#[derive(Clone, Copy, Debug)]
struct Leading {
    round: Round,
    /// The epoch of the replicas that have promised the round.
    planned: Epoch,
    /// The engine's generation. After a failed write, other replicas may have a version of this round that is not here.
    generation: u64,
    /// The number of the last version.
    sequence: u32,
    /// When its lease ends.
    leased_until: Duration,
}

/// The rounds of all groups.
#[derive(Debug)]
pub(super) struct Rounds {
    partitions: PartitionCount,
    groups: Box<[Mutex<[GroupRounds; N_VALUES]>]>,
}

impl Rounds {
    /// Loads what was promised. Also returns the partitions whose promises cannot be read. This node must not vote there
    /// before it has asked the other replicas. `now`: the time on the [steady](Store::steady) clock.
    pub(super) fn load(engine: &dyn Engine, partitions: PartitionCount, now: Duration) -> (Self, Vec<PartitionId>) {
        let mut forgotten = Vec::new();
        let load = |partition| {
            let mut groups = [GroupRounds::default(); N_VALUES];
            let row = engine.get(Keyspace::Meta, &row_of(PartitionId(partition)));
            let row = row.unwrap_or_else(|_| {
                forgotten.push(PartitionId(partition));
                None
            });
            for (group, round) in groups.iter_mut().zip(row.iter().flat_map(|row| row.as_chunks().0)) {
                group.promised = Round(u32::from_le_bytes(*round));
            }
            groups.iter_mut().for_each(|group| group.granted.forget(now));
            Mutex::new(groups)
        };
        let groups = (0..partitions.get()).map(load).collect();
        (Self { partitions, groups }, forgotten)
    }

    /// The first token of a group that another node has named. Fails if there is no such partition.
    fn token(&self, group: Group) -> Result<Token, StoreError> {
        let exists = group.partition.0 < self.partitions.get();
        exists.then(|| self.partitions.tokens(group.partition).0).ok_or(StoreError::Moved)
    }

    fn of(&self, partition: PartitionId) -> MutexGuard<'_, [GroupRounds; N_VALUES]> {
        self.groups[usize::from(partition.0)].lock()
    }

    fn get(&self, group: Group) -> GroupRounds {
        self.of(group.partition)[place(group)]
    }

    /// The group of a key.
    pub(super) fn group(&self, token: Token, n: ReplicationFactor) -> Group {
        Group { partition: self.partitions.partition_of(token), n }
    }

    /// Returns whether a version that the leader of this round sends may be written. Call it after the write was counted
    /// as in flight.
    pub(super) fn check(&self, group: Group, round: Round) -> Result<(), StoreError> {
        match self.get(group).promised {
            promised if promised > round => Err(StoreError::Outvoted(promised)),
            promised if promised < round => Err(StoreError::NotPromised),
            _ => Ok(()),
        }
    }

    /// The round in which this node leads the group, for a request that was planned with this epoch. Call it after the
    /// write was counted as in flight.
    pub(super) fn led(&self, group: Group, planned: Epoch, generation: u64) -> Result<Round, StoreError> {
        let GroupRounds { promised, leading, .. } = self.get(group);
        let is_valid = |leading: &Leading| {
            leading.round == promised && leading.planned == planned && leading.generation == generation
        };
        leading.filter(is_valid).map(|leading| leading.round).ok_or(StoreError::NotLeader(promised))
    }

    /// The number of the next version in this round. Call it with the key locked, so that a later version of the key has a
    /// higher number. `stable`: the highest counter of a register that the stable context covers.
    pub(super) fn next(&self, group: Group, round: Round, stable: u64) -> Result<u32, StoreError> {
        let rounds = &mut self.of(group.partition)[place(group)];
        let sealed = if mutant("writes below reaped registers") { 0 } else { rounds.sealed.max(stable) };
        let sealed_in_round = u32::try_from(sealed.saturating_sub(round.dot(0).counter));
        let sealed_in_round = sealed_in_round.map_err(|_| StoreError::Outvoted(round_of(sealed)))?;
        let next = rounds.leading.as_mut().filter(|leading| leading.round == round).and_then(|leading| {
            leading.sequence = leading.sequence.max(sealed_in_round).checked_add(1)?;
            Some(leading.sequence)
        });
        next.ok_or(StoreError::NotLeader(round))
    }

    /// Writes all promises again, because their rows are damaged. Waits until they are on disk.
    pub(super) fn write_all_promises(&self, engine: &dyn Engine) -> Result<(), StoreError> {
        let (sender, written) = std::sync::mpsc::channel();
        for partition in (0..self.partitions.get()).map(PartitionId) {
            let groups = self.of(partition);
            if groups.iter().any(|group| group.promised > Round(0)) {
                let sender = sender.clone();
                // The receiver is gone if an earlier row has failed.
                let done = Box::new(move |result| drop(sender.send(result)));
                write_promises(engine, partition, &groups, done)?;
            }
        }
        drop(sender);
        Ok(written.into_iter().collect::<Result<(), EngineError>>()?)
    }

    /// Returns an error unless this node has promised the round of a leader that sends a version.
    pub(super) fn check_promise(
        &self,
        eligibility: &ReadEligibility,
        key: &Key,
        n: ReplicationFactor,
        round: Round,
    ) -> Result<(), StoreError> {
        if !eligibility.covers_bucket(key.token(), || n.get()) {
            return Err(StoreError::Distrusted);
        }
        self.check(self.group(key.token(), n), round)
    }
}

fn round_of(counter: u64) -> Round {
    Round::of(Dot { actor: ActorId::REGISTER, counter })
}

fn place(group: Group) -> usize {
    usize::from(group.n.get()) - 1
}

fn promises_row(partition: PartitionId, groups: &[GroupRounds; N_VALUES]) -> Batch {
    let row = groups.iter().flat_map(|group| group.promised.0.to_le_bytes()).collect();
    SmallVec::from([Write { keyspace: Keyspace::Meta, key: row_of(partition), value: Some(row) }])
}

fn row_of(partition: PartitionId) -> Bytes {
    [ROW, &partition.0.to_be_bytes()].concat().into()
}

impl Registers<'_> {
    /// The group of a key in a bucket with this N. `None` before [`begin`](crate::store::Store::begin).
    pub fn group(&self, token: Token, n: ReplicationFactor) -> Option<Group> {
        Some(self.core.serving.get()?.rounds.group(token, n))
    }

    /// The highest round that this node has promised to any leader of the group.
    pub fn promised(&self, group: Group) -> Round {
        self.core.serving.get().map_or(Round(0), |serving| serving.rounds.get(group).promised)
    }

    /// Promises a round: from now on, no version of a lower round is written here. The promise is made once `done` was
    /// called with success, and all returned writes [are done](crate::store::Store::are_done). Then call
    /// [`note_promise`](Self::note_promise). Never waits.
    ///
    /// A node that may have forgotten promises makes new ones only to other nodes that were refilled. Another leader could
    /// get a round from it that it has promised before.
    ///
    /// # Errors
    /// [`StoreError::Outvoted`] with the higher round that was promised. [`StoreError::Leased`]: ask again when the lease has
    /// ended. After any error, `done` is not called.
    pub fn promise(
        &self,
        group: Group,
        round: Round,
        candidacy: Candidacy,
        planned: Epoch,
        done: WriteCallback,
    ) -> Result<EarlierWrites, StoreError> {
        let serving = self.core.serving()?;
        let token = serving.rounds.token(group)?;
        // Counted, so that a new replica of the partition takes this promise over.
        let accepts = || self.core.accepts_write(token, planned);
        let entered = self.core.writes.in_flight.enter(accepts).ok_or(StoreError::Moved)?;
        if candidacy == Candidacy::New && !self.core.recovery.eligibility.covers_bucket(token, || group.n.get()) {
            return Err(StoreError::Distrusted);
        }
        let mut groups = serving.rounds.of(group.partition);
        let promised = groups[place(group)].promised;
        if round < promised || (round == promised && candidacy != Candidacy::Elected) {
            return Err(StoreError::Outvoted(promised));
        }
        if candidacy != Candidacy::Elected {
            self.leases.check(group, &mut groups[place(group)].granted, self.core.clock.steady())?;
        }
        groups[place(group)].promised = round;
        write_promises(&*self.core.engine, group.partition, &groups, done)?;
        drop((groups, entered));
        Ok(self.core.writes.in_flight.earlier())
    }

    /// Notes that another node acts as the leader of a round (L7).
    ///
    /// # Errors
    /// [`StoreError::Outvoted`] if the round has a different leader. It names the next round, so that the node holds an election.
    pub fn note_leader(&self, group: Group, round: Round, node: NodeId) -> Result<(), StoreError> {
        let serving = self.core.serving()?;
        serving.rounds.token(group)?;
        let rounds = &mut serving.rounds.of(group.partition)[place(group)];
        let has_competitor = rounds.leading.is_some_and(|own| own.round == round)
            || rounds.leader.is_some_and(|(led, leader)| led == round && leader != node);
        if has_competitor {
            reached("second leaders of a round");
            return Err(StoreError::Outvoted(rounds.promised.max(Round(round.0.saturating_add(1)))));
        }
        rounds.leader = rounds.leader.max(Some((round, node)));
        Ok(())
    }

    /// The rounds that this node has promised in a partition, one for each N.
    pub fn promises(&self, partition: PartitionId) -> Vec<Round> {
        let groups = self.core.serving.get().map(|serving| *serving.rounds.of(partition));
        groups.iter().flatten().map(|group| group.promised).collect()
    }

    /// Makes the promises of a replica whose place this node takes. They are on disk after the next [`sync`](crate::store::Store::sync),
    /// if the [`generation`](crate::store::Store::generation) is still the same.
    pub fn take_over_promises(&self, partition: PartitionId, rounds: &[Round]) -> Result<(), StoreError> {
        let mut groups = self.core.serving()?.rounds.of(partition);
        for (group, round) in groups.iter_mut().zip(rounds) {
            group.promised = group.promised.max(*round);
            group.granted.forget(self.core.clock.steady());
        }
        let engine = &self.core.engine;
        Ok(engine.submit_copy(engine.generation(), promises_row(partition, &groups), Box::new(|_| {}))?)
    }

    /// Lets no new version in the partition get a counter up to this one, so that a stable context may cover it. A leader of
    /// its round goes on above it, and those of lower rounds are outvoted. That is durable once the
    /// [earlier writes](crate::store::Store::earlier_writes) are done, if this node still has the same storage instance.
    pub fn seal(&self, partition: PartitionId, counter: u64) -> Result<(), StoreError> {
        let mut groups = self.core.serving()?.rounds.of(partition);
        for group in groups.iter_mut() {
            (group.promised, group.sealed) = (group.promised.max(round_of(counter)), group.sealed.max(counter));
        }
        let (turn, core) = (self.core.writes.in_flight.begin(), self.core.clone());
        let written = write_promises(
            &*self.core.engine,
            partition,
            &groups,
            Box::new(move |_| core.writes.in_flight.leave(turn)),
        );
        written.inspect_err(|_| self.core.writes.in_flight.leave(turn))
    }

    /// Notes that a promise has been made: everything from lower rounds is on disk.
    pub fn note_promise(&self, group: Group, round: Round) {
        if let Some(serving) = self.core.serving.get() {
            let settled = &mut serving.rounds.of(group.partition)[place(group)].settled;
            *settled = round.max(*settled);
        }
    }

    /// Returns whether this node has promised exactly this round, so that what it holds is a vote for its leader. Call it
    /// after the value was read.
    pub fn has_promised(&self, group: Group, round: Round) -> Result<(), StoreError> {
        self.core.serving()?.rounds.get(group).follows(round)
    }

    /// The round in which this node leads the group, for requests that are planned with this epoch.
    pub fn leads(&self, group: Group, planned: Epoch) -> Option<Round> {
        let generation = self.core.dots.session(&*self.core.engine).generation;
        self.core.serving.get()?.rounds.led(group, planned, generation).ok()
    }

    /// Makes this node the leader of a round that a majority has promised it. `planned`: the epoch of these replicas.
    ///
    /// Its versions begin at a random number below 2³¹. Rounds repeat in a cluster that was restored from a backup or from
    /// snapshots, and an ETag from before must not match there.
    pub fn lead(&self, group: Group, round: Round, planned: Epoch) {
        let Some(serving) = self.core.serving.get() else { return };
        let (session, now_us) = (self.core.dots.session(&*self.core.engine), self.core.clock.now_us());
        let (generation, sequence) =
            (session.generation, (xxh3_64_with_seed(&now_us.to_le_bytes(), session.actor.0) >> 33) as u32);
        let sequence = if mutant("begins each round at zero") { 0 } else { sequence };
        let rounds = &mut serving.rounds.of(group.partition)[place(group)];
        if rounds.promised == round {
            let leased_until = Duration::ZERO;
            rounds.leading = Some(Leading { round, planned, generation, sequence, leased_until });
        }
    }
}

/// The caller holds the lock of the groups, so that the engine gets the rows in their order.
fn write_promises(
    engine: &dyn Engine,
    partition: PartitionId,
    groups: &[GroupRounds; N_VALUES],
    done: WriteCallback,
) -> Result<(), StoreError> {
    Ok(engine.submit(engine.generation(), promises_row(partition, groups), Durability::Fsync, done)?)
}

//! Leases let the leader of a register serve reads from its own copy, without asking any other replica.
//!
//! A node becomes the leader when a majority of the replicas *promises* it a new *round*, like a ballot in Paxos. A
//! replica that has granted a lease promises no new round until the lease ends. So while a majority has granted one, no
//! other node can become the leader and complete a write (Gray and Cheriton, "Leases", SOSP 1989). For example:
//!
//! ```text
//!   0 ms  Leader A asks for a lease.
//!   5 ms  B grants it, until 205 ms (grant_lease).
//!  10 ms  A has a majority, and reads alone until 0 + 180 ms (begin_lease, read_leased).
//!  50 ms  C asks B for a promise. B refuses, and stops renewing A's lease (check_none_granted).
//! 205 ms  B can give C its promise.
//! ```
//!
//! The leader counts from an earlier moment than the replicas, and relies on only 180 of the 200 ms. So its lease ends
//! first, unless its clock is slower than a replica's by a tenth.
//!
//! - **S9** [`Registers::read_leased`] returns a version only if it is the latest: this node has made sure that a
//!   majority has it, no later one is in its queue, and the lease still lasted *after* the version had been read. The
//!   last condition is needed because a process can be suspended at any point, and resume when another node leads.
//!
//! Leases are not stored. A replica that has just started, or has replaced another one, does not know what was granted
//! before. It waits for the length of a lease before it promises a new round.
//!
//! A lease covers a *group*: the keys that share a leader, which are those of one partition in buckets with the same N.
//! Times are on the *steady* clock, which never jumps. `planned` is the epoch of the topology with which a request was
//! planned; a call fails if the partition's replicas have changed since.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use rondo_ring::{Epoch, ReplicationFactor};

use super::latest::KnownVersion;
use super::{LeaderGroup, index_of};
use crate::Key;
use crate::store::{IoMode, Registers, StoreError, StoredKey};
use crate::versions::{Object, Round};

/// How long a replica promises no new round, after it has granted a lease.
pub const LEASE: Duration = Duration::from_millis(200);
/// How long the leader relies on the lease, after it has asked for it.
const LEASE_OF_LEADER: Duration = Duration::from_millis(180);

/// The leases that a replica has granted in a group. The times are on the steady clock.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct GrantedLeases {
    /// When the last granted lease ends.
    until: Duration,
    /// The time by which all leases have ended that were granted before this process started, or by a replica that this
    /// node has replaced.
    unknown_until: Duration,
    /// No lease is granted before this time, because a candidate is waiting for the last one to end.
    awaited_until: Duration,
}

impl GrantedLeases {
    /// Notes that a lease may have been granted just now, without this process knowing of it.
    pub(super) fn assume_unknown_lease(&mut self, now: Duration) {
        self.unknown_until = now + LEASE;
    }
}

/// The values of N for which some bucket uses leases, with one bit for each. Unset until the buckets are known.
///
/// A group with any other N can have no unknown lease, and so need not wait after a restart.
#[derive(Default)]
pub(in crate::store) struct Leases(OnceLock<AtomicU16>);

impl Leases {
    /// Whether a bucket with this N may use leases. While the buckets are not known, any of them may.
    fn are_used(&self, n: ReplicationFactor) -> bool {
        self.0.get().is_none_or(|factors| factors.load(Ordering::Acquire) & bit(n) != 0)
    }

    /// Returns an error if a lease forbids the promise of a new round in this group.
    ///
    /// An error also suspends further grants, or the leader could renew its lease for ever. A success ends the
    /// suspension.
    pub(super) fn check_none_granted(
        &self,
        group: LeaderGroup,
        granted: &mut GrantedLeases,
        now: Duration,
    ) -> Result<(), StoreError> {
        let unknown_until = if self.are_used(group.n) { granted.unknown_until } else { Duration::ZERO };
        let remaining = granted.until.max(unknown_until).saturating_sub(now);

        if remaining.is_zero() {
            granted.awaited_until = Duration::ZERO;
            return Ok(());
        }

        // The present lease lasts at most one `LEASE`, which leaves the candidate another one to ask again.
        granted.awaited_until = now + 2 * LEASE;
        Err(StoreError::Leased(remaining))
    }
}

fn bit(n: ReplicationFactor) -> u16 {
    1 << (n.get() - 1)
}

impl Registers<'_> {
    /// Sets the values of N for which a bucket has leases.
    pub fn set_leased_factors(&self, factors: impl IntoIterator<Item = ReplicationFactor>) {
        let factors = factors.into_iter().map(bit).fold(0, |all, one| all | one);
        self.leases.0.get_or_init(AtomicU16::default).store(factors, Ordering::Release);
    }

    /// Grants a lease to the leader of this round.
    ///
    /// # Errors
    /// - [`StoreError::NotPromised`] or [`StoreError::Outvoted`]: this replica does not follow the leader.
    /// - [`StoreError::Leased`]: another node waits to lead.
    /// - `StoreError::Moved`: the partition's replicas have changed.
    /// - `StoreError::Distrusted`: this replica cannot guarantee that it would honour the lease.
    pub fn grant_lease(&self, group: LeaderGroup, round: Round, planned: Epoch) -> Result<(), StoreError> {
        let serving = self.core.serving()?;
        // The partition's first ring token stands for the whole group in the checks below.
        let token = serving.rounds.token(group)?;

        // The grant counts as a write in flight, and a move of the partition waits for those. So if a node replaces
        // this replica, it begins its wait of one `LEASE` after the grant, and that wait outlasts this lease.
        // `accepts_write` is false once the move has begun to refuse writes.
        let passes_fence = || self.core.accepts_write(token, planned);
        let _entered = self.core.writes.in_flight.enter(passes_fence).ok_or(StoreError::Moved)?;

        // A replica that may have lost data in this partition may also have lost its promise to a later leader.
        if !self.core.recovery.eligibility.trusts_token_for_n(token, || group.n.get()) {
            return Err(StoreError::Distrusted);
        }

        // A replica that does not know that a bucket uses leases would not wait for this one after a restart.
        if !self.leases.are_used(group.n) {
            return Err(StoreError::Distrusted);
        }

        let rounds = &mut serving.rounds.lock(group.partition)[index_of(group)];
        // This replica must have promised exactly this round, and have all versions of earlier rounds on disk.
        rounds.check_follows(round)?;

        let now = self.core.clock.steady();
        if rounds.granted.awaited_until > now {
            return Err(StoreError::Leased(rounds.granted.until.saturating_sub(now)));
        }

        rounds.granted.until = now + LEASE;
        Ok(())
    }

    /// Begins a lease that a majority has granted. `asked_at` is the steady time from before the leader asked for it.
    pub fn begin_lease(&self, group: LeaderGroup, round: Round, asked_at: Duration) {
        let Some(serving) = self.core.serving.get() else { return };
        let rounds = &mut serving.rounds.lock(group.partition)[index_of(group)];
        if let Some(leading) = &mut rounds.leading
            && leading.round == round
        {
            leading.leased_until = leading.leased_until.max(asked_at + LEASE_OF_LEADER);
        }
    }

    /// If this node leads the group, returns its round and the time that is left of its lease, which may be zero.
    pub fn lease(&self, group: LeaderGroup, planned: Epoch) -> Option<(Round, Duration)> {
        let serving = self.core.serving.get()?;
        let round = serving.rounds.led_round(group, planned, self.core.engine.generation()).ok()?;
        let leading = serving.rounds.get(group).leading.filter(|leading| leading.round == round)?;
        Some((round, leading.leased_until.saturating_sub(self.core.clock.steady())))
    }

    /// Reads a register of which this node is the leader (S9). `None` if it has no lease, or does not know whether its
    /// version is the latest one. Never waits for the disk.
    pub fn read_leased(&self, key: &Key, n: ReplicationFactor, planned: Epoch) -> Option<Object> {
        let group = self.group(key.token(), n)?;
        let round = self.leased_round(group, planned)?;

        // A queued write is not visible here yet, but the other replicas may already have acknowledged it.
        if self.core.writes.stripes.is_queued(key) {
            return None;
        }

        let stored = self.core.read(key, IoMode::NonBlocking)?;
        let Ok(StoredKey::Found(envelope)) = self.core.unless_moved(key, planned, stored) else { return None };
        let object = Object::decode_verified(&envelope).ok()?;

        // A majority must have confirmed exactly this version in this round.
        // `self.latest` caches, for each key, the latest version that a majority is known to have.
        let version = KnownVersion { dot: object.register()?.dot, confirmed_in: round };
        if self.latest.get(key) != Some(version) {
            return None;
        }

        // The process may have been suspended since the first check, while another node became the leader.
        if self.leased_round(group, planned) != Some(round) {
            return None;
        }
        Some(object.into_register())
    }

    /// The round in which this node leads the group, if its lease has not ended.
    fn leased_round(&self, group: LeaderGroup, planned: Epoch) -> Option<Round> {
        let (round, remaining) = self.lease(group, planned)?;
        if remaining.is_zero() { None } else { Some(round) }
    }
}

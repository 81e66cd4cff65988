//! Leases: a leader answers reads from its own copy, without asking any other replica.
//!
//! A majority of the replicas grants the leader a lease. While it lasts, they promise no new round, so no other leader can
//! complete a write (Gray and Cheriton, "Leases", SOSP 1989). If a node asks for a promise meanwhile, the lease is not
//! renewed.
//!
//! - **S9** [`Registers::read_leased`] returns a version only if it is the latest: this node has made sure that a majority has
//!   it, no later one is in its queue, and the lease lasted *after* the version had been read. A process can be stopped at
//!   any point, and go on when another node leads.
//!
//! The leader counts the time from before it asked for the lease, and a replica from when it granted it. The leader also
//! uses a tenth less. So its lease ends first, unless its clock is slower than that of a replica by a tenth. A replica that
//! has started, or has taken the place of another one, does not know what was granted before. It waits as long as a lease
//! lasts.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Duration;

use rondo_ring::{Epoch, ReplicationFactor};

use super::latest::KnownVersion;
use super::{Group, place};
use crate::Key;
use crate::store::{IoMode, Registers, StoreError, Stored};
use crate::versions::{Object, Round};

/// How long a replica promises no new round, after it has granted a lease.
pub const LEASE: Duration = Duration::from_millis(200);
/// How long the leader relies on the lease, after it has asked for it.
const LEASE_OF_LEADER: Duration = Duration::from_millis(180);

/// The leases that a replica has granted in a group.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Granted {
    /// When the last one ends.
    until: Duration,
    /// When the last one ends that this replica may not know.
    unknown_until: Duration,
    /// Until then, a node that wants to lead waits for the end of the last lease.
    awaited_until: Duration,
}

impl Granted {
    /// Notes that this replica may have granted leases that it does not know.
    pub(super) fn forget(&mut self, now: Duration) {
        self.unknown_until = now + LEASE;
    }
}

/// The values of N for which a bucket has leases, as bits. Empty as long as the buckets are not known.
#[derive(Default)]
pub(in crate::store) struct Leases(OnceLock<AtomicU16>);

impl Leases {
    fn are_used(&self, n: ReplicationFactor) -> bool {
        self.0.get().is_none_or(|factors| factors.load(Ordering::Acquire) & bit(n) != 0)
    }

    /// Returns an error if a lease forbids to promise a new round in this group. No further one is granted then, until the
    /// node that asks has had the time to ask again.
    pub(super) fn check(&self, group: Group, granted: &mut Granted, now: Duration) -> Result<(), StoreError> {
        let unknown = if self.are_used(group.n) { granted.unknown_until } else { Duration::ZERO };
        let left = granted.until.max(unknown).saturating_sub(now);
        granted.awaited_until = if left.is_zero() { Duration::ZERO } else { now + 2 * LEASE };
        if left.is_zero() { Ok(()) } else { Err(StoreError::Leased(left)) }
    }
}

fn bit(n: ReplicationFactor) -> u16 {
    1 << (n.get() - 1)
}

impl Registers<'_> {
    /// Sets the values of N for which a bucket has leases.
    pub fn follow_leases(&self, factors: impl IntoIterator<Item = ReplicationFactor>) {
        let factors = factors.into_iter().map(bit).fold(0, |all, one| all | one);
        self.leases.0.get_or_init(AtomicU16::default).store(factors, Ordering::Release);
    }

    /// Grants a lease to the leader of this round.
    ///
    /// # Errors
    /// [`StoreError::NotPromised`] or [`StoreError::Outvoted`]: this replica does not follow the leader.
    /// [`StoreError::Leased`]: another node waits to lead.
    pub fn grant_lease(&self, group: Group, round: Round, planned: Epoch) -> Result<(), StoreError> {
        let serving = self.core.serving()?;
        let token = serving.rounds.token(group)?;
        // Counted, so that a node which takes the place of this replica begins to wait after this.
        let accepts = || self.core.accepts_write(token, planned);
        let _entered = self.core.writes.in_flight.enter(accepts).ok_or(StoreError::Moved)?;
        // A replica that lacks rows may have forgotten that it follows a later leader. One that does not know of leases would
        // not wait after a restart.
        if !self.core.recovery.eligibility.covers_bucket(token, || group.n.get()) || !self.leases.are_used(group.n) {
            return Err(StoreError::Distrusted);
        }
        let own = &mut serving.rounds.of(group.partition)[place(group)];
        own.follows(round)?;
        let now = self.core.clock.steady();
        if own.granted.awaited_until > now {
            return Err(StoreError::Leased(own.granted.until.saturating_sub(now)));
        }
        own.granted.until = now + LEASE;
        Ok(())
    }

    /// Begins a lease that a majority has granted. `asked_at`: the time before it was asked.
    pub fn begin_lease(&self, group: Group, round: Round, asked_at: Duration) {
        let Some(serving) = self.core.serving.get() else { return };
        let leading = &mut serving.rounds.of(group.partition)[place(group)].leading;
        if let Some(leading) = leading.as_mut().filter(|leading| leading.round == round) {
            leading.leased_until = leading.leased_until.max(asked_at + LEASE_OF_LEADER);
        }
    }

    /// The round in which this node leads a group, and how long its lease lasts, if it has one.
    pub fn lease(&self, group: Group, planned: Epoch) -> Option<(Round, Duration)> {
        let serving = self.core.serving.get()?;
        let round = serving.rounds.led(group, planned, self.core.engine.generation()).ok()?;
        let leading = serving.rounds.get(group).leading.filter(|leading| leading.round == round)?;
        Some((round, leading.leased_until.saturating_sub(self.core.clock.steady())))
    }

    /// Reads a register of which this node is the leader (S9). `None` if it has no lease, or does not know whether its
    /// version is the latest one. Never waits for the disk.
    pub fn read_leased(&self, key: &Key, n: ReplicationFactor, planned: Epoch) -> Option<Object> {
        let group = self.group(key.token(), n)?;
        let round_with_lease =
            || self.lease(group, planned).filter(|(_, left)| !left.is_zero()).map(|(round, _)| round);
        let round = round_with_lease()?;
        // A later version may be acknowledged before it is published here.
        if self.core.writes.stripes.is_queued(key) {
            return None;
        }
        let Ok(Stored::Found(envelope)) =
            self.core.unless_moved(key, planned, self.core.read(key, IoMode::NonBlocking)?)
        else {
            return None;
        };
        let object = Object::decode_verified(&envelope).ok()?;
        let latest = KnownVersion { dot: object.register()?.dot, confirmed_in: round };
        let is_latest = self.latest.get(key) == Some(latest);
        (is_latest && round_with_lease() == Some(round)).then(|| object.into_register())
    }
}

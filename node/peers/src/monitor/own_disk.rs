//! Decides whether this node can write now.

use std::time::Duration;

use rondo_coordinator::Now;
use rondo_storage::store::{EarlierWrites, Store};

use super::probes::Probes;
use super::{Near, witnesses};
use crate::client::Network;
use crate::times::pace::Work;

/// A disk becomes slow when a sync takes this many times as long as at the witnesses. Equal disks vary a lot.
const SLOW_FACTOR: u32 = 16;
/// It stays slow down to this factor, so that the lead does not move back and forth.
const STILL_SLOW_FACTOR: u32 = 2;
/// How long the sync time of a witness is used.
const COMPARISON_INTERVAL: Duration = Duration::from_secs(1);

/// What is known of this node's disk.
#[derive(Debug, Default)]
pub(super) struct OwnDisk {
    /// The writes that were in progress at this time.
    writes: Option<(EarlierWrites, Now)>,
    /// When the present comparison with the witnesses began.
    compared_since: Option<Now>,
    is_slow: bool,
}

impl OwnDisk {
    /// Whether the disk is late, and is being compared with others.
    pub(super) fn is_in_doubt(&self) -> bool {
        self.compared_since.is_some() && !self.is_slow
    }

    /// Returns false if the disk is full, or far slower than those of the near peers.
    pub(super) fn can_write(&mut self, network: &Network, near: &Near<'_>, probes: &mut Probes) -> bool {
        let Some(store) = network.store.get() else { return true };
        let now = network.now();
        let least = network.options().failover_delay_min;
        if self.is_slow || self.age_of_writes(store, now) >= least / 2 {
            network.probe_own_disk();
        }
        // A pause of the process is no fault of its disk.
        let own = network.own_pace.of(Work::Sync).saturating_sub(2 * network.own_stall());
        if own < least / 2 {
            self.compared_since = None;
            self.is_slow = false;
        } else if let Some(theirs) = self.sync_time_of_witnesses(network, near, probes) {
            let factor = if self.is_slow { STILL_SLOW_FACTOR } else { SLOW_FACTOR };
            self.is_slow = own > least.max(theirs * factor);
        }
        !self.is_slow && !store.is_full()
    }

    /// For how long a write has at least been in progress. This costs the writes nothing.
    fn age_of_writes(&mut self, store: &Store, now: Now) -> Duration {
        if let Some((_, since)) = self.writes.filter(|(writes, _)| !store.are_done(*writes)) {
            return now.saturating_sub(since);
        }
        self.writes = Some((store.earlier_writes(), now)).filter(|(writes, _)| !store.are_done(*writes));
        Duration::ZERO
    }

    /// The time within which most witnesses have synced. `None` until they have.
    fn sync_time_of_witnesses(&mut self, network: &Network, near: &Near<'_>, probes: &mut Probes) -> Option<Duration> {
        let now = network.now();
        self.compared_since.take_if(|since| now >= *since + COMPARISON_INTERVAL);
        let since = *self.compared_since.get_or_insert(now);
        let witnesses = witnesses(network, near, network.identity().node());
        let mut times = Vec::from_iter(witnesses.iter().filter_map(|node| probes.measure(*node, Work::Sync, since)));
        times.sort_unstable();
        times.get(witnesses.len() / 2).copied()
    }
}

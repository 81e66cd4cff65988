//! The schedule of exchanges: which pair of nodes compares its data, and when.
//!
//! The node with the smaller id starts the exchanges of a pair, so the pair never has two at a time. The other node can
//! ask it to start one soon.
//!
//! Rows should cross a long link once. So far pairs compare less often, and not while either node gets rows in another way.

use std::collections::BTreeMap;
use std::time::Duration;

use rondo_backoff::Backoff;
use rondo_ring::NodeId;
use rondo_ring::view::Distances;

use crate::options::AntiEntropyOptions;
use crate::round::{PairState, RoundOutcome};

/// Maximum number of concurrent exchanges. Each takes a few MiB of memory.
const RUNNING_MAX: usize = 2;
/// Maximum number of roots that a pair sends in a second. Each has 8 bytes.
const ROOTS_PER_SECOND: u32 = 1_024;
/// Half of the pause after a failed round. Each further failure of the pair doubles the pause.
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// Maximum factor by which pauses get longer after rounds without success or progress.
const BACKOFF_FACTOR_MAX: u32 = 64;

/// A far pair compares once in this many intervals.
const FAR_INTERVALS: u32 = 4;
/// Rows count as arriving for this long after the last ones.
const ARRIVING_FOR: Duration = Duration::from_secs(3);
/// How long a far pair is put off at most, because rows arrive in another way. Hints that make no progress get as long.
const PUT_OFF_MAX: Duration = Duration::from_secs(30);
/// A round would send the same rows as the hints for a node. From this size on, that is worth waiting for.
const MANY_HINT_BYTES: u64 = 256 << 10;
/// How soon a pair that was put off is considered again.
const PUT_OFF_STEP: Duration = Duration::from_secs(1);

/// A way in which a node gets writes that it has missed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Supply {
    /// Other nodes deliver hints.
    Hints,
    /// A round with this node repairs them.
    Round(NodeId),
}

/// The sync status of a pair of nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerSyncStatus {
    /// Whether the nodes agreed when they last compared their data.
    pub in_sync: bool,
    /// When the nodes last agreed.
    pub last_success: Option<Duration>,
}

#[derive(Debug)]
struct Peer {
    /// Whether this node starts the exchanges.
    initiates: bool,
    alive: bool,
    running: bool,
    due: Duration,
    is_far: bool,
    /// A far node is not compared before this time either.
    due_if_far: Duration,
    put_off_since: Option<Duration>,
    /// Set while this node keeps many hints for the peer.
    hints: Option<HintProgress>,
    /// Number of rounds in a row without success or progress.
    fruitless_rounds: u32,
    fingerprint: u64,
    pair_state: PairState,
    /// The configuration when the current round began.
    began_configuration: u64,
    sync_status: PeerSyncStatus,
}

/// The smallest size that the hints for a node have had since it came back, and when they reached it.
#[derive(Clone, Copy, Debug)]
struct HintProgress {
    bytes: u64,
    at: Duration,
}

/// The schedule of the exchanges with all other nodes.
#[derive(Debug)]
pub struct Schedule {
    this: NodeId,
    options: AntiEntropyOptions,
    /// Identifies the layout and the N of all buckets, which determine what a pair shares. Explanations of differences
    /// are valid only for one configuration.
    configuration: u64,
    peers: BTreeMap<NodeId, Peer>,
    /// How and when rows have last arrived.
    supply: Option<(Supply, Duration)>,
}

impl Schedule {
    /// Creates a schedule without other nodes.
    pub fn new(this: NodeId, options: AntiEntropyOptions) -> Self {
        Self { this, options, configuration: 0, peers: BTreeMap::new(), supply: None }
    }

    /// Sets the nodes that share keys with this one, and whether each of them answers. `configuration` identifies the
    /// layout and the N of all buckets. A node that answers again is compared at once, unless it is far. Then its hints come
    /// first, and the pairs of a region that is back begin at different times.
    pub fn set_peers(&mut self, peers: &[(NodeId, bool)], configuration: u64, now: Duration) {
        let changed = self.configuration != configuration;
        self.configuration = configuration;
        self.peers.retain(|id, peer| peer.running || peers.iter().any(|(other, _)| other == id));
        for &(id, alive) in peers {
            let begins = self.this < id;
            let peer = self.peers.entry(id).or_insert_with(|| Peer::new(begins, now));
            if alive && !peer.alive {
                peer.expedite(now);
                let (wait, turn) = (self.options.interval() * FAR_INTERVALS, (self.this.0 ^ id.0) as u8);
                peer.due_if_far = now + (wait + wait * turn.into() / 256).min(PUT_OFF_MAX);
            }
            peer.alive = alive;
            if changed {
                peer.pair_state.explained.clear();
            }
        }
    }

    /// Sets which of these nodes are far away.
    pub fn set_distances(&mut self, distances: &Distances) {
        self.peers.iter_mut().for_each(|(id, peer)| peer.is_far = distances.contains_key(id));
    }

    /// Notes that rows arrive which this node has missed.
    pub fn on_rows(&mut self, supply: Supply, now: Duration) {
        self.supply = Some((supply, now));
    }

    /// Sets the size of the hints that this node keeps for each other one.
    pub fn set_hints(&mut self, bytes_for: impl Fn(NodeId) -> u64, now: Duration) {
        for (&id, peer) in &mut self.peers {
            let bytes = bytes_for(id);
            let has_progress = peer.hints.is_none_or(|before| bytes < before.bytes);

            if bytes < MANY_HINT_BYTES {
                peer.hints = None;
            } else if has_progress || !peer.alive {
                peer.hints = Some(HintProgress { bytes, at: now });
            }
        }
    }

    /// Returns whether an exchange with this node has to wait, whichever side would start it.
    pub fn puts_off(&mut self, id: NodeId, now: Duration) -> bool {
        let Some(peer) = self.peers.get_mut(&id) else { return false };
        if peer.hints.is_some_and(|hints| now < hints.at + PUT_OFF_MAX) {
            return true;
        }
        if !peer.is_far {
            return false;
        }

        let has_other = self.supply.is_some_and(|(supply, at)| supply != Supply::Round(id) && now < at + ARRIVING_FOR);
        let since = peer.put_off_since.unwrap_or(now);
        peer.put_off_since = (has_other && now < since + PUT_OFF_MAX).then_some(since);
        peer.put_off_since.is_some()
    }

    /// The node whose exchange is due first, and when. Far nodes take long, so they leave room for near ones.
    fn first_due(&self) -> Option<(NodeId, Duration)> {
        let has_far = self.peers.values().any(|peer| peer.running && peer.is_far);
        let ready = |peer: &Peer| peer.initiates && peer.alive && !peer.running && !(has_far && peer.is_far);
        let first = self.peers.iter().filter(|(_, peer)| ready(peer)).min_by_key(|(_, peer)| (peer.due(), peer.is_far));
        first.filter(|_| self.running() < RUNNING_MAX).map(|(&id, peer)| (id, peer.due()))
    }

    /// The next node to start an exchange with, and the memory of the last one.
    /// [`on_round_ended`](Self::on_round_ended) must follow.
    pub fn next(&mut self, now: Duration) -> Option<(NodeId, PairState)> {
        loop {
            let (id, _) = self.first_due().filter(|(_, due)| *due <= now)?;
            let is_put_off = self.puts_off(id, now);
            let peer = self.peers.get_mut(&id)?;
            if !is_put_off {
                (peer.running, peer.began_configuration) = (true, self.configuration);
                return Some((id, std::mem::take(&mut peer.pair_state)));
            }
            peer.due = now + PUT_OFF_STEP;
            peer.due_if_far = now + ARRIVING_FOR;
        }
    }

    /// Takes the result of a round.
    pub fn on_round_ended(&mut self, id: NodeId, outcome: RoundOutcome, now: Duration) {
        let interval = self.options.interval();
        let Some(peer) = self.peers.get_mut(&id) else { return };
        peer.running = false;
        let repaired = outcome.succeeded && outcome.keys_differing > 0;
        let progress = repaired && outcome.fingerprint != peer.fingerprint;
        let agreed = outcome.pair_state.in_sync;
        // Some partition could not be compared, for example because a tree is not built yet.
        let incomplete = outcome.succeeded && !outcome.complete;
        let is_fruitless = !outcome.succeeded || incomplete || (repaired && !progress);
        peer.fruitless_rounds = if is_fruitless { peer.fruitless_rounds.saturating_add(1) } else { 0 };
        peer.fingerprint = outcome.fingerprint;
        if outcome.succeeded {
            peer.sync_status.in_sync = agreed;
        }
        if agreed {
            peer.sync_status.last_success = Some(now);
        }
        let roots = Duration::from_secs(1) * outcome.roots as u32 / ROOTS_PER_SECOND;
        let lengthened = |pause: Duration| {
            Backoff::new(pause, pause.saturating_mul(BACKOFF_FACTOR_MAX)).pause(peer.fruitless_rounds)
        };
        peer.due = match () {
            () if progress => now,
            () if !outcome.succeeded => now + lengthened(RETRY_AFTER),
            () if repaired => now + lengthened(interval),
            () if incomplete => now + lengthened(RETRY_AFTER).min(interval).max(roots),
            () => now + interval.max(roots),
        };
        if outcome.succeeded && !progress && !incomplete {
            peer.due_if_far = now + interval * FAR_INTERVALS;
        }
        peer.pair_state = outcome.pair_state;
        if peer.began_configuration != self.configuration {
            peer.pair_state.explained.clear();
        }
    }

    /// Notes that the other node has started an exchange. `in_sync`: the two nodes agreed after the last one, or agree
    /// now.
    pub fn on_peer_exchange(&mut self, id: NodeId, in_sync: bool, now: Duration) {
        let begins = self.this < id;
        let peer = self.peers.entry(id).or_insert_with(|| Peer::new(begins, now));
        peer.sync_status.in_sync = in_sync;
        if in_sync {
            peer.sync_status.last_success = Some(now);
            peer.put_off_since = None;
        }
    }

    /// Makes an exchange with this node due at once.
    pub fn expedite(&mut self, id: NodeId, now: Duration) {
        if let Some(peer) = self.peers.get_mut(&id) {
            peer.expedite(now);
        }
    }

    /// The nodes that start the exchanges with this one. This node can ask them to start one soon.
    pub fn initiating_peers(&self) -> Vec<NodeId> {
        self.peers.iter().filter(|(_, peer)| !peer.initiates && peer.alive).map(|(&id, _)| id).collect()
    }

    /// The sync status with each other node.
    pub fn sync_statuses(&self) -> impl Iterator<Item = (NodeId, PeerSyncStatus)> + '_ {
        self.peers.iter().map(|(&id, peer)| (id, peer.sync_status))
    }

    /// The number of rounds in progress.
    pub fn running(&self) -> usize {
        self.peers.values().filter(|peer| peer.running).count()
    }

    /// When to call [`next`](Self::next) again, if nothing else happens.
    pub fn wake_at(&self) -> Option<Duration> {
        self.first_due().map(|(_, due)| due)
    }
}

impl Peer {
    fn new(initiates: bool, now: Duration) -> Self {
        Self {
            initiates,
            alive: true,
            running: false,
            due: now,
            is_far: false,
            due_if_far: now,
            put_off_since: None,
            hints: None,
            fruitless_rounds: 0,
            fingerprint: 0,
            pair_state: PairState::default(),
            began_configuration: 0,
            sync_status: PeerSyncStatus::default(),
        }
    }

    fn expedite(&mut self, now: Duration) {
        self.fruitless_rounds = 0;
        (self.due, self.due_if_far) = (now, now);
    }

    fn due(&self) -> Duration {
        if self.is_far { self.due.max(self.due_if_far) } else { self.due }
    }
}

#[cfg(test)]
mod tests;

//! Decides when this node starts an anti-entropy round with each of the nodes that it shares keys with.
//!
//! In a *round*, two nodes compare their Merkle trees and repair the differences. (*Exchange* means the same.) The
//! server calls [`Schedule::next`] to get the peer that is due, runs a round with it, and reports the outcome. The node
//! with the smaller id starts the rounds of a pair, so the pair never runs two at a time. The other node can ask it to
//! start one soon.
//!
//! Usually a pair runs one round per *interval*, the setting `anti_entropy.interval_ms`. A peer is *far* if its
//! measured round trip is long, and far pairs compare less often.
//!
//! A round is *put off* while it would send rows that are already on their way. For example, n3 returns from an outage:
//!
//! - n1 has many hints for n3. It puts off their round for as long as the hints keep shrinking.
//! - n3 is receiving the rows that it has missed, from hints or from a round with its neighbour n2. It puts off its
//!   round with the far node n4, so that the same rows do not cross the long link too.
//!
//! `now`, and every `Duration` that says when something happens, is a time on the node's monotonic clock.

use std::collections::BTreeMap;
use std::time::Duration;

use rondo_backoff::Backoff;
use rondo_ring::NodeId;
use rondo_ring::view::Distances;

use crate::options::AntiEntropyOptions;
use crate::round::{PairState, RoundOutcome};

/// Maximum number of concurrent exchanges. Each takes a few MiB of memory.
const RUNNING_MAX: usize = 2;
/// Maximum number of Merkle roots that a pair sends in a second. Each has 8 bytes.
const ROOTS_PER_SECOND: u32 = 1_024;
/// The base of the backoff after failed rounds. The pause is twice this after the first failure, and doubles with each
/// further one.
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// Maximum factor by which pauses get longer after rounds without success or progress.
const BACKOFF_FACTOR_MAX: u32 = 64;

/// A far pair compares once in this many intervals. The interval is the setting `anti_entropy.interval_ms`.
const FAR_INTERVALS: u32 = 4;
/// This node counts as receiving missed rows for this long after the last ones have arrived.
const ARRIVING_FOR: Duration = Duration::from_secs(3);
/// The longest time for which a round is put off, either for rows that arrive in another way or for hints that make no
/// progress.
const PUT_OFF_MAX: Duration = Duration::from_secs(30);
/// A round would send the same rows as the hints for a node. If the hints have at least this size, the round waits for
/// their delivery.
const MANY_HINT_BYTES: u64 = 256 << 10;
/// How soon a pair that was put off is considered again.
const PUT_OFF_STEP: Duration = Duration::from_secs(1);

/// A way in which a node gets writes that it has missed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CatchUpMethod {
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
    /// Whether a round with the peer is in progress.
    running: bool,
    /// When the next round is due, if the peer is near. The method `due()` covers both near and far peers.
    due: Duration,
    /// Whether the measured round trip to the peer is long.
    is_far: bool,
    /// A round with a far peer waits for this time as well as for `due`. It is kept for near peers too, but ignored.
    due_if_far: Duration,
    /// Since when rounds with a far peer are put off because rows arrive in another way.
    put_off_since: Option<Duration>,
    /// Set while this node keeps many hints for the peer.
    hints: Option<HintProgress>,
    /// The number of consecutive rounds without success or progress.
    fruitless_rounds: u32,
    /// A hash of the differences that the last round found ([`RoundOutcome::fingerprint`]).
    fingerprint: u64,
    /// What the last round has left for the next: where to continue, and which differences to ignore.
    pair_state: PairState,
    /// The schedule's `configuration` when the current round began.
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
    /// A number that changes with the layout and with the N of any bucket, which determine the keys that a pair shares.
    /// Rounds ignore the differences that come only from unshared keys ([`PairState::explained`]). When this number
    /// changes, they must examine those differences again.
    configuration: u64,
    peers: BTreeMap<NodeId, Peer>,
    /// How and when rows that this node had missed last arrived.
    supply: Option<(CatchUpMethod, Duration)>,
}

impl Schedule {
    /// Creates a schedule without other nodes.
    pub fn new(this: NodeId, options: AntiEntropyOptions) -> Self {
        Self { this, options, configuration: 0, peers: BTreeMap::new(), supply: None }
    }

    /// Sets the nodes that share keys with this one, each as `(id, is_alive)`. `configuration` identifies the
    /// layout and the N of all buckets. A node that comes back is compared immediately, unless it is far.
    pub fn set_peers(&mut self, peers: &[(NodeId, bool)], configuration: u64, now: Duration) {
        let has_configuration_changed = self.configuration != configuration;
        self.configuration = configuration;

        self.peers.retain(|id, peer| peer.running || peers.iter().any(|(other, _)| other == id));

        for &(id, alive) in peers {
            let initiates = self.this < id;
            let peer = self.peers.entry(id).or_insert_with(|| Peer::new(initiates, now));

            let has_returned = alive && !peer.alive;
            if has_returned {
                peer.expedite(now);
                peer.due_if_far = now + far_delay_after_return(self.this, id, self.options.interval());
            }
            peer.alive = alive;

            if has_configuration_changed {
                peer.pair_state.explained.clear();
            }
        }
    }

    /// Sets which peers are far away. `distances` has only the far ones.
    pub fn set_distances(&mut self, distances: &Distances) {
        for (id, peer) in &mut self.peers {
            peer.is_far = distances.contains_key(id);
        }
    }

    /// Notes that rows arrive which this node has missed.
    pub fn on_rows(&mut self, supply: CatchUpMethod, now: Duration) {
        self.supply = Some((supply, now));
    }

    /// Sets the size of the hints that this node keeps for each other one.
    pub fn set_hints(&mut self, bytes_for: impl Fn(NodeId) -> u64, now: Duration) {
        for (&id, peer) in &mut self.peers {
            let bytes = bytes_for(id);
            let has_progress = peer.hints.is_none_or(|before| bytes < before.bytes);

            // A peer that is down cannot take hints, so the time without progress only counts from its return.
            if bytes < MANY_HINT_BYTES {
                peer.hints = None;
            } else if has_progress || !peer.alive {
                peer.hints = Some(HintProgress { bytes, at: now });
            }
        }
    }

    /// Returns whether a round with the node `id` has to wait, because it would send rows that are on their way.
    ///
    /// The server also calls this when that node starts a round, and refuses the round if so. For a far peer, the call
    /// records when the wait began.
    pub fn puts_off(&mut self, id: NodeId, now: Duration) -> bool {
        let Some(peer) = self.peers.get_mut(&id) else { return false };

        // This node has many hints for the peer, and their delivery has made progress within `PUT_OFF_MAX`.
        if peer.hints.is_some_and(|hints| now < hints.at + PUT_OFF_MAX) {
            return true;
        }
        if !peer.is_far {
            return false;
        }

        // A far peer's round waits while missed rows arrive from hints or from a round with another node, but for at
        // most `PUT_OFF_MAX`.
        let has_other_supply =
            self.supply.is_some_and(|(supply, at)| supply != CatchUpMethod::Round(id) && now < at + ARRIVING_FOR);
        let since = peer.put_off_since.unwrap_or(now);
        let is_put_off = has_other_supply && now < since + PUT_OFF_MAX;

        peer.put_off_since = if is_put_off { Some(since) } else { None };
        is_put_off
    }

    /// The node whose exchange is due first, and when. `None` if no exchange can start until a running one ends.
    fn first_due(&self) -> Option<(NodeId, Duration)> {
        if self.running() >= RUNNING_MAX {
            return None;
        }

        // Rounds with far nodes take long. Only one runs at a time, which leaves room for near nodes.
        let is_far_round_running = self.peers.values().any(|peer| peer.running && peer.is_far);
        let may_start = |peer: &Peer| peer.is_ready() && !(peer.is_far && is_far_round_running);

        let candidates = self.peers.iter().filter(|(_, peer)| may_start(peer));
        let (&id, peer) = candidates.min_by_key(|(_, peer)| (peer.due(), peer.is_far))?;
        Some((id, peer.due()))
    }

    /// The next node to start an exchange with, and the state that the previous round with it left behind.
    /// [`on_round_ended`](Self::on_round_ended) must follow.
    pub fn next(&mut self, now: Duration) -> Option<(NodeId, PairState)> {
        loop {
            let (id, due) = self.first_due()?;
            if due > now {
                return None;
            }

            let is_put_off = self.puts_off(id, now);
            let peer = self.peers.get_mut(&id)?;
            if is_put_off {
                peer.due = now + PUT_OFF_STEP;
                peer.due_if_far = now + ARRIVING_FOR;
                continue;
            }

            peer.running = true;
            peer.began_configuration = self.configuration;
            return Some((id, std::mem::take(&mut peer.pair_state)));
        }
    }

    /// Takes the result of a round, and schedules the next round with the same node.
    pub fn on_round_ended(&mut self, id: NodeId, outcome: RoundOutcome, now: Duration) {
        let Some(peer) = self.peers.get_mut(&id) else { return };
        peer.running = false;
        peer.schedule_next_round(&outcome, self.options.interval(), now);

        let agreed = outcome.pair_state.in_sync;
        if outcome.succeeded {
            peer.sync_status.in_sync = agreed;
        }
        if agreed {
            peer.sync_status.last_success = Some(now);
        }

        peer.pair_state = outcome.pair_state;
        // Rare: the keys that the pair shares have changed during the round, so the differences that it has marked as
        // harmless (`explained`) must be examined again.
        if peer.began_configuration != self.configuration {
            peer.pair_state.explained.clear();
        }
    }

    /// Notes that the other node has started an exchange. `in_sync` says whether the two nodes agreed after their last
    /// exchange, or agree now.
    pub fn on_peer_exchange(&mut self, id: NodeId, in_sync: bool, now: Duration) {
        let initiates = self.this < id;
        let peer = self.peers.entry(id).or_insert_with(|| Peer::new(initiates, now));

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

    /// Whether this node could start a round with the peer once it is due.
    fn is_ready(&self) -> bool {
        self.initiates && self.alive && !self.running
    }

    /// Sets when the next round is due.
    ///
    /// | the round that has ended | pause |
    /// |---|---|
    /// | compared everything, and had nothing to repair (usual) | the interval |
    /// | repaired new differences | none |
    /// | failed | backoff from `RETRY_AFTER` |
    /// | is stuck: it repaired the same differences as the one before | backoff from the interval |
    /// | could not compare every partition | backoff from `RETRY_AFTER`, up to the interval |
    fn schedule_next_round(&mut self, outcome: &RoundOutcome, interval: Duration, now: Duration) {
        let has_repaired = outcome.succeeded && outcome.keys_differing > 0;
        // If a round finds exactly the same differences as the previous one, the previous repair had no effect.
        let has_progressed = has_repaired && outcome.fingerprint != self.fingerprint;
        let is_stuck = has_repaired && !has_progressed;
        // Some partition could not be compared, for example because its tree is not built yet.
        let is_incomplete = outcome.succeeded && !outcome.complete;

        let is_fruitless = !outcome.succeeded || is_incomplete || is_stuck;
        self.fruitless_rounds = if is_fruitless { self.fruitless_rounds.saturating_add(1) } else { 0 };
        self.fingerprint = outcome.fingerprint;

        // The more roots the round has sent, the longer the next one must wait to stay within `ROOTS_PER_SECOND`.
        let pause_for_roots = Duration::from_secs(1) * outcome.roots as u32 / ROOTS_PER_SECOND;
        let pause = if has_progressed {
            Duration::ZERO
        } else if !outcome.succeeded {
            self.with_backoff(RETRY_AFTER)
        } else if is_stuck {
            self.with_backoff(interval)
        } else if is_incomplete {
            self.with_backoff(RETRY_AFTER).min(interval).max(pause_for_roots)
        } else {
            interval.max(pause_for_roots)
        };
        self.due = now + pause;

        // The long pause of a far pair follows only a complete round that had nothing new to repair.
        if outcome.succeeded && !has_progressed && !is_incomplete {
            self.due_if_far = now + interval * FAR_INTERVALS;
        }
    }

    /// Doubles a pause for each fruitless round, up to [`BACKOFF_FACTOR_MAX`] times its length.
    fn with_backoff(&self, pause: Duration) -> Duration {
        Backoff::new(pause, pause.saturating_mul(BACKOFF_FACTOR_MAX)).pause(self.fruitless_rounds)
    }

    fn expedite(&mut self, now: Duration) {
        self.fruitless_rounds = 0;
        self.due = now;
        self.due_if_far = now;
    }

    fn due(&self) -> Duration {
        if self.is_far { self.due.max(self.due_if_far) } else { self.due }
    }
}

/// How long the first round waits after a far peer has come back, so that hints are delivered first. The delay depends
/// on the two ids, so that the pairs of a returning region do not all begin at once.
fn far_delay_after_return(this: NodeId, peer: NodeId, interval: Duration) -> Duration {
    let far_interval = interval * FAR_INTERVALS;
    let stagger_in_256ths = (this.0 ^ peer.0) as u8;
    let stagger = far_interval * stagger_in_256ths.into() / 256;

    (far_interval + stagger).min(PUT_OFF_MAX)
}

#[cfg(test)]
mod tests;

//! The schedule of exchanges: which pair of nodes compares its data, and when.
//!
//! The node with the smaller id starts the exchanges of a pair, so the pair never has two at a time. The other node can
//! ask it to start one soon.
//!
//! Rows should cross a long link once. So far pairs compare less often, and not while either node gets rows in another way.

use std::collections::BTreeMap;
use std::time::Duration;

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
/// How long a far pair is put off at most, because rows arrive in another way.
const PUT_OFF_MAX: Duration = Duration::from_secs(30);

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
    /// Number of rounds in a row without success or progress.
    fruitless_rounds: u32,
    fingerprint: u64,
    pair_state: PairState,
    /// The configuration when the current round began.
    began_configuration: u64,
    sync_status: PeerSyncStatus,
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

    /// Returns whether an exchange with this node has to wait, whichever side would start it.
    pub fn puts_off(&mut self, id: NodeId, now: Duration) -> bool {
        let Some(peer) = self.peers.get_mut(&id).filter(|peer| peer.is_far) else { return false };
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
        let patience = 2_u32.saturating_pow(peer.fruitless_rounds).min(BACKOFF_FACTOR_MAX);
        peer.due = match () {
            () if progress => now,
            () if !outcome.succeeded => now + RETRY_AFTER * patience,
            () if repaired => now + interval * patience,
            () if incomplete => now + (RETRY_AFTER * patience).min(interval).max(roots),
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
mod tests {
    use super::*;

    const SMALL: NodeId = NodeId(1);
    const THIS: NodeId = NodeId(2);
    const GREAT: NodeId = NodeId(3);
    const MS: Duration = Duration::from_millis(1);

    fn schedule(peers: &[(NodeId, bool)]) -> Schedule {
        let mut schedule = Schedule::new(THIS, AntiEntropyOptions::default());
        schedule.set_peers(peers, 1, Duration::ZERO);
        schedule
    }

    fn succeeded(in_sync: bool, keys_differing: u64, fingerprint: u64) -> RoundOutcome {
        let pair_state = PairState { in_sync, ..PairState::default() };
        RoundOutcome {
            succeeded: true,
            complete: true,
            pair_state,
            keys_differing,
            fingerprint,
            ..RoundOutcome::default()
        }
    }

    /// Makes a round with this outcome. Returns the time until the next one is due.
    fn next_after(schedule: &mut Schedule, outcome: RoundOutcome, now: Duration) -> Duration {
        assert_eq!(schedule.next(now).map(|(peer, _)| peer), Some(GREAT));
        assert_eq!(schedule.next(now), None, "one exchange of a pair at a time");
        schedule.on_round_ended(GREAT, outcome, now);
        schedule.wake_at().unwrap() - now
    }

    #[test]
    fn the_smaller_one_begins_and_only_with_those_that_answer() {
        let mut schedule = schedule(&[(SMALL, true), (GREAT, false)]);
        assert_eq!((schedule.next(MS), schedule.wake_at()), (None, None));
        schedule.set_peers(&[(SMALL, true), (GREAT, true)], 1, 5 * MS);
        assert_eq!(schedule.wake_at(), Some(5 * MS));
        assert_eq!(schedule.initiating_peers(), [SMALL]);
        assert_eq!(schedule.next(5 * MS).map(|(peer, _)| peer), Some(GREAT));
    }

    #[test]
    fn a_difference_is_followed_up_and_no_progress_is_waited_out() {
        let mut schedule = schedule(&[(GREAT, true)]);
        let interval = AntiEntropyOptions::default().interval();
        assert_eq!(next_after(&mut schedule, succeeded(true, 0, 0), MS), interval);
        let mut now = MS + interval;
        assert_eq!(next_after(&mut schedule, succeeded(false, 5, 77), now), Duration::ZERO);
        for times in [2, 4, 8, 16, 32, 64, 64] {
            assert_eq!(next_after(&mut schedule, succeeded(false, 5, 77), now), interval * times);
            now += interval * times;
        }
        assert_eq!(next_after(&mut schedule, succeeded(true, 0, 0), now), interval);
    }

    #[test]
    fn a_failure_is_tried_again_sooner_and_a_return_ends_the_wait() {
        let mut schedule = schedule(&[(GREAT, true)]);
        let mut now = Duration::ZERO;
        for times in [2, 4, 8, 16, 32, 64, 64] {
            let wait = next_after(&mut schedule, RoundOutcome::default(), now);
            assert_eq!(wait, RETRY_AFTER * times);
            now += wait;
        }
        schedule.on_round_ended(GREAT, RoundOutcome::default(), now);
        schedule.set_peers(&[(GREAT, false)], 1, now);
        schedule.set_peers(&[(GREAT, true)], 1, now);
        assert_eq!(schedule.wake_at(), Some(now));
    }

    #[test]
    fn what_could_not_be_compared_is_looked_at_again_soon() {
        let mut schedule = schedule(&[(GREAT, true)]);
        let interval = AntiEntropyOptions::default().interval();
        let mut now = Duration::ZERO;
        for times in [2, 4, 8, 16, 32] {
            let incomplete = RoundOutcome { complete: false, ..succeeded(false, 0, 0) };
            let wait = next_after(&mut schedule, incomplete, now);
            assert_eq!(wait, (RETRY_AFTER * times).min(interval));
            now += wait;
        }
        assert_eq!(next_after(&mut schedule, succeeded(true, 0, 0), now), interval);
    }

    /// The other node may start an exchange before this one has learned that they share keys.
    #[test]
    fn what_is_heard_of_a_pair_before_it_is_known_stays() {
        let mut schedule = Schedule::new(THIS, AntiEntropyOptions::default());
        schedule.on_peer_exchange(SMALL, true, MS);
        schedule.set_peers(&[(SMALL, true)], 1, 2 * MS);
        let sync_status = schedule.sync_statuses().next().map(|(_, sync_status)| sync_status);
        assert_eq!(sync_status, Some(PeerSyncStatus { in_sync: true, last_success: Some(MS) }));
    }

    #[test]
    fn explanations_end_with_the_configuration_they_were_found_under() {
        let mut schedule = schedule(&[(GREAT, true)]);
        let pair_state = PairState { explained: [(rondo_ring::PartitionId(3), 9)].into(), ..PairState::default() };
        schedule.next(Duration::ZERO).unwrap();
        schedule.on_round_ended(
            GREAT,
            RoundOutcome { succeeded: true, pair_state: pair_state.clone(), ..RoundOutcome::default() },
            Duration::ZERO,
        );
        schedule.set_peers(&[(GREAT, true)], 1, Duration::ZERO);
        let later = Duration::from_secs(100);
        assert_eq!(schedule.next(later), Some((GREAT, pair_state.clone())));
        schedule.on_round_ended(GREAT, RoundOutcome { succeeded: true, pair_state, ..RoundOutcome::default() }, later);
        schedule.set_peers(&[(GREAT, true)], 2, later);
        assert_eq!(schedule.next(2 * later), Some((GREAT, PairState::default())));
    }

    fn with_far(peers: &[NodeId]) -> Schedule {
        let mut schedule = schedule(&Vec::from_iter(peers.iter().map(|&id| (id, true))));
        schedule.set_distances(&peers.iter().map(|&id| (id, 150 * MS)).collect());
        schedule
    }

    #[test]
    fn a_far_pair_compares_less_often_and_lets_hints_go_first() {
        let (mut schedule, interval) = (with_far(&[GREAT]), AntiEntropyOptions::default().interval());
        assert_eq!(next_after(&mut schedule, succeeded(false, 5, 77), MS), Duration::ZERO, "a repair goes on");
        assert_eq!(next_after(&mut schedule, succeeded(true, 0, 0), MS), 4 * interval);
        let back = 100 * interval;
        schedule.set_peers(&[(GREAT, false)], 1, back);
        schedule.set_peers(&[(GREAT, true)], 1, back);
        assert!((4 * interval..8 * interval).contains(&(schedule.wake_at().unwrap() - back)));
        schedule.expedite(GREAT, back);
        assert_eq!(schedule.wake_at(), Some(back));
    }

    #[test]
    fn rows_come_from_one_far_node_at_a_time_but_no_pair_waits_for_ever() {
        let mut schedule = with_far(&[SMALL, GREAT, NodeId(4)]);
        for now in (0..30).map(Duration::from_secs) {
            schedule.on_rows(Supply::Round(SMALL), now);
            assert!(!schedule.puts_off(SMALL, now) && schedule.next(now).is_none(), "{now:?}");
        }
        assert!(schedule.next(PUT_OFF_MAX).is_some() && schedule.next(PUT_OFF_MAX).is_none());
        schedule.on_rows(Supply::Hints, PUT_OFF_MAX);
        assert!(schedule.puts_off(SMALL, PUT_OFF_MAX) && !schedule.puts_off(SMALL, PUT_OFF_MAX + ARRIVING_FOR));
    }

    #[test]
    fn many_roots_are_compared_less_often() {
        let mut schedule = schedule(&[(GREAT, true)]);
        let outcome = RoundOutcome { roots: 16_384, ..succeeded(false, 0, 0) };
        assert_eq!(next_after(&mut schedule, outcome, MS), Duration::from_secs(16));
    }

    #[test]
    fn both_sides_know_how_they_stand() {
        let mut schedule = schedule(&[(SMALL, true)]);
        let sync_status = |schedule: &Schedule| schedule.sync_statuses().next().unwrap().1;
        assert_eq!(sync_status(&schedule), PeerSyncStatus::default());
        schedule.on_peer_exchange(SMALL, true, MS);
        schedule.on_peer_exchange(SMALL, false, 2 * MS);
        assert_eq!(sync_status(&schedule), PeerSyncStatus { in_sync: false, last_success: Some(MS) });
    }
}

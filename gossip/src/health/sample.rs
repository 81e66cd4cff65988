//! The input of the health monitor: a [`Sample`] of everything that a node has measured about itself and its peers.
//!
//! The server takes one for each check. From it, the monitor decides whether this node can write, and which peers have
//! stalled. All times are on the monotonic clock of the process.
//!
//! - Requests travel to a peer in *batches*, so response times are measured for each batch.
//! - A peer is *near* if it is in this node's data centre, and *far* otherwise.
//! - A node's *pace* is how long one kind of work currently takes there, judged by its slowest recent times. A higher
//!   pace is slower.
//!
//! Slowness is relative. If n2 takes 200 ms for a sync while n1 and n3 take 5 ms, n2 stands out. If all take 200 ms,
//! none does. The methods at the end compute the figures for such comparisons.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rondo_ring::{ClusterVersion, NodeId};

use super::limits::WITNESSES;
use super::pace::median;
use super::{Echo, ProbeResult};

/// The kinds of work whose times are measured separately, because a slow disk delays only syncs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkKind {
    /// Answering a request that needs no disk.
    Answer,
    /// A sync of the commit log.
    Sync,
}

impl WorkKind {
    /// Both kinds.
    pub const ALL: [Self; 2] = [Self::Answer, Self::Sync];
}

/// The kinds of batch for which clients wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Traffic {
    /// Reads of single keys.
    Read,
    /// Writes to a replica.
    Write,
    /// Forwarded requests. They may wait for a far replica.
    Forward,
    /// Forwarded requests that need only near replicas.
    LocalForward,
    /// Pages of listings.
    List,
}

impl Traffic {
    /// All kinds, in the order of [`PeerSample::traffic`].
    pub const ALL: [Self; 5] = [Self::Read, Self::Write, Self::Forward, Self::LocalForward, Self::List];
    /// The kinds that wait for a sync.
    pub(super) const WRITES: [Self; 3] = [Self::Write, Self::Forward, Self::LocalForward];
}

/// Everything that a node has measured at one moment.
#[derive(Clone, Debug)]
pub struct Sample {
    /// This node.
    pub this: NodeId,
    /// The moment of the sample.
    pub now: Duration,
    /// Determines which requests the peers understand.
    pub cluster_version: ClusterVersion,
    /// For how long this process has recently been kept from running ([`Pauses::recent`](super::Pauses::recent)).
    pub recent_pause: Duration,
    /// This node's disk.
    pub disk: DiskSample,
    /// A new reading of the counters. There is one about every second; other samples have `None`.
    pub totals: Option<Totals>,
    /// When a peer last asked this node to step down, that is, to let other replicas coordinate writes.
    pub asked_to_step_down_at: Option<Duration>,
    /// The nodes that this one has contacted.
    pub peers: BTreeMap<NodeId, PeerSample>,
    /// The members that are suspect or down.
    pub not_up: BTreeSet<NodeId>,
    /// The results of the probes, small requests that measure a peer, that have ended since the last sample.
    pub answers: Vec<ProbeResult>,
    /// The echoes, which test paths with large packets, that have come back since the last sample.
    pub echoes: Vec<Echo>,
}

/// The present state of this node's disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskSample {
    /// Whether new values are refused for lack of space.
    pub is_full: bool,
    /// A lower bound on the age of the oldest write that is in progress.
    pub write_age: Duration,
    /// This disk's [pace](super::pace::RecentTimes::at) for a sync. A sync in progress counts with its time so far.
    pub sync_time: Duration,
    /// The node times single syncs, from the moment that it queues them. This is the age of the one in progress, or
    /// zero.
    pub sync_age: Duration,
}

/// Counters since the start of the process, and the state of the commit log.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    /// When they were read.
    pub at: Duration,
    /// For how long the process has not run in total ([`Pauses::total`](super::Pauses::total)).
    pub paused: Duration,
    /// Completed syncs of the commit log.
    pub syncs: u64,
    /// The total duration of those syncs.
    pub sync_time: Duration,
    /// The age of the log's write or sync that is in progress, or zero.
    pub log_wait: Duration,
    /// The age of the oldest read that is in progress, or zero.
    pub read_wait: Duration,
    /// Whether the last write has ended with an error.
    pub last_write_failed: bool,
}

/// What this node has measured of one peer.
#[derive(Clone, Copy, Debug, Default)]
pub struct PeerSample {
    /// The round-trip time to a far peer. It is exactly zero for a near peer, and so also tells the two apart.
    pub distance: Duration,
    /// Whether requests to the peer fail, or are overdue.
    pub is_failing: bool,
    /// Whether even reads fail or are overdue, which a slow disk does not explain.
    pub is_silent: bool,
    /// Whether the peer's last batch or answer said that it is [stuck](rondo_ring::Measurements::stuck): it gets no
    /// write done in time.
    pub says_it_is_stuck: bool,
    /// When the peer last answered, on any connection.
    pub answered_at: Duration,
    /// The batches of each kind, indexed by [`Traffic`].
    pub traffic: [TrafficSample; 5],
    /// The peer's paces, indexed by [`WorkKind`]. `None` without recent work.
    pub paces: [Option<Duration>; 2],
    /// The write time that the peer has reached in each of the last three measuring periods
    /// ([`RecentTimes::sustained`](super::pace::RecentTimes::sustained)), so that one slow write does not raise it.
    /// Writes go to every replica, so they also measure a peer that reads avoid.
    pub sustained_write_time: Option<Duration>,
}

/// The batches of one kind to one peer.
#[derive(Clone, Copy, Debug, Default)]
pub struct TrafficSample {
    /// How long the oldest unanswered batch has waited, beyond what the distance explains.
    pub waited: Duration,
    /// The 95th percentile of the answer times. `None` with too few samples.
    pub p95: Option<Duration>,
}

impl PeerSample {
    /// How long the oldest unanswered batch of these kinds has waited.
    pub(super) fn longest_wait(&self, kinds: &[Traffic]) -> Duration {
        kinds.iter().map(|kind| self.traffic[*kind as usize].waited).max().unwrap_or_default()
    }
}

impl Sample {
    /// The peers in this node's data centre.
    pub(super) fn near(&self) -> impl Iterator<Item = (NodeId, &PeerSample)> {
        self.peers.iter().filter(|(_, peer)| peer.distance.is_zero()).map(|(node, peer)| (*node, peer))
    }

    /// The *witnesses* for a node that seems slow: a few other near peers, with which it is compared.
    pub(super) fn witnesses(&self, suspect: NodeId) -> Vec<NodeId> {
        let candidates = self.near().filter(|(node, peer)| *node != suspect && !peer.is_failing);
        candidates.map(|(node, _)| node).take(WITNESSES).collect()
    }

    /// The median of the near peers' p95 for a kind of batch. One slow peer does not raise it.
    pub(super) fn usual_p95(&self, kind: Traffic) -> Duration {
        median(self.near().filter_map(|(_, peer)| peer.traffic[kind as usize].p95))
    }

    /// The pace with which the peer `suspect` is compared: the median pace of the other peers, or this node's own pace
    /// if that is slower. A node that is slow itself cannot blame another one for being as slow.
    pub(super) fn pace_of_others(&self, suspect: NodeId, work: WorkKind) -> Duration {
        let own_pace = match work {
            // This node sends no requests to itself. But it could not have answered one during a pause, so the length
            // of its pauses stands for its response time.
            WorkKind::Answer => self.recent_pause,
            WorkKind::Sync => self.disk.sync_time,
        };

        let others = self.peers.iter().filter(|(node, _)| **node != suspect);
        let median_pace = median(others.filter_map(|(_, peer)| peer.paces[work as usize]));

        own_pace.max(median_pace)
    }
}

//! The measurements that the monitor judges. All times are on the monotonic clock of the process.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use rondo_ring::{ClusterVersion, NodeId};

use super::limits::WITNESSES;
use super::pace::of_most;
use super::{Echo, ProbeAnswer};

/// What takes its time. A slow disk delays only the second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    /// An answer that needs no disk.
    Answer,
    /// A sync of the commit log.
    Sync,
}

impl Work {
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
    /// Tells which requests the peers understand.
    pub cluster_version: ClusterVersion,
    /// See [`Pauses::recent`](super::Pauses::recent).
    pub recent_pause: Duration,
    /// This node's disk.
    pub disk: DiskSample,
    /// A new reading of the counters. There is one about every second.
    pub totals: Option<Totals>,
    /// When a peer last asked this node to step down.
    pub asked_to_step_down_at: Option<Duration>,
    /// The nodes that this one has contacted.
    pub peers: BTreeMap<NodeId, PeerSample>,
    /// The members that are suspect or down.
    pub not_up: BTreeSet<NodeId>,
    /// The probes that have ended since the last sample.
    pub answers: Vec<ProbeAnswer>,
    /// The echoes that have come back since the last sample.
    pub echoes: Vec<Echo>,
}

/// The present state of this node's disk.
#[derive(Clone, Copy, Debug, Default)]
pub struct DiskSample {
    /// Whether new values are refused for lack of space.
    pub is_full: bool,
    /// For how long some write has at least been in progress.
    pub write_age: Duration,
    /// The [pace](super::pace::Pace::at) of the measured syncs, including one that is in progress.
    pub sync_time: Duration,
    /// For how long the measured sync has been in progress. Zero if there is none.
    pub sync_age: Duration,
}

/// Counters since the start of the process, and the state of the commit log.
#[derive(Clone, Copy, Debug, Default)]
pub struct Totals {
    /// When they were read.
    pub at: Duration,
    /// See [`Pauses::total`](super::Pauses::total).
    pub paused: Duration,
    /// Completed syncs of the commit log.
    pub syncs: u64,
    /// Their total duration.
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
    /// The round trip to a far peer. Zero for one in this data centre.
    pub distance: Duration,
    /// Whether requests to the peer fail, or are overdue.
    pub is_failing: bool,
    /// Whether that holds for reads too, so that a slow disk does not explain it.
    pub is_silent: bool,
    /// Whether the peer had found itself [stuck](rondo_ring::Measurements::stuck) when it sent its last batch or answer.
    pub says_it_is_stuck: bool,
    /// When the peer last answered, on any connection.
    pub answered_at: Duration,
    /// For each kind of [`Traffic`].
    pub traffic: [TrafficSample; 5],
    /// The peer's pace for each kind of [`Work`]. `None` without recent work.
    pub paces: [Option<Duration>; 2],
    /// See [`Pace::sustained`](super::pace::Pace::sustained). Writes go to every replica, so they also measure a peer that
    /// reads avoid.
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
    pub(super) fn longest_wait(&self, kinds: &[Traffic]) -> Duration {
        kinds.iter().map(|kind| self.traffic[*kind as usize].waited).max().unwrap_or_default()
    }
}

impl Sample {
    /// The peers in this node's data centre.
    pub(super) fn near(&self) -> impl Iterator<Item = (NodeId, &PeerSample)> {
        self.peers.iter().filter(|(_, peer)| peer.distance.is_zero()).map(|(node, peer)| (*node, peer))
    }

    /// The peers with which a node is compared.
    pub(super) fn witnesses(&self, of: NodeId) -> Vec<NodeId> {
        let able = self.near().filter(|(node, peer)| *node != of && !peer.is_failing);
        able.map(|(node, _)| node).take(WITNESSES).collect()
    }

    /// The p95 of a kind of batch at most of the near peers, so that one slow peer does not raise it.
    pub(super) fn usual_p95(&self, kind: Traffic) -> Duration {
        of_most(self.near().filter_map(|(_, peer)| peer.traffic[kind as usize].p95))
    }

    /// The pace of this node or of most peers other than `node`, whichever is slower. A node that is slow itself cannot blame
    /// another one for being as slow.
    pub(super) fn pace_beside(&self, node: NodeId, work: Work) -> Duration {
        let own = match work {
            Work::Answer => self.recent_pause,
            Work::Sync => self.disk.sync_time,
        };
        let others = self.peers.iter().filter(|(other, _)| **other != node);
        own.max(of_most(others.filter_map(|(_, peer)| peer.paces[work as usize])))
    }
}

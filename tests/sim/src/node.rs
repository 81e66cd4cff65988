//! One node: a disk that outlives the node's processes, and a process that drives the machines as the server does.

pub mod calls;
pub mod changes;
pub mod decisions;
pub mod disk;
pub mod disk_records;
pub mod exchange;
pub mod files;
pub mod handoff;
pub mod install;
pub mod leases;
pub mod leave;
pub mod listing;
pub mod maintenance;
pub mod membership;
pub mod packet;
pub mod refill;
pub mod registers;
pub mod replica;
pub mod requests;
pub mod stability;
pub mod transfers;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use rondo_antientropy::Handoff;
use rondo_coordinator::{Event as Told, HedgeBudget, Now};
use rondo_ring::{ClusterVersion, Epoch, NodeId, PartitionId, Random, View};
use rondo_storage::engine::MemoryEngine;
use rondo_storage::store::{StartHistory, Store};

use crate::clock::Wall;
use crate::history::At;
use crate::invariants::dots::AcceptedHints;
use crate::setup::Setup;
use calls::{Call, Peer};
use disk::Completions;
use disk_records::DiskRecords;
use exchange::Exchanges;
use files::{FileWriter, Files};
use listing::RunningList;
use membership::Membership;
use refill::RunningRefill;
use requests::Running;
use stability::RunningStability;
use transfers::RunningTransfers;

/// A node. Everything except `process` outlives the process.
pub struct Node {
    /// The node's id.
    pub id: NodeId,
    /// The node's name. A node that takes the place of another one has its name.
    pub name: String,
    /// Whether the node is to run.
    pub presence: Presence,
    /// The highest cluster version that the node's release knows.
    pub release: ClusterVersion,
    /// The disk.
    pub disk: Disk,
    /// The wall clock.
    pub wall: Arc<Wall>,
    /// An earlier state of the disk.
    pub old_disk: Option<Disk>,
    /// True if the disk was put back to an earlier state and the node may not have noticed.
    pub restored: bool,
    /// Rows that were made unreadable.
    pub damaged: Vec<bytes::Bytes>,
    /// The process is stopped until this time.
    pub paused_until: At,
    /// The latest topology when the process was stopped during an installation.
    pub slept_since: Option<Epoch>,
    /// Until this time, a request to remove the node may be carried out as soon as it is down.
    pub removable_until: At,
    /// The running process, if any.
    pub process: Option<Process>,
    /// Number of processes started so far.
    lives: u64,
}

/// Whether a node is to run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// The node runs, or is down for a while.
    Here,
    /// The node stays down until the end of the run. It remains a member.
    Away,
    /// The node has left, or is lost with its disk. It never returns under this id.
    Gone,
}

/// Everything that is on disk.
#[derive(Clone, Debug, Default)]
pub struct Disk {
    /// The storage engine.
    pub engine: Arc<MemoryEngine>,
    /// The node's starts, as recorded in the data directory.
    pub starts: StartHistory,
    /// Partitions that the node does not trust. Its reads of them do not count.
    pub untrusted: Vec<PartitionId>,
    /// The files of the cluster.
    pub files: Files,
}

impl Disk {
    /// Copies the current state of the disk.
    #[must_use]
    pub fn snapshot(&self) -> Self {
        Self { engine: Arc::new(self.engine.snapshot()), ..self.clone() }
    }
}

/// Everything that SIGKILL destroys.
pub struct Process {
    /// Which of the node's processes this is, counted from 1.
    pub life: u64,
    /// World time of the start.
    began: At,
    clock_began: Now,
    /// The store.
    pub store: Arc<Store>,
    /// The membership.
    pub membership: Membership,
    /// Writes of files.
    pub files: FileWriter,
    /// The view that new requests get. `None` until the node serves.
    pub view: Option<Arc<View>>,
    /// Running reads and writes, by number.
    pub machines: BTreeMap<u64, Running>,
    /// Requests on registers, elections and promises.
    pub registers: registers::Registers,
    /// Running listings, by number.
    pub lists: BTreeMap<u64, RunningList>,
    /// Calls to other nodes that have not ended, by number.
    pub calls: BTreeMap<u64, Call>,
    /// What this process knows of other nodes.
    pub peers: BTreeMap<NodeId, Peer>,
    /// What other nodes remember of this node's disk.
    pub disk_records: DiskRecords,
    /// The budget for hedged reads.
    pub hedges: HedgeBudget,
    /// The running refill, if any.
    pub refill: Option<RunningRefill>,
    /// Anti-entropy.
    pub exchanges: Exchanges,
    /// Attempts to find out what every owner of a partition has seen.
    pub stability: RunningStability,
    /// Partitions that change hands.
    pub transfers: RunningTransfers,
    /// Merges that begin late, for [`Mutant::ComparesFenceFirst`](crate::Mutant::ComparesFenceFirst).
    pub late_merges: BTreeMap<u64, replica::LateMerge>,
    /// Delivery of hints.
    pub handoff: Handoff,
    /// Hints that are being delivered, by call: the target and the row.
    pub delivering: BTreeMap<u64, (NodeId, bytes::Bytes)>,
    /// Recently accepted hints.
    pub accepted_hints: AcceptedHints,
    /// Events for machines, handled after the current event.
    pub inbox: VecDeque<(u64, Told)>,
    /// Finished commits that the node has not handled yet.
    pub done: Completions,
    /// Number of batches in the current commit.
    pub committing: usize,
}

impl Node {
    pub(crate) fn new(index: usize, name: String, files: Files, random: &mut Random) -> Self {
        // Clocks of well-kept machines are off by less than a second.
        let off_us = random.below(2_000_000) as i64 - 1_000_000;
        Self {
            id: Setup::id(index),
            name,
            presence: Presence::Here,
            release: ClusterVersion::FIRST,
            disk: Disk { files, ..Disk::default() },
            wall: Wall::off_by(off_us),
            old_disk: None,
            restored: false,
            damaged: Vec::new(),
            paused_until: Duration::ZERO,
            slept_since: None,
            removable_until: Duration::ZERO,
            process: None,
            lives: 0,
        }
    }

    /// The number of the running process.
    #[must_use]
    pub fn life(&self) -> Option<u64> {
        self.process.as_ref().map(|process| process.life)
    }

    /// Returns whether the node would answer a client now.
    #[must_use]
    pub fn is_answering(&self, now: At) -> bool {
        let serves = |process: &Process| process.view.is_some() && !process.membership.departure.is_over();
        self.process.as_ref().is_some_and(serves) && self.paused_until <= now
    }

    pub(crate) fn clock(&self, now: At) -> Now {
        self.process.as_ref().map_or(now, |process| now - process.began + process.clock_began)
    }

    pub(crate) fn running(&mut self) -> &mut Process {
        self.process.as_mut().expect("the process is running")
    }
}

impl Process {
    /// Converts a time on the node's clock to world time.
    #[must_use]
    pub fn world_time(&self, at: Now) -> At {
        (at + self.began).saturating_sub(self.clock_began)
    }
}

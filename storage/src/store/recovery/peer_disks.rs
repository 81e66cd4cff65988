//! Remembers how far the disks of other nodes have come. A node that starts on an old copy of its disk cannot tell so
//! by itself, and depends on this memory of its peers (`docs/internals/versions.md#detecting-an-old-disk`).
//!
//! Every message between nodes carries a [`DiskReport`]. From the reports of a peer, say n1, this node learns two
//! things:
//!
//! - How far n1's disk has come: its current *start* (one run of the node), and the sequence number of its last durable
//!   write. If n1 has reported write 70, and later starts on a disk that ends at 60, that disk is *stale*: an old copy.
//! - Which of n1's writes are *unconfirmed*. A coordinator sends a write before it has synced it, so a crash can take
//!   the write from n1's disk while it survives here. Reports are numbered, and a write that arrives with report 7 is
//!   unconfirmed until n1 reports that everything sent before report 8 is synced.
//!
//! Each node plays both parts: it remembers its peers, and asks them about itself when it starts:
//!
//! 1. It asks each peer for its *record*: what the peer remembers of it ([`DiskRecords::record_of`]).
//! 2. It merges the rows of its unconfirmed writes, which come with the record, and which its disk may lack.
//! 3. It calls [`DiskRecords::note_all_reported`]. Only then does it report its own progress to that peer, because a
//!    report replaces what the peer remembers.
//!
//! So "all reported" in a name means that a peer has sent its whole record, and is not about a `DiskReport`.
//!
//! A peer that was absent during the start may reveal the old copy later ([`DiskRecords::on_report`]).
//!
//! Three numbers of a node appear in the code:
//!
//! | number | counts | in the examples |
//! |---|---|---|
//! | `start.counter` | its starts | |
//! | `durable` | the writes on its disk | 70 and 60 |
//! | `turn`, `confirmed_below` | the reports that it has sent since it started | 7 and 8 |
//!
//! A report has two halves: `sender` is the progress of the sender's own disk, and `receiver` is what the sender
//! remembers of the receiver's disk.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use rondo_ring::{NodeId, Token};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

use super::disk_report::{DiskProgress, DiskReport};
use crate::Key;
use crate::engine::{Durability, Engine, EngineError, Keyspace, Write};
use crate::store::directory::disk_space::AllowedWrites;
use crate::store::directory::starts::{ReportedDisk, StartHistory, StartVerdict, assess_start};
use crate::store::{DirectoryError, DiskRecords, StoreError};

/// The row that stores the last report of each node.
pub(in crate::store) const ROW: &[u8] = b"store/seen";
/// The maximum number of unconfirmed writes that are remembered for one peer. It exceeds what the peer's write queue
/// and one batch between nodes can hold.
const UNCONFIRMED_MAX: usize = 1 << 16;
/// The maximum number of rows read per token (the hash of a key). There is nearly always one.
const ROWS_OF_TOKEN_MAX: usize = 64;

/// What a node remembers of another node's disk. The other node asks for it when it starts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskRecord {
    /// The last reported state of the disk.
    pub reported: Option<ReportedDisk>,
    /// Row keys and envelopes of writes that the other node may have acknowledged but has not reported as durable.
    pub rows: Vec<(Bytes, Bytes)>,
    /// The first token of the next page. `None` if this is the last page.
    pub next: Option<Token>,
}

/// What this node remembers of one other node.
#[derive(Debug, Default)]
struct PeerDisk {
    reported: Option<ReportedDisk>,
    /// The number of the peer's last report ([`DiskProgress::turn`]): the 7 in the example at the top.
    turn: u64,
    /// Writes that it coordinated and sent here, but has not reported as durable. Oldest first.
    unconfirmed: VecDeque<UnconfirmedWrite>,
    /// Whether this node has fetched the peer's whole record of this node's disk (step 3 at the top). Unlike the other
    /// fields, this is not about the peer's disk.
    has_reported_all: bool,
}

#[derive(Debug)]
struct UnconfirmedWrite {
    /// The number of the peer's last report when the write arrived.
    turn: u64,
    /// The hash of the write's key. The row is read when the peer asks for it.
    token: Token,
}

impl PeerDisk {
    /// Records a report of the peer, and drops the writes that it confirms.
    fn on_progress(&mut self, progress: DiskProgress) {
        match &mut self.reported {
            // The report comes from an earlier process and arrived after a report of its successor.
            Some(known) if known.start.counter > progress.start.counter => return,
            // Reports can arrive out of order, so the highest numbers count.
            Some(known) if known.start == progress.start => {
                self.turn = self.turn.max(progress.turn);
                known.durable = known.durable.max(progress.durable);
            }
            // This is the first report of a start.
            _ => {
                self.reported = Some(ReportedDisk { start: progress.start, durable: progress.durable });
                self.turn = progress.turn;

                // Each process numbers its reports from 0, so the numbers of the previous start mean nothing now. The
                // peer has fetched these writes while it started, before it sent this report. So they count as sent
                // with this report, and are dropped once the peer confirms that it has synced them.
                for write in &mut self.unconfirmed {
                    write.turn = progress.turn;
                }
            }
        }

        // The peer has synced all writes that it sent with a report whose number is below `confirmed_below`.
        while self.unconfirmed.front().is_some_and(|write| write.turn < progress.confirmed_below) {
            self.unconfirmed.pop_front();
        }
    }

    fn note_write(&mut self, token: Token) {
        if self.unconfirmed.len() == UNCONFIRMED_MAX {
            self.unconfirmed.pop_front();

            // Rare: the dropped write cannot be returned to the peer any more. So pretend that the peer has reported
            // the write `u64::MAX`. No disk reaches that, so the peer's next start is found stale, and the peer is
            // refilled.
            if let Some(reported) = &mut self.reported {
                reported.durable = u64::MAX;
            }
        }
        self.unconfirmed.push_back(UnconfirmedWrite { turn: self.turn, token });
    }
}

/// What this node knows of its own disk and of those of its peers.
#[derive(Debug, Default)]
struct KnownDisks {
    /// This node's starts, with which it compares what others remember of it. Empty until it serves.
    own_starts: StartHistory,
    peers: BTreeMap<NodeId, PeerDisk>,
}

impl KnownDisks {
    /// Compares this node's disk with what a peer remembers of it. If that reveals the disk as an old copy, records the
    /// verdict in the history of starts, and returns it.
    fn detect_old_copy(&mut self, from: NodeId, remembered: Option<ReportedDisk>) -> Option<StartVerdict> {
        // Once this node has fetched the peer's record, it sends reports that overwrite the peer's memory. `remembered`
        // then only echoes the current start, and is no evidence about the disk on which this node started.
        let has_reported_all = self.peers.get(&from).is_some_and(|peer| peer.has_reported_all);
        if has_reported_all {
            return None;
        }

        // The current storage instance. There is none until this node serves.
        let instance = self.own_starts.instance()?;
        let verdict = assess_start(&self.own_starts, [remembered]);
        if !matches!(verdict, StartVerdict::Stale { .. }) {
            return None;
        }

        // Despite its name, `serve` only updates the history. It records the verdict for the current start, and raises
        // that start's counter above the one that the peer remembers. Otherwise `on_progress` on the peer would ignore
        // this node's reports as those of an earlier process.
        self.own_starts.serve(verdict, instance);
        Some(verdict)
    }
}

/// Everything that this node remembers of other nodes' disks. The last reports are saved about once a second, except
/// while the node's only writes are copies of partitions. The unconfirmed writes are only in memory.
#[derive(Debug, Default)]
pub(in crate::store) struct PeerDisks {
    state: Mutex<KnownDisks>,
    /// Whether the last reports have changed since they were saved.
    unsaved: AtomicBool,
}

impl PeerDisks {
    /// Loads the last reports. If they are damaged, an error is logged and this node starts without them. At worst it
    /// then cannot tell a peer whether its disk is an old copy.
    pub(in crate::store) fn open(engine: &dyn Engine) -> Result<Self, EngineError> {
        let decoded = match engine.get(Keyspace::Meta, ROW) {
            Ok(Some(row)) => serde_json::from_slice(&row).map_err(|error| error.to_string()),
            Ok(None) => Ok(BTreeMap::new()),
            Err(EngineError::Damaged(reason)) => Err(reason),
            Err(error) => return Err(error),
        };
        let reports: BTreeMap<NodeId, ReportedDisk> = decoded.unwrap_or_else(|error| {
            tracing::error!(error, "the last reports about other nodes' disks are damaged and were dropped");
            BTreeMap::new()
        });

        let mut state = KnownDisks::default();
        for (node, reported) in reports {
            state.peers.insert(node, PeerDisk { reported: Some(reported), ..PeerDisk::default() });
        }
        Ok(Self { state: Mutex::new(state), unsaved: AtomicBool::new(false) })
    }

    /// Sets this node's starts when it begins to serve.
    pub(in crate::store) fn begin(&self, own_starts: StartHistory) {
        self.state.lock().own_starts = own_starts;
    }

    /// Requests another save, because the disk has lost the last one.
    pub(in crate::store) fn save_again(&self) {
        self.unsaved.store(true, Ordering::Release);
    }

    /// Encodes the last reports if they need to be saved, and counts them as saved.
    fn take_unsaved(&self) -> Option<Vec<u8>> {
        if !self.unsaved.swap(false, Ordering::AcqRel) {
            return None;
        }

        let state = self.state.lock();
        let reported: BTreeMap<_, _> =
            state.peers.iter().filter_map(|(node, peer)| Some((node, peer.reported?))).collect();
        Some(serde_json::to_vec(&reported).expect("numbers have a JSON form"))
    }
}

impl DiskRecords<'_> {
    /// This node's starts, to be stored with its disk.
    pub fn starts(&self) -> StartHistory {
        self.disks.state.lock().own_starts.clone()
    }

    /// The disk report for a message that is about to be sent to the node.
    pub fn report_for(&self, node: NodeId) -> DiskReport {
        let state = self.disks.state.lock();
        let Some(peer) = state.peers.get(&node) else { return DiskReport::default() };

        // `sender` is this node's progress. It would overwrite what the peer remembers of the earlier start, which is
        // the evidence for an old disk. So it is left out until this node has fetched the peer's record.
        let sender = match state.own_starts.last() {
            Some(start) if peer.has_reported_all => Some(self.core.writes.sync_progress.next_disk_report(start)),
            _ => None,
        };
        DiskReport { sender, receiver: peer.reported }
    }

    /// Processes the disk report of a message: records the sender's progress, and compares this node's disk with what
    /// the sender remembers of it.
    ///
    /// Returns `false` if that reveals this disk as an old copy. All partitions are then untrusted, so this node's
    /// reads do not count until it is refilled. The caller must not combine the message with anything that it has read
    /// from this disk before.
    pub fn on_report(&self, from: NodeId, report: &DiskReport) -> bool {
        let mut state = self.disks.state.lock();
        let stale_verdict = state.detect_old_copy(from, report.receiver);

        let peer = state.peers.entry(from).or_default();
        let before = peer.reported;
        if let Some(progress) = report.sender {
            peer.on_progress(progress);
        }
        let after = peer.reported;
        drop(state);

        // A new start is saved at once. Other progress waits for the next tick.
        if after != before {
            self.disks.unsaved.store(true, Ordering::Release);
        }
        let is_new_start = after.map(|disk| disk.start) != before.map(|disk| disk.start);
        if is_new_start {
            self.save_reports();
        }

        // The rest is the rare case that the sender has revealed this disk as an old copy.
        let Some(verdict) = stale_verdict else { return true };
        if let Some(serving) = self.core.serving.get() {
            tracing::error!(%from, ?verdict, "this disk is an older copy: its reads will count again after a refill");

            // This changes only the memory. `note_all_reported` makes it durable.
            self.core.recovery.eligibility.distrust_all(serving.trees.partitions());
            // Stop using the stable contexts, which list the writes that every replica has seen. The store takes a
            // listed write that it lacks for one that was deleted or replaced, and refuses to merge it. On an old disk,
            // that would keep the missing writes from coming back.
            serving.stable.suspend_all();
        }
        false
    }

    /// Remembers a write that its coordinator may not have on disk yet. Call this before the write is merged.
    pub fn note_write(&self, from: NodeId, key: &Key) {
        self.disks.state.lock().peers.entry(from).or_default().note_write(key.token());
    }

    /// The last reported state of another node's disk. `None` if the node has never reported it.
    pub fn last_reported(&self, node: NodeId) -> Option<ReportedDisk> {
        self.disks.state.lock().peers.get(&node)?.reported
    }

    /// What this node remembers of a node that is starting. The rows of its unconfirmed writes come in pages of about
    /// `bytes_max` bytes, and this page begins at the token `from`. Reads the disk.
    pub fn record_of(&self, node: NodeId, from: Token, bytes_max: usize) -> Result<DiskRecord, StoreError> {
        let state = self.disks.state.lock();
        let Some(peer) = state.peers.get(&node) else { return Ok(DiskRecord::default()) };
        let reported = peer.reported;
        let tokens: BTreeSet<Token> = peer.unconfirmed.iter().map(|write| write.token).collect();
        drop(state);

        let mut rows = Vec::new();
        let mut bytes = 0;
        for &token in tokens.range(from..) {
            if bytes >= bytes_max {
                return Ok(DiskRecord { reported, rows, next: Some(token) });
            }

            let page = self.core.scan((token, token), None, ROWS_OF_TOKEN_MAX, usize::MAX)?;
            bytes += page.rows.iter().map(|(row, envelope)| row.len() + envelope.len()).sum::<usize>();
            rows.extend(page.rows);
        }
        Ok(DiskRecord { reported, rows, next: None })
    }

    /// Notes that this node has fetched a peer's whole record of it, and has merged the writes that were missing here.
    /// From now on that peer gets reports of this disk's progress, which replace what it remembers.
    ///
    /// If a peer has revealed this disk as an old copy, this also writes that verdict to the disk.
    pub fn note_all_reported(&self, node: NodeId) -> Result<(), DirectoryError> {
        // If `on_report` has found this disk to be an old copy, the starts in memory differ from those on disk. They
        // must be stored before the peer's evidence is overwritten, or a crash would leave no trace of the verdict.
        // `lifecycle` has the data directory, if the store has one.
        let own_starts = self.starts();
        if let Some(lifecycle) = &self.core.lifecycle
            && lifecycle.directory.starts() != own_starts
        {
            let untrusted = self.core.recovery.eligibility.current();
            // `identity` is the file in the data directory with the disk's starts and untrusted partitions.
            lifecycle.directory.change(|identity| {
                identity.starts = own_starts;
                identity.distrust = untrusted;
            })?;
        }

        self.disks.state.lock().peers.entry(node).or_default().has_reported_all = true;
        Ok(())
    }

    /// Returns true if [`note_all_reported`](Self::note_all_reported) was called for the node.
    pub fn has_reported_all(&self, node: NodeId) -> bool {
        self.disks.state.lock().peers.get(&node).is_some_and(|peer| peer.has_reported_all)
    }

    /// Saves the last reports if they have changed and the disk is not full. Does not wait for the disk.
    pub(in crate::store) fn save_reports(&self) {
        if self.core.writes.guard.allowed() == AllowedWrites::Nothing {
            return;
        }
        let Some(reports) = self.disks.take_unsaved() else { return };

        // If the write is refused or fails, the next call tries again.
        let core = self.core.clone();
        let done = Box::new(move |result: Result<(), EngineError>| {
            core.recovery.peer_disks.unsaved.fetch_or(result.is_err(), Ordering::AcqRel);
        });

        let engine = &self.core.engine;
        let row = Write { keyspace: Keyspace::Meta, key: Bytes::from_static(ROW), value: Some(reports.into()) };
        let queued = engine.submit(engine.generation(), SmallVec::from([row]), Durability::Fsync, done);
        if queued.is_err() {
            self.disks.unsaved.store(true, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::NodeStart;
    use crate::versions::ActorId;

    #[test]
    fn a_peer_that_never_calls_its_writes_durable_has_to_be_refilled() {
        let start = NodeStart { counter: 1, instance: ActorId(1) };
        let mut peer = PeerDisk::default();
        peer.on_progress(DiskProgress { start, durable: 5, turn: 0, confirmed_below: 0 });
        (0..UNCONFIRMED_MAX as u64).for_each(|token| peer.note_write(Token(token)));
        assert_eq!(peer.reported, Some(ReportedDisk { start, durable: 5 }));
        peer.note_write(Token(0));
        assert_eq!(
            (peer.reported, peer.unconfirmed.len()),
            (Some(ReportedDisk { start, durable: u64::MAX }), UNCONFIRMED_MAX)
        );
        let next = NodeStart { counter: 2, ..start };
        peer.on_progress(DiskProgress { start: next, durable: 6, turn: 3, confirmed_below: 4 });
        assert_eq!((peer.reported, peer.unconfirmed.len()), (Some(ReportedDisk { start: next, durable: 6 }), 0));
    }
}

//! Remembers the state of other nodes' disks, which the nodes report to each other. This reveals an older copy of a
//! disk that was put back (`docs/decisions/0004-storage-instances.md`).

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
/// The maximum number of remembered writes of one peer that may not be on its disk yet. It exceeds what its engine's
/// queue and one batch between nodes hold.
const UNCONFIRMED_MAX: usize = 1 << 16;
/// The maximum number of rows read per token. There is nearly always one.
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
    /// The number of its last report ([`DiskProgress::turn`]).
    turn: u64,
    /// Writes that it coordinated and sent here, but has not reported as durable: the number of its last report at that
    /// time, and the token.
    unconfirmed: VecDeque<(u64, Token)>,
    /// The peer has reported all that it remembers of this node, and this node has fetched the writes that it lacked.
    has_reported_all: bool,
}

impl PeerDisk {
    fn on_progress(&mut self, progress: DiskProgress) {
        match &mut self.reported {
            // The report comes from an earlier process and arrived after a report of its successor.
            Some(seen) if seen.start.counter > progress.start.counter => return,
            Some(seen) if seen.start == progress.start => {
                (self.turn, seen.durable) = (self.turn.max(progress.turn), seen.durable.max(progress.durable));
            }
            seen => {
                *seen = Some(ReportedDisk { start: progress.start, durable: progress.durable });
                self.turn = progress.turn;
                self.unconfirmed.iter_mut().for_each(|(turn, _)| *turn = progress.turn);
            }
        }
        while self.unconfirmed.front().is_some_and(|(turn, _)| *turn < progress.over) {
            self.unconfirmed.pop_front();
        }
    }

    fn note_write(&mut self, token: Token) {
        if self.unconfirmed.len() == UNCONFIRMED_MAX {
            self.unconfirmed.pop_front();
            // This drops a remembered write. No disk reaches this number, so the peer must be refilled after its next
            // start.
            self.reported.iter_mut().for_each(|seen| seen.durable = u64::MAX);
        }
        self.unconfirmed.push_back((self.turn, token));
    }
}

#[derive(Debug, Default)]
struct State {
    /// This node's starts, by which it judges what others remember of it. Empty until it serves.
    own: StartHistory,
    peers: BTreeMap<NodeId, PeerDisk>,
}

impl State {
    /// Judges this node's disk by what a peer remembers of it. Returns a verdict if the disk is an older copy and this
    /// node did not know that.
    fn evaluate(&mut self, from: NodeId, reported: Option<ReportedDisk>) -> Option<StartVerdict> {
        let has_reported_all = self.peers.get(&from).is_some_and(|peer| peer.has_reported_all);
        let instance = self.own.instance().filter(|_| !has_reported_all)?;
        let verdict = assess_start(&self.own, [reported]);
        let is_stale = matches!(verdict, StartVerdict::Stale { .. });
        is_stale.then(|| self.own.serve(verdict, instance)).map(|()| verdict)
    }
}

/// Everything that this node remembers of other nodes' disks. It is saved about once a second, unless the node
/// only copies partitions.
#[derive(Debug, Default)]
pub(in crate::store) struct PeerDisks {
    state: Mutex<State>,
    unsaved: AtomicBool,
}

impl PeerDisks {
    /// Loads the last reports. If they are damaged, an error is logged and this node starts without them. At worst it
    /// then cannot judge a peer's start.
    pub(in crate::store) fn open(engine: &dyn Engine) -> Result<Self, EngineError> {
        let row = match engine.get(Keyspace::Meta, ROW) {
            Err(EngineError::Damaged(reason)) => Err(reason),
            read => Ok(read?),
        };
        let read = row.and_then(|row| match row {
            Some(row) => serde_json::from_slice(&row).map_err(|error| error.to_string()),
            None => Ok(BTreeMap::new()),
        });
        let reported: BTreeMap<NodeId, ReportedDisk> = read.unwrap_or_else(|error| {
            tracing::error!(error, "the last reports about other nodes' disks are damaged and were dropped");
            BTreeMap::new()
        });
        let peers =
            reported.into_iter().map(|(node, seen)| (node, PeerDisk { reported: Some(seen), ..PeerDisk::default() }));
        let state = State { peers: peers.collect(), ..State::default() };
        Ok(Self { state: Mutex::new(state), unsaved: AtomicBool::new(false) })
    }

    /// Sets this node's starts when it begins to serve.
    pub(in crate::store) fn begin(&self, own: StartHistory) {
        self.state.lock().own = own;
    }

    /// Requests another save, because the disk has lost the last one.
    pub(in crate::store) fn save_again(&self) {
        self.unsaved.store(true, Ordering::Release);
    }

    fn unsaved(&self) -> Option<Vec<u8>> {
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
        self.disks.state.lock().own.clone()
    }

    /// The disk report for a message that is about to be sent to the node.
    pub fn report_for(&self, node: NodeId) -> DiskReport {
        let state = self.disks.state.lock();
        let Some(peer) = state.peers.get(&node) else { return DiskReport::default() };
        let own = state.own.last().filter(|_| peer.has_reported_all);
        DiskReport { sender: own.map(|start| self.core.writes.sync_progress.progress(start)), receiver: peer.reported }
    }

    /// Processes the disk report of a message. Returns `false` if it shows that this disk lacks writes that it once
    /// had. From then on no read from this node counts, and the content of the message must not be combined with
    /// earlier reads from this disk.
    pub fn on_report(&self, from: NodeId, report: &DiskReport) -> bool {
        let memory = self.disks;
        let mut state = memory.state.lock();
        let verdict = state.evaluate(from, report.receiver);
        let peer = state.peers.entry(from).or_default();
        let before = peer.reported;
        report.sender.into_iter().for_each(|progress| peer.on_progress(progress));
        let after = peer.reported;
        drop(state);
        if after != before {
            memory.unsaved.store(true, Ordering::Release);
        }
        if after.map(|seen| seen.start) != before.map(|seen| seen.start) {
            self.save_reports();
        }
        if let (Some(verdict), Some(serving)) = (verdict, self.core.serving.get()) {
            tracing::error!(%from, ?verdict, "this disk is an older copy: its reads will count again after a refill");
            self.core.recovery.eligibility.distrust_all(serving.trees.partitions());
            serving.stable.suspend_all();
        }
        verdict.is_none()
    }

    /// Remembers a replica's write whose coordinator may not have it on disk yet. Call this before the write is merged.
    pub fn note_write(&self, from: NodeId, key: &Key) {
        self.disks.state.lock().peers.entry(from).or_default().note_write(key.token());
    }

    /// The last reported state of another node's disk. `None` if the node has never reported it.
    pub fn last_reported(&self, node: NodeId) -> Option<ReportedDisk> {
        self.disks.state.lock().peers.get(&node)?.reported
    }

    /// What this node remembers of a node that is starting: a page of about `bytes_max` bytes that begins at a token.
    /// Reads the disk.
    pub fn record_of(&self, node: NodeId, from: Token, bytes_max: usize) -> Result<DiskRecord, StoreError> {
        let (reported, tokens) = match self.disks.state.lock().peers.get(&node) {
            Some(peer) => (peer.reported, peer.unconfirmed.iter().map(|(_, token)| *token).collect::<BTreeSet<_>>()),
            None => return Ok(DiskRecord::default()),
        };
        let (mut rows, mut bytes) = (Vec::new(), 0);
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

    /// Records that a node has reported all that it remembers of this one, and that the writes missing here were
    /// merged. From now on that node gets reports of this disk's progress, which replace what it remembers. Writes to
    /// the disk if the node's answer changed the verdict on this disk.
    pub fn note_all_reported(&self, node: NodeId) -> Result<(), DirectoryError> {
        let own = self.starts();
        if let Some(lifecycle) = &self.core.lifecycle
            && lifecycle.directory.starts() != own
        {
            let untrusted = self.core.recovery.eligibility.current();
            lifecycle.directory.change(|identity| (identity.starts, identity.distrust) = (own, untrusted))?;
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
        let has_room = self.core.writes.guard.allowed() != AllowedWrites::Nothing;
        let Some(reported) = has_room.then(|| self.disks.unsaved()).flatten() else { return };
        let core = self.core.clone();
        let done = Box::new(move |result: Result<(), EngineError>| {
            core.recovery.peer_disks.unsaved.fetch_or(result.is_err(), Ordering::AcqRel);
        });
        let row = Write { keyspace: Keyspace::Meta, key: Bytes::from_static(ROW), value: Some(reported.into()) };
        if self
            .core
            .engine
            .submit(self.core.engine.generation(), SmallVec::from([row]), Durability::Fsync, done)
            .is_err()
        {
            self.disks.unsaved.store(true, Ordering::Release);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Start;
    use crate::versions::ActorId;

    #[test]
    fn a_peer_that_never_calls_its_writes_durable_has_to_be_refilled() {
        let start = Start { counter: 1, instance: ActorId(1) };
        let mut peer = PeerDisk::default();
        peer.on_progress(DiskProgress { start, durable: 5, turn: 0, over: 0 });
        (0..UNCONFIRMED_MAX as u64).for_each(|token| peer.note_write(Token(token)));
        assert_eq!(peer.reported, Some(ReportedDisk { start, durable: 5 }));
        peer.note_write(Token(0));
        assert_eq!(
            (peer.reported, peer.unconfirmed.len()),
            (Some(ReportedDisk { start, durable: u64::MAX }), UNCONFIRMED_MAX)
        );
        let next = Start { counter: 2, ..start };
        peer.on_progress(DiskProgress { start: next, durable: 6, turn: 3, over: 4 });
        assert_eq!((peer.reported, peer.unconfirmed.len()), (Some(ReportedDisk { start: next, durable: 6 }), 0));
    }
}

//! The format of the disk report, which is part of every message between nodes.
//!
//! A node cannot tell by itself that it has started on an old copy of its disk, or has lost its last writes in a crash.
//! So it keeps telling its peers how far its disk has come, and asks them after a restart. `peer_disks.rs` does that.
//!
//! The engine gives each write a *sequence number*. If a peer remembers write 70 as durable, and the disk ends at write
//! 60, the disk is an old copy. A `NodeStart` says which run of the node the numbers belong to.
//!
//! A coordinator also sends a write before it has synced it. So the reports are numbered, and confirm such writes
//! later:
//!
//! 1. n1 sends a write to n2, with a report whose `turn` is 7. n2 notes that the write is unconfirmed.
//! 2. n1 syncs its disk, and a later report has `confirmed_below` = 8. n2 drops the note.
//! 3. If n1 had crashed before the sync, the note would tell it which write to fetch back from n2.

use crate::store::directory::starts::{NodeStart, ReportedDisk};
use crate::versions::ActorId;

/// How far a node's disk is, as the node reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskProgress {
    /// The node's current run.
    pub start: NodeStart,
    /// The highest sequence number of the engine that is on disk.
    pub durable: u64,
    /// The number of this report. It increases with each report.
    pub turn: u64,
    /// All writes that were sent with a `turn` below this number are on the node's disk, and `durable` covers them.
    pub confirmed_below: u64,
}

/// A disk report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskReport {
    /// The progress of the sender's disk. After a restart it is `None` until the sender has asked what the receiver
    /// remembers of the previous run. A report would overwrite that memory, and with it the evidence of an old copy.
    pub sender: Option<DiskProgress>,
    /// What the sender remembers of the receiver's disk.
    pub receiver: Option<ReportedDisk>,
}

impl DiskReport {
    /// The encoded length in bytes.
    pub const BYTES: usize = 8 * 8;

    /// Encodes the report as eight little-endian numbers. A start counter of 0 means that the part is missing.
    pub fn encode(&self) -> [u8; Self::BYTES] {
        let sender = match self.sender {
            Some(DiskProgress { start, durable, turn, confirmed_below: over }) => {
                [start.counter, start.instance.0, durable, turn, over]
            }
            None => [0; 5],
        };
        let receiver = match self.receiver {
            Some(ReportedDisk { start, durable }) => [start.counter, start.instance.0, durable],
            None => [0; 3],
        };

        let mut out = [0; Self::BYTES];
        let (fields, _) = out.as_chunks_mut();
        for (field, number) in fields.iter_mut().zip(sender.into_iter().chain(receiver)) {
            *field = number.to_le_bytes();
        }
        out
    }

    /// Decodes the bytes that [`encode`](Self::encode) returns.
    pub fn decode(bytes: &[u8; Self::BYTES]) -> Self {
        let (fields, _) = bytes.as_chunks::<8>();
        let field = |at: usize| u64::from_le_bytes(fields[at]);
        let start = |at| NodeStart { counter: field(at), instance: ActorId(field(at + 1)) };

        let sender = DiskProgress { start: start(0), durable: field(2), turn: field(3), confirmed_below: field(4) };
        let receiver = ReportedDisk { start: start(5), durable: field(7) };

        Self {
            sender: if sender.start.counter > 0 { Some(sender) } else { None },
            receiver: if receiver.start.counter > 0 { Some(receiver) } else { None },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_come_back_as_they_were() {
        let start = NodeStart { counter: 7, instance: ActorId(u64::MAX) };
        let sender = Some(DiskProgress { start, durable: 1 << 40, turn: 3, confirmed_below: 2 });
        let receiver = Some(ReportedDisk { start, durable: 9 });
        for report in [
            DiskReport::default(),
            DiskReport { sender, receiver },
            DiskReport { sender, receiver: None },
            DiskReport { sender: None, receiver },
        ] {
            assert_eq!(DiskReport::decode(&report.encode()), report);
        }
    }
}

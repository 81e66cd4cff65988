//! The disk report: what a node tells a peer about both their disks, with every message.

use crate::store::directory::starts::{ReportedDisk, Start};
use crate::versions::ActorId;

/// How far a node's disk is, as the node reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DiskProgress {
    /// The start since which the node serves.
    pub start: Start,
    /// The highest sequence number of the engine that is on disk.
    pub durable: u64,
    /// The number of this report. It increases with each report.
    pub turn: u64,
    /// Writes that were sent with a report of a lower number are on the node's disk, and `durable` covers them.
    pub over: u64,
}

/// A disk report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskReport {
    /// The progress of the sender's disk. It replaces what the receiver remembers of that disk, so it is sent only
    /// after the receiver has reported all of that.
    pub sender: Option<DiskProgress>,
    /// What the sender remembers of the receiver's disk.
    pub receiver: Option<ReportedDisk>,
}

impl DiskReport {
    /// The encoded length in bytes.
    pub const BYTES: usize = 8 * 8;

    /// Encodes the report as eight little-endian numbers. A start counter of 0 means that the part is missing.
    pub fn encode(&self) -> [u8; Self::BYTES] {
        let own = self.sender.map(|own| [own.start.counter, own.start.instance.0, own.durable, own.turn, own.over]);
        let yours = self.receiver.map(|seen| [seen.start.counter, seen.start.instance.0, seen.durable]);
        let numbers = own.unwrap_or_default().into_iter().chain(yours.unwrap_or_default());
        let mut out = [0; Self::BYTES];
        for (field, number) in out.as_chunks_mut().0.iter_mut().zip(numbers) {
            *field = number.to_le_bytes();
        }
        out
    }

    /// Decodes the bytes that [`encode`](Self::encode) returns.
    pub fn decode(bytes: &[u8; Self::BYTES]) -> Self {
        let (fields, _) = bytes.as_chunks::<8>();
        let field = |at: usize| u64::from_le_bytes(fields[at]);
        let start = |at| Start { counter: field(at), instance: ActorId(field(at + 1)) };
        let sender = DiskProgress { start: start(0), durable: field(2), turn: field(3), over: field(4) };
        let receiver = ReportedDisk { start: start(5), durable: field(7) };
        Self {
            sender: Some(sender).filter(|own| own.start.counter > 0),
            receiver: Some(receiver).filter(|s| s.start.counter > 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_come_back_as_they_were() {
        let start = Start { counter: 7, instance: ActorId(u64::MAX) };
        let sender = Some(DiskProgress { start, durable: 1 << 40, turn: 3, over: 2 });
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

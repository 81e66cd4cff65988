//! Handles the news that this node has a *successor*: a process with the same node id and a later start.
//!
//! Each start of a node has a number. If several processes have one id, the one that started last is the member, and
//! the others end (G11). Before a process ends for this reason, it stores the successor's number in the data directory.
//! Otherwise the node could end again and again:
//!
//! 1. A disk is restored from an old copy, and the node starts on it.
//! 2. The members' stored records of this disk end at start 5, so the process becomes start 6. But gossip still
//!    remembers start 9, and the process ends.
//! 3. The next process becomes start 7, and ends too.
//!
//! With the stored number, the process in step 3 treats its disk as stale, and takes a number above the successor's.

use rondo_gossip::NodeInfo;
use rondo_storage::store::{DataDirectory, DirectoryError, StartVerdict};

use crate::membership::ProcessEnd;

const FILE: &str = "successor.json";

/// Decides how this process ends, after it has heard of a later start of its node.
///
/// Two processes cannot listen on one port, so a successor at this address has ended, and this node can restart. A
/// successor at another address may be running. If this node restarted, the two would replace each other for ever.
pub(crate) fn process_end(this: &NodeInfo, successor: &NodeInfo) -> ProcessEnd {
    let start = successor.start;
    let has_same_address = successor.peer_addr == this.peer_addr && successor.peer_socket == this.peer_socket;
    if has_same_address {
        ProcessEnd::Outdated { start }
    } else {
        ProcessEnd::Succeeded { address: successor.peer_addr.clone(), start }
    }
}

/// Stores the number of the successor's start.
pub(crate) fn note(directory: &DataDirectory, start: u64) -> Result<(), DirectoryError> {
    directory.put_record(FILE, &start)
}

/// Corrects the verdict on this disk, which comes from the members' records, if an earlier process has stored the
/// start of a successor.
pub(crate) fn correct_verdict(
    directory: &DataDirectory,
    verdict: StartVerdict,
) -> Result<StartVerdict, DirectoryError> {
    match directory.get_record(FILE)? {
        Some(successor_start) => Ok(corrected(successor_start, directory.starts().counter(), verdict)),
        None => Ok(verdict),
    }
}

/// `Stale` means that the disk is an old copy. The node then numbers its start above `highest_seen`.
fn corrected(successor_start: u64, own_start: u64, verdict: StartVerdict) -> StartVerdict {
    match verdict {
        StartVerdict::Stale { highest_seen } => StartVerdict::Stale { highest_seen: highest_seen.max(successor_start) },
        _ if successor_start >= own_start => StartVerdict::Stale { highest_seen: successor_start },
        // The node's starts have overtaken the successor's, so the file no longer matters.
        verdict => verdict,
    }
}

#[cfg(test)]
mod tests {
    use rondo_storage::store::StartHistory;
    use rondo_storage::versions::ActorId;

    use super::*;

    #[test]
    fn the_next_start_counts_above_the_successor_and_later_ones_are_not_affected() {
        for verdict in [StartVerdict::Confirmed, StartVerdict::Unconfirmed, StartVerdict::Stale { highest_seen: 2 }] {
            for noted in [3, 7] {
                let mut starts = StartHistory::default();
                (0..3).for_each(|_| starts.record_start(ActorId(1)));
                starts.serve(corrected(noted, starts.counter(), verdict), ActorId(2));
                assert_eq!(starts.counter(), noted + 1, "{verdict:?}");
                starts.record_start(ActorId(2));
                assert_eq!(corrected(noted, starts.counter(), StartVerdict::Confirmed), StartVerdict::Confirmed);
            }
        }
    }
}

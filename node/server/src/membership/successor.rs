//! The later start of this node for which a process has ended (G11).
//!
//! Gossip can remember a start that the members' records of the disk lack. If the next start went by those records alone, it
//! could count no higher than that one, and would end again.

use rondo_gossip::NodeInfo;
use rondo_storage::store::{DataDirectory, DirectoryError, StartVerdict};

use crate::membership::ProcessEnd;

const FILE: &str = "successor.json";

/// Decides how this process ends, after it has heard of a later start of its node.
///
/// Two processes cannot have one port, so a successor at this address has ended. One at another address may be running. If this
/// process started again, the two would take each other's place for ever.
pub(crate) fn end(this: &NodeInfo, successor: &NodeInfo) -> ProcessEnd {
    let start = successor.start;
    if (&successor.peer_addr, successor.peer_socket) == (&this.peer_addr, this.peer_socket) {
        ProcessEnd::Outdated { start }
    } else {
        ProcessEnd::Succeeded { address: successor.peer_addr.clone(), start }
    }
}

/// Stores the counter of the later start.
pub(crate) fn note(directory: &DataDirectory, start: u64) -> Result<(), DirectoryError> {
    directory.put_record(FILE, &start)
}

/// Corrects the verdict of the members' records by the start that was noted.
pub(crate) fn evaluate(directory: &DataDirectory, verdict: StartVerdict) -> Result<StartVerdict, DirectoryError> {
    let noted = directory.get_record(FILE)?;
    Ok(noted.map_or(verdict, |noted| after(noted, directory.starts().counter(), verdict)))
}

fn after(noted: u64, counter: u64, verdict: StartVerdict) -> StartVerdict {
    match verdict {
        StartVerdict::Stale { highest_seen } => StartVerdict::Stale { highest_seen: highest_seen.max(noted) },
        _ if noted >= counter => StartVerdict::Stale { highest_seen: noted },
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
                (0..3).for_each(|_| starts.count(ActorId(1)));
                starts.serve(after(noted, starts.counter(), verdict), ActorId(2));
                assert_eq!(starts.counter(), noted + 1, "{verdict:?}");
                starts.count(ActorId(2));
                assert_eq!(after(noted, starts.counter(), StartVerdict::Confirmed), StartVerdict::Confirmed);
            }
        }
    }
}

//! The later start of this node for which a process has exited (G11).
//!
//! Gossip can remember a start that the members' records of the disk lack. If the next start went by those records alone, it
//! could count no higher than that one, and would exit again.

use rondo_storage::store::{DataDirectory, DirectoryError, StartVerdict};

const FILE: &str = "successor.json";

/// Stores the counter of the later start. The process exits either way, so a failure is only logged.
pub(crate) fn note(directory: &DataDirectory, start: u64) {
    if let Err(error) = directory.put_record(FILE, &start) {
        tracing::warn!(%error, "the later start of this node cannot be noted, so the next start may have to exit too");
    }
}

/// Corrects the verdict of the members' records by the start that was noted.
pub(crate) fn judge(directory: &DataDirectory, verdict: StartVerdict) -> Result<StartVerdict, DirectoryError> {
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

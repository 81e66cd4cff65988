//! Order of the replicas by latency: much slower ones are asked last.

use rondo_ring::NodeId;

use super::Replica;
use crate::Now;
use crate::timers::Timers;

/// Returns true for one read in 31. Such a read does not ask slow replicas last, so that their recovery is noticed. The
/// budget allows more hedges than that, so the read costs its client no more than a hedge. The clock selects these
/// reads.
pub(super) fn is_probe_read(now: Now) -> bool {
    const ONE_IN: u128 = 31;
    now.as_micros().is_multiple_of(ONE_IN)
}

/// Moves much slower replicas behind the others with the same liveness.
pub(super) fn move_last(this: NodeId, replicas: &mut [Replica], timers: &Timers) {
    const SLOW_FACTOR: u32 = 4;
    let known = |r: &Replica| r.read_p95.filter(|_| r.node != this).map(|p95| timers.patience(Some(p95)));
    let Some(best) = replicas.iter().filter_map(known).min() else { return };
    let slow = |r: &Replica| known(r) > Some(best * SLOW_FACTOR);
    if replicas.iter().any(slow) {
        replicas.sort_by_key(|r| (r.node != this, r.liveness, slow(r)));
    }
}

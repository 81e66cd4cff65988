//! Reorders the replicas at the start of a read, so that those that are much slower than the others are asked last.
//!
//! Latency is measured only by reads. So a few reads keep the normal order, or a replica that has recovered would never
//! be found to be fast again.

use std::time::Duration;

use rondo_ring::NodeId;

use super::ReplicaState;
use crate::Now;
use crate::timers::Timers;

/// One read in this many, a *probe read*, keeps the normal order. If the slow replica is then late, the read asks
/// another replica too. The budget for such extra requests allows one read in twenty, which covers all probe reads.
const PROBE_ONE_IN: u128 = 31;
/// A replica is slow if its latency is more than this many times the latency of the fastest other replica.
const SLOW_FACTOR: u32 = 4;

/// Whether this read keeps the normal order. The clock's microseconds serve as the random choice.
pub(super) fn is_probe_read(now: Now) -> bool {
    now.as_micros().is_multiple_of(PROBE_ONE_IN)
}

/// Moves slow replicas behind the others with the same liveness. This node stays first.
pub(super) fn move_last(this: NodeId, replicas: &mut [ReplicaState], timers: &Timers) {
    let latency = |replica: &ReplicaState| peer_latency(replica, this, timers);
    let Some(fastest) = replicas.iter().filter_map(latency).min() else { return };

    let is_slow = |replica: &ReplicaState| latency(replica).is_some_and(|latency| latency > fastest * SLOW_FACTOR);
    if replicas.iter().any(is_slow) {
        replicas.sort_by_key(|replica| (replica.node != this, replica.liveness, is_slow(replica)));
    }
}

/// The 95th percentile of a peer's read latency, clamped to between 3 ms and the longest wait for a replica. `None` for
/// this node, and for a peer that has not been measured.
fn peer_latency(replica: &ReplicaState, this: NodeId, timers: &Timers) -> Option<Duration> {
    if replica.node == this {
        return None;
    }
    let p95 = replica.read_p95?;
    Some(timers.patience(Some(p95)))
}

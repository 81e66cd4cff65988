//! The encoding of [`MovedReplicas`]: the current replicas of a partition.
//!
//! A node sends them when it refuses an operation that was planned for other replicas, so that the coordinator can
//! continue with the right ones. docs/internals/peers.md has the byte table.

use bytes::Bytes;
use rondo_ring::{Epoch, Member, Phase, Replication, ReplicationFactor};

use super::take_node;
use crate::message::{MovedReplicas, ZonedNode};
use crate::wire::{WireError, put_bytes, take_bytes, take_u8, take_u64};

/// The phases of a move, in the order of their codes. In `Filling` and `Filled`, writes go to both the old and the new
/// replicas. Reads go to the new ones from `Filled` on.
const PHASES: [Phase; 4] = [Phase::Old, Phase::Filling, Phase::Filled, Phase::New];

/// Takes the place of the bucket's N before and after the move, if the bucket was never resized.
const NOT_RESIZED: [u8; 2] = [0, 0];

pub(super) fn put_replicas(out: &mut Vec<u8>, moved: &MovedReplicas) {
    // The epoch with which the refused operation was planned, and the epoch in which the replicas last changed.
    out.extend_from_slice(&moved.refused.0.to_le_bytes());
    out.extend_from_slice(&moved.since.0.to_le_bytes());
    out.push(phase_code(moved.phase));

    // The replicas that serve reads and, while the partition moves, the second set that must also acknowledge writes.
    put_nodes(out, &moved.read_set);
    put_nodes(out, &moved.other_set);

    match moved.n {
        Some(n) => out.extend_from_slice(&[n.before.get(), n.after.get()]),
        None => out.extend_from_slice(&NOT_RESIZED),
    }
}

pub(super) fn take_replicas(input: &mut Bytes) -> Result<MovedReplicas, WireError> {
    let refused = Epoch(take_u64(input)?);
    let since = Epoch(take_u64(input)?);
    let phase = take_phase(input)?;

    let read_set = take_nodes(input)?;
    let other_set = take_nodes(input)?;
    if read_set.is_empty() {
        return Err(WireError::Value("set of owners"));
    }

    let n = take_replication(input)?;
    Ok(MovedReplicas { refused, since, phase, read_set, other_set, n })
}

fn take_replication(input: &mut Bytes) -> Result<Option<Replication>, WireError> {
    let before = take_u8(input)?;
    let after = take_u8(input)?;
    if [before, after] == NOT_RESIZED {
        return Ok(None);
    }

    let factor = |n| ReplicationFactor::new(n).map_err(|_| WireError::Value("N"));
    Ok(Some(Replication { before: factor(before)?, after: factor(after)? }))
}

fn phase_code(phase: Phase) -> u8 {
    match phase {
        Phase::Old => 0,
        Phase::Filling => 1,
        Phase::Filled => 2,
        Phase::New => 3,
    }
}

fn take_phase(input: &mut Bytes) -> Result<Phase, WireError> {
    let code = usize::from(take_u8(input)?);
    PHASES.get(code).copied().ok_or(WireError::Value("phase"))
}

fn put_nodes(out: &mut Vec<u8>, nodes: &[ZonedNode]) {
    out.push(nodes.len() as u8);
    for ZonedNode { node, zone } in nodes {
        out.extend_from_slice(&node.0.to_le_bytes());
        put_bytes(out, zone.as_bytes());
    }
}

/// Takes a list of distinct nodes, which can be at most as long as the highest N.
fn take_nodes(input: &mut Bytes) -> Result<Vec<ZonedNode>, WireError> {
    let len = usize::from(take_u8(input)?);
    let max = usize::from(ReplicationFactor::MAX);
    if len > max {
        return Err(WireError::TooLong { what: "set of owners", len, max });
    }

    let mut nodes: Vec<ZonedNode> = Vec::with_capacity(len);
    for _ in 0..len {
        let node = take_node(input)?;
        if nodes.iter().any(|known| known.node == node) {
            return Err(WireError::Value("set of owners"));
        }

        let zone = take_bytes(input, "zone", Member::ZONE_BYTES_MAX)?;
        let zone = std::str::from_utf8(&zone).map_err(|_| WireError::Value("zone"))?;
        nodes.push(ZonedNode { node, zone: zone.to_owned() });
    }

    Ok(nodes)
}

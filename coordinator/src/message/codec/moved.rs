//! Encoding of the replicas that a replica reports with a refusal.

use bytes::Bytes;
use rondo_ring::{Epoch, Member, Phase, Replication, ReplicationFactor};

use super::take_node;
use crate::message::{MovedReplicas, ZonedNode};
use crate::wire::{WireError, put_bytes, take_bytes, take_u8, take_u64};

/// All phases, in the order of their codes.
const PHASES: [Phase; 4] = [Phase::Old, Phase::Filling, Phase::Filled, Phase::New];

pub(super) fn put_replicas(out: &mut Vec<u8>, moved: &MovedReplicas) {
    out.extend_from_slice(&moved.refused.0.to_le_bytes());
    out.extend_from_slice(&moved.since.0.to_le_bytes());
    out.push(phase_code(moved.phase));
    put_set(out, &moved.read_set);
    put_set(out, &moved.other_set);
    out.extend_from_slice(&moved.n.map_or([0; 2], |n| [n.before.get(), n.after.get()]));
}

pub(super) fn take_replicas(input: &mut Bytes) -> Result<MovedReplicas, WireError> {
    let (refused, since) = (Epoch(take_u64(input)?), Epoch(take_u64(input)?));
    let phase = PHASES.get(usize::from(take_u8(input)?)).copied().ok_or(WireError::Value("phase"))?;
    let (read_set, other_set) = (take_set(input)?, take_set(input)?);
    if read_set.is_empty() {
        return Err(WireError::Value("set of owners"));
    }
    let factor = |n| ReplicationFactor::new(n).map_err(|_| WireError::Value("N"));
    let n = match (take_u8(input)?, take_u8(input)?) {
        (0, 0) => None,
        (before, after) => Some(Replication { before: factor(before)?, after: factor(after)? }),
    };
    Ok(MovedReplicas { refused, since, phase, read_set, other_set, n })
}

fn phase_code(phase: Phase) -> u8 {
    match phase {
        Phase::Old => 0,
        Phase::Filling => 1,
        Phase::Filled => 2,
        Phase::New => 3,
    }
}

fn put_set(out: &mut Vec<u8>, set: &[ZonedNode]) {
    out.push(set.len() as u8);
    for ZonedNode { node, zone } in set {
        out.extend_from_slice(&node.0.to_le_bytes());
        put_bytes(out, zone.as_bytes());
    }
}

/// Takes a set of at most nine different nodes.
fn take_set(input: &mut Bytes) -> Result<Vec<ZonedNode>, WireError> {
    let (len, max) = (take_u8(input)?.into(), ReplicationFactor::MAX.into());
    if len > max {
        return Err(WireError::TooLong { what: "set of owners", len, max });
    }
    let mut set: Vec<ZonedNode> = Vec::with_capacity(len);
    for _ in 0..len {
        let node = take_node(input)?;
        if set.iter().any(|known| known.node == node) {
            return Err(WireError::Value("set of owners"));
        }
        let zone = take_bytes(input, "zone", Member::ZONE_BYTES_MAX)?;
        let zone = std::str::from_utf8(&zone).map_err(|_| WireError::Value("zone"))?.to_owned();
        set.push(ZonedNode { node, zone });
    }
    Ok(set)
}

//! Describes which of a key's replicas are missing.
//!
//! When a request fails because too few replicas responded, its error message includes this description, so that the
//! client learns which nodes are the cause.

use rondo_ring::{NodeId, Replication, Token, View};
use rondo_server::health::absent;
use rondo_text::counted;

use crate::request::params::RequestKind;

/// Says which replicas of a key are missing, for example `n2 is down, n3 is not responding`. Returns an empty string if
/// this node knows of no missing replica. `token` is the key's hash, and `is_failing` says whether a node fails to
/// respond to this node's requests, whatever gossip says about it.
pub(crate) fn of_replicas(
    view: &View,
    token: Token,
    n: Replication,
    kind: RequestKind,
    is_failing: impl Fn(NodeId) -> bool,
) -> String {
    // `read_set` has the replicas that reads ask at present. `read_n` is how many there should be, which differs from
    // the bucket's N while that is being changed.
    let placement = view.placement(token, n);
    let read_set = placement.read_set();
    let (read_n, _) = placement.n.in_phase(placement.phase);

    // While a partition moves, a write goes to both its old and its new replicas, but a read goes to only one set.
    let holders = view.holders(view.partition_of(token), n);
    let contacted = if kind == RequestKind::Read { read_set } else { &holders };

    let members = contacted.iter().filter_map(|&node| view.topology().member(node));
    let mut reasons: Vec<_> = members.filter_map(|member| absent(view, member, is_failing(member.id))).collect();

    // The cluster may have fewer than N nodes.
    if read_set.len() < read_n.get().into() {
        let replicas = counted(read_set.len(), "replica", "replicas");
        reasons.push(format!("n is {}, but the key has only {replicas} so far", read_n.get()));
    }

    reasons.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routes::cluster::tests::view;
    use rondo_ring::ReplicationFactor;

    fn n(n: u8) -> ReplicationFactor {
        ReplicationFactor::new(n).unwrap()
    }

    fn name(id: u128) -> String {
        NodeId(id).to_string()
    }

    #[test]
    fn the_missing_replicas_of_a_key_are_named() {
        let missing =
            |view: &View, of| of_replicas(view, Token(0), n(of).into(), RequestKind::Write, |node| node == NodeId(3));
        let all = missing(&view(3, 3, &[2]), 3);
        assert!(all.contains(&format!("{} is down", name(2))), "{all}");
        assert!(all.contains(&format!("{} is not responding", name(3))) && !all.contains(&name(1)), "{all}");
        assert_eq!(missing(&view(1, 3, &[]), 3), "n is 3, but the key has only 1 replica so far");
        assert_eq!(missing(&view(2, 2, &[]), 2), "");
    }
}

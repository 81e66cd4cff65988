//! The membership as one node sees it.

use std::sync::Arc;

use crate::common::{equal_members, n, node, partitions, q};
use rondo_ring::{Layout, Liveness, PartitionId, Token, View};

fn layout(nodes: usize) -> Arc<Layout> {
    Arc::new(Layout::bootstrap(equal_members(nodes), q(64), n(3)).expect("valid members"))
}

/// The first token of a partition.
fn token(partition: PartitionId) -> Token {
    q(64).tokens(partition).0
}

#[test]
fn replicas_and_fallbacks_together_are_the_preference_list() {
    let view = View::of_layout(node(0), layout(9), |_| Liveness::Up);
    for (partition, replicas) in partitions(view.topology().current()).zip((1..=3).cycle()) {
        let list = view.topology().current().preference_list(partition);
        let (nodes, fallbacks) = list.split_at(replicas.into());
        assert_eq!(view.replicas(token(partition), n(replicas)), nodes);
        assert_eq!(view.fallbacks(token(partition), n(replicas))[..], *fallbacks);
    }
}

#[test]
fn a_bucket_with_more_replicas_than_members_has_all_of_them_and_no_fallback() {
    let view = View::of_layout(node(0), layout(2), |_| Liveness::Up);
    assert_eq!(view.replicas(Token(0), n(7)).len(), 2);
    assert!(view.fallbacks(Token(0), n(7)).is_empty());
}

#[test]
fn strangers_are_down_and_this_node_is_up() {
    let view = View::of_layout(node(1), layout(3), |_| Liveness::Suspect);
    assert_eq!(view.liveness(node(0)), Liveness::Suspect);
    assert_eq!(view.liveness(node(1)), Liveness::Up);
    assert_eq!(view.liveness(node(77)), Liveness::Down);
    let outside = View::of_layout(node(77), layout(3), |_| Liveness::Up);
    assert_eq!(outside.liveness(node(77)), Liveness::Down, "the node itself is not a member");
}

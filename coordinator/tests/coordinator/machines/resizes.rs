//! Writes that meet the fence of a bucket whose N changes.

use rondo_ring::Replication;

use super::moves::{acks, merged, updates};
use super::moving_partition::*;
use super::*;

/// C11: while the bucket is fenced for a change of N, both other replicas refuse. Then the one that refused first is the only new replica.
#[test]
fn a_replica_that_has_refused_for_the_moment_may_be_needed_after_a_move() {
    let moving = Move::new();
    let [here, other] = moving.stays;
    let (mut write, _) = moving.write(here, 0, 2);
    write.on_event(Event::Durable(Ok(())), ms(2));
    for replica in [other, moving.source] {
        write.on_event(reply(replica, ReplicaReply::Refused(Refusal::Busy)), ms(2));
    }
    write.on_event(Event::Wake, ms(22));

    let mut replicas = moving.refusal(1, write.planned());
    replicas.other_set.retain(|replica| replica.node == other);
    replicas.n = Some(Replication { before: n(), after: ReplicationFactor::new(1).unwrap() });
    let actions = write.on_event(reply(moving.source, ReplicaReply::Moved(replicas)), ms(23));
    assert_eq!(write_answer(&actions), None);
    assert_eq!(acks(&merged(&mut write, other)), Some(2));
}

/// This node's store is fenced for a change of N. The replica that it asks instead reports that this node is now the only one.
#[test]
fn a_store_that_has_refused_for_the_moment_is_asked_again_after_a_move() {
    let moving = Move::new();
    let [here, _] = moving.stays;
    let (mut write, _) = put(&moving.view(here, 0), 2, client());
    let actions = write.on_event(Event::Updated(Err(StoreError::OtherGeneration)), ms(1));
    let (asked, _) = forwards(&actions).pop().unwrap();

    let mut replicas = moving.refusal(3, write.planned());
    replicas.read_set.retain(|replica| replica.node == here);
    replicas.n = Some(ReplicationFactor::new(1).unwrap().into());
    let actions = write.on_event(reply(asked, ReplicaReply::Forwarded(Err(Failure::Moved(replicas)))), ms(2));
    assert_eq!((write_answer(&actions), updates(&actions)), (None, 1));

    write.on_event(Event::Updated(Ok(updated())), ms(3));
    assert_eq!(acks(&write.on_event(Event::Durable(Ok(())), ms(4))), Some(1));
}

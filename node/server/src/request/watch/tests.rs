//! The id and the gaps of a watched bucket.

use tokio::sync::broadcast;

use super::*;

/// A bucket with three members and one client.
fn watched() -> (Arc<WatchedBucket>, broadcast::Receiver<Arc<WatchEvent>>, u64) {
    let bucket = WatchedBucket::new(&[NodeId(1), NodeId(2), NodeId(3)]);
    bucket.state.lock().witnesses = Witnesses::all(2);
    let (events, begun) = (bucket.events.subscribe(), bucket.state.lock().id);
    (bucket, events, begun)
}

fn visible(_: &str, _: &[NodeId]) -> Visibility {
    Visibility::Everywhere
}

fn page(since: u64, upto: u64) -> ChangePage {
    ChangePage { since, upto, ..ChangePage::default() }
}

#[test]
fn an_id_covers_only_what_every_member_has_reported() {
    let (bucket, _events, begun) = watched();
    let id = || bucket.state.lock().id;
    assert!(!bucket.state.lock().has_enough(LogPosition::is_logging));
    bucket.add_page(NodeId(1), page(begun, begun + 10), 9, &visible);
    bucket.add_page(NodeId(2), page(begun, begun + 7), 9, &visible);
    assert_eq!((id(), bucket.state.lock().has_begun(|_| false)), (begun, false));
    assert!(bucket.state.lock().has_enough(LogPosition::is_logging));
    assert!(bucket.state.lock().has_begun(|node| node == NodeId(3)));
    bucket.add_page(NodeId(3), page(begun, begun + 20), 9, &visible);
    assert_eq!(id(), begun + 7);
    bucket.state.lock().set_members(&[NodeId(1), NodeId(3)]);
    bucket.add_page(NodeId(1), page(begun, begun + 30), 9, &visible);
    assert_eq!(id(), begun + 20);
}

#[test]
fn a_member_that_is_away_holds_no_first_id_before_the_logs_of_the_others() {
    let (bucket, _events, begun) = watched();
    let late = begun + 5 * log::BEGIN_US;
    [1, 2].into_iter().for_each(|node| bucket.add_page(NodeId(node), page(late, late + node as u64), 9, &visible));
    let mut state = bucket.state.lock();
    assert!(page(late, late).lacks_some_after(state.id));
    state.pass_absent();
    assert_eq!(state.id, late + 1);
}

#[tokio::test(start_paused = true)]
async fn an_id_passes_silent_members_only_if_another_one_has_each_write() {
    let (bucket, _events, begun) = watched();
    let id_after = |nodes: &[u128], upto| {
        nodes.iter().for_each(|node| bucket.add_page(NodeId(*node), page(begun, upto), 9, &visible));
        bucket.state.lock().id
    };
    tokio::time::advance(KEPT).await;
    assert_eq!(id_after(&[1, 2], begun + 10), begun + 10);
    tokio::time::advance(KEPT).await;
    assert_eq!(id_after(&[1], begun + 20), begun + 10);
    assert_eq!(id_after(&[2], begun + 30), begun + 20);
}

#[test]
fn lost_logs_are_a_gap_if_they_may_have_had_the_same_writes() {
    let (bucket, mut events, begun) = watched();
    let second = 1_000_000;
    let all = |at: u64| (1..=3).for_each(|node| bucket.add_page(NodeId(node), page(begun, at), 9, &visible));
    all(begun + second);
    bucket.add_page(NodeId(1), page(begun + 2 * second, begun + 2 * second), 9, &visible);
    assert!(events.try_recv().is_err(), "one log was lost");
    all(begun + 60 * second);
    bucket.add_page(NodeId(2), page(begun + 61 * second, begun + 61 * second), 9, &visible);
    assert!(events.try_recv().is_err(), "another one was lost much later");
    bucket.add_page(NodeId(3), page(begun + 62 * second, begun + 62 * second), 9, &visible);
    assert_eq!(events.try_recv().unwrap().key, "", "a third one soon after that");
}

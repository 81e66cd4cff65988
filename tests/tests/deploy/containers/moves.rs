//! Changed addresses, and a lost volume (Q2, Q3).

use std::time::Duration;

use rondo_tests::manifest::Pod;
use rondo_tests::{eventually, holds};

use super::cluster::{Pods, READY};

/// The nodes must look names up again, because a pod's old address may belong to another pod now.
#[test]
#[ignore = "needs a container engine: make containers"]
fn a_cluster_whose_addresses_have_all_changed_finds_itself_again() {
    let mut pods = Pods::start(3);
    let id = pods.cluster_id(0);
    let seen = pods.under_load(&[0, 1, 2], "before", |_| {});

    (0..3).for_each(|number| pods.remove(number));
    (0..3).for_each(|number| pods.move_to_a_free_address(number));
    whole_again(&pods, &id);
    (0..3).for_each(|number| pods.verify(number, "before", &seen));

    pods.exchange_addresses();
    whole_again(&pods, &id);
    (0..3).for_each(|number| pods.verify(number, "before", &seen));
    pods.under_load(&[0, 1, 2], "after", |_| {});
}

#[track_caller]
fn whole_again(pods: &Pods, id: &str) {
    for number in 0..pods.count() {
        pods.wait_ready(number);
        assert_eq!(pods.cluster_id(number), id);
    }
    pods.settled();
}

/// The resolvers of a Kubernetes cluster keep an answer for half a minute. The other pods reach a moved pod nevertheless,
/// because it tells them its new address.
#[test]
#[ignore = "needs a container engine: make containers"]
fn no_request_fails_while_resolvers_have_the_old_address() {
    let mut pods = Pods::start_with_caching_resolvers(3);
    for victim in [0, 2] {
        let others = pods.others(victim);
        let bucket = format!("stale-{victim}");
        let seen = pods.under_load(&others, &bucket, |pods| {
            pods.move_to_a_free_address(victim);
            pods.wait_ready(victim);
            others.iter().for_each(|&other| pods.sees(other, victim, "up"));
        });
        others.iter().for_each(|&other| pods.look_up_again(other));
        pods.settled();
        pods.verify(victim, &bucket, &seen);
    }
}

/// The first pod is also the first seed of every pod.
#[test]
#[ignore = "needs a container engine: make containers"]
fn a_first_pod_that_lost_its_volume_founds_no_second_cluster_and_comes_back() {
    let mut pods = Pods::start(3);
    let id = pods.cluster_id(1);
    let seen = pods.under_load(&[1, 2], "lost", |pods| {
        pods.lose_volume(0);
        pods.create_again(0);
        // An empty pod is ready only at the end of its move.
        pods.wait_ready_within(0, 5 * READY);
    });
    for number in [0, 1] {
        assert_eq!(pods.cluster_id(number), id);
        pods.verify(number, "lost", &seen);
    }

    // All pods restart at other addresses. The empty one starts first, and is alone for a while.
    (1..3).for_each(|number| pods.remove(number));
    pods.lose_volume(0);
    pods.move_to_a_free_address(0);
    waits_for(&pods, 0, "2 more nodes: 1 of 3 is here");
    [1, 2].into_iter().for_each(|number| pods.move_to_a_free_address(number));
    // Both must be ready before the first request. Without the third pod, these two are the quorum.
    [1, 2].into_iter().for_each(|number| pods.wait_ready(number));
    for number in [1, 2] {
        assert_eq!(pods.cluster_id(number), id);
        pods.verify(number, "lost", &seen);
    }
    pods.wait_ready_within(0, 5 * READY);
    assert_eq!(pods.cluster_id(0), id);
    pods.verify(0, "lost", &seen);
    pods.under_load(&[0, 1, 2], "later", |_| {});
}

/// The new pods know only the founders as seeds.
#[test]
#[ignore = "needs a container engine: make containers"]
fn pods_beyond_the_initial_members_join_and_disturb_no_other() {
    let mut pods = Pods::start(3);
    let id = pods.cluster_id(0);
    let first = pods.under_load(&[0, 1, 2], "four", |pods| {
        pods.add(Pod::of_stateful_set(3, "shop", &[]));
        until_joined(pods);
        whole_again(pods, &id);
    });
    // A founder restarts at another address while the next pod joins.
    let second = pods.under_load(&[0, 2], "five", |pods| {
        pods.add(Pod::of_stateful_set(4, "shop", &[]));
        pods.move_to_a_free_address(1);
        until_joined(pods);
        whole_again(pods, &id);
    });
    pods.verify(3, "four", &first);
    pods.verify(4, "five", &second);
}

/// Waits until the new pod has its share of the 1,024 partitions. Under load it copies slowly on purpose.
#[track_caller]
fn until_joined(pods: &Pods) {
    (0..pods.count()).for_each(|number| pods.wait_ready(number));
    eventually(5 * READY, "the end of the move", || {
        let cluster = pods.ask(0, "/v1/cluster")?.json();
        let members = cluster["members"].as_array().map_or(0, Vec::len);
        holds(members == pods.count() && cluster["moving"] == false, || cluster.to_string())
    });
}

/// Waits until the pod reports that it is not ready and waits for `what`.
#[track_caller]
fn waits_for(pods: &Pods, number: usize, what: &str) {
    eventually(READY, "a pod that says what it waits for", || {
        let readiness = pods.readiness(number)?;
        assert_eq!(readiness["ready"], false, "{readiness}");
        let says = readiness["waiting_for"].as_str().is_some_and(|words| words.contains(what));
        holds(says, || readiness.to_string())
    });
    let status = pods.ask(number, "/readyz").unwrap().status;
    assert_eq!(status, 503);
    // The liveness probe must not restart the pod for that.
    assert_eq!(pods.ask(number, "/livez").unwrap().status, 200);
    assert!(pods.ask(number, "/livez").unwrap().took < Duration::from_secs(1));
}

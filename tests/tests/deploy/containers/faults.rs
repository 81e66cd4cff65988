//! Kills, pauses, cuts off, moves and stops one pod after the other, under load through the other pods (Q1, Q2).

use super::cluster::Pods;

/// The name of a fault, and the function that causes it and ends it.
type Fault = (&'static str, fn(&mut Pods, usize));

const FAULTS: [Fault; 5] = [("kill", killed), ("pause", paused), ("cut", cut_off), ("move", moved), ("stop", stopped)];

/// Sends SIGKILL, and starts the same container again.
fn killed(pods: &mut Pods, victim: usize) {
    pods.control("kill", victim);
    down_for_all(pods, victim);
    pods.control("start", victim);
}

/// The container's processes hang. Its sockets stay open.
fn paused(pods: &mut Pods, victim: usize) {
    pods.control("pause", victim);
    down_for_all(pods, victim);
    pods.control("unpause", victim);
}

/// No packet reaches the pod or leaves it.
fn cut_off(pods: &mut Pods, victim: usize) {
    pods.cut_off(victim);
    down_for_all(pods, victim);
    pods.reconnect(victim);
}

/// Removes the container. A new one with the same volume starts at another address.
fn moved(pods: &mut Pods, victim: usize) {
    pods.move_to_a_free_address(victim);
}

/// Sends SIGTERM, as a rolling restart does. A new container starts at another address.
fn stopped(pods: &mut Pods, victim: usize) {
    pods.control("stop", victim);
    pods.move_to_a_free_address(victim);
}

#[track_caller]
fn down_for_all(pods: &Pods, victim: usize) {
    pods.others(victim).into_iter().for_each(|other| pods.sees(other, victim, "down"));
}

#[track_caller]
fn no_request_fails_while_one_pod_is_lost(count: usize) {
    let mut pods = Pods::start(count);
    for (round, (name, fault)) in FAULTS.into_iter().enumerate() {
        let victim = round % count;
        let others = pods.others(victim);
        let seen = pods.under_load(&others, name, |pods| {
            fault(pods, victim);
            pods.wait_ready(victim);
            others.iter().for_each(|&other| pods.sees(other, victim, "up"));
        });
        // The pod that was away must also return every value.
        pods.verify(victim, name, &seen);
        pods.settled();
    }
}

#[test]
#[ignore = "needs a container engine: make containers"]
fn no_request_fails_while_one_of_three_pods_is_lost() {
    no_request_fails_while_one_pod_is_lost(3);
}

/// With five pods, most requests reach a pod that does not own the key, and only some keys have lost a replica.
#[test]
#[ignore = "needs a container engine: make containers"]
fn no_request_fails_while_one_of_five_pods_is_lost() {
    no_request_fails_while_one_pod_is_lost(5);
}

//! A move that does not fit is refused. If it begins anyway, it stalls, and clients keep writing.

#![allow(clippy::unwrap_used, reason = "a test")]

use std::time::Duration;

use rondo_tests::advice::{advice, all_right, says};
use rondo_tests::{Cluster, Node, eventually, holds, request, rondo};
use serde_json::json;

use super::checks::fails;

const MARGIN: &str = "RONDO_DISK__COPY_MARGIN_BYTES";
/// No disk has a pebibyte to spare.
const MORE_THAN_ANY_DISK: u64 = 1 << 50;
const KEYS: usize = 60;

/// Four nodes with data, of which `n1` has no room for copies.
fn cluster_with_a_full_member() -> Cluster {
    let mut cluster = Cluster::for_faults(4).start();
    cluster[0].variable(MARGIN, &MORE_THAN_ANY_DISK.to_string());
    cluster[0].restart();
    cluster.settled(&[0, 1, 2, 3], "healthy");
    write_all(&cluster[1]);
    cluster
}

fn write_all(node: &Node) {
    for key in 0..KEYS {
        node.object("PUT", "b", &key.to_string()).w("all").body(key.to_string()).send().expect(204);
    }
}

fn lift_the_limit(node: &mut Node) {
    node.variable(MARGIN, "0");
    node.restart();
}

#[test]
fn every_command_refuses_a_move_that_does_not_fit() {
    let cluster = cluster_with_a_full_member();
    let node = &cluster[1];
    let admin =
        |path: &str, body: &str| request("POST", &node.url(&format!("/v1/admin/{path}"))).body(body.to_owned()).send();

    let refusals = [
        admin("leave", r#"{"node":"n4"}"#),
        admin("weight", r#"{"node":"n1","weight":9}"#),
        admin("zone", r#"{"node":"n1","zone":"other"}"#),
        admin("defaults", r#"{"n":4}"#),
        node.set_bucket("b", &json!({"n": 4})),
    ];
    for refusal in refusals {
        let detail = refusal.problem(409)["detail"].to_string();
        assert!(detail.contains("TB on n1. ") && detail.contains("--ignore-space"), "{detail}");
    }

    let plan = rondo(["plan", "leave", "n4", "--endpoint", &node.url("")]).run().expect(0).text();
    assert!(plan.contains("do not fit"), "{plan}");
    let warnings = admin("defaults?plan=true", r#"{"n":4}"#).expect(200).json()["warnings"].to_string();
    assert!(warnings.contains("The move will stall"), "{warnings}");

    // Another reason comes first, and what brings the full member nothing is allowed.
    assert!(admin("remove", r#"{"node":"n4"}"#).problem(409)["detail"].to_string().contains("is not down"));
    admin("leave", r#"{"node":"n1"}"#).expect(202);
}

#[test]
fn an_empty_bucket_can_get_a_replica_on_a_full_member() {
    let cluster = cluster_with_a_full_member();
    cluster[1].set_bucket("empty", &json!({"n": 4})).expect(200);
}

#[test]
fn a_move_that_does_not_fit_stalls_until_there_is_room() {
    let mut cluster = cluster_with_a_full_member();
    rondo(["leave", "n4", "--ignore-space", "--endpoint", &cluster[1].url("")]).run().expect(0);
    says(&cluster[1], "a move is stuck: n1 has paused its copies to keep disk space for clients, and lacks about");
    assert!(fails(&cluster[0], "move"));
    assert_eq!(cluster[0].metric("rondo_store_copies_paused"), 1.0);
    for key in 0..KEYS {
        cluster[0].object("PUT", "other", &key.to_string()).w("all").body("v").send().expect(204);
    }

    // A script may repeat its request.
    rondo(["leave", "n4", "--endpoint", &cluster[1].url("")]).run().expect(0);

    lift_the_limit(&mut cluster[0]);
    assert_eq!(cluster[3].wait_end().code(), Some(0));
    for key in 0..KEYS {
        assert_eq!(cluster[0].local("b", &key.to_string())["versions"][0]["text"], key.to_string());
    }
}

#[test]
fn a_leave_that_has_stalled_can_be_cancelled_even_by_a_full_member() {
    let cluster = Cluster::for_faults(4).env(MARGIN, MORE_THAN_ANY_DISK).start();
    write_all(&cluster[0]);
    rondo(["leave", "n4", "--ignore-space", "--endpoint", &cluster[0].url("")]).run().expect(0);
    says(&cluster[0], "has paused its copies");

    rondo(["stay", "n4", "--wait", "--endpoint", &cluster[0].url("")]).run().expect(0);
    cluster.check_holders("b", KEYS);
}

#[test]
fn the_status_does_not_recommend_a_removal_that_does_not_fit() {
    let mut cluster = cluster_with_a_full_member();
    cluster[3].kill();
    says(&cluster[1], "of disk space to take over from n4");
    says(&cluster[1], "start an empty node with the same name");
    assert!(!advice(&cluster[1]).contains("rondo remove"));

    let refusal = request("POST", &cluster[1].url("/v1/admin/remove")).body(r#"{"node":"n4"}"#).send().problem(409);
    assert!(refusal["detail"].to_string().contains("on n1"), "{refusal}");

    cluster[3].start();
    all_right(&cluster[1]);
}

#[test]
fn anti_entropy_pauses_too_and_says_so() {
    let mut cluster = Cluster::for_faults(3).env("RONDO_DISK__HINT_BYTES", 0).start();
    cluster[0].kill();
    cluster.settled(&[1], "degraded");
    cluster[1].object("PUT", "b", "missed").body("v").send().expect(204);

    cluster[0].variable(MARGIN, &MORE_THAN_ANY_DISK.to_string());
    cluster[0].start();
    says(&cluster[1], "n1 has paused repairs and hints");
    assert_eq!(cluster[0].local("b", "missed")["versions"], json!([]));

    lift_the_limit(&mut cluster[0]);
    eventually(Duration::from_secs(60), "the repair", || {
        let held = cluster[0].local("b", "missed");
        holds(held["versions"][0]["text"] == "v", || held.to_string())
    });
}

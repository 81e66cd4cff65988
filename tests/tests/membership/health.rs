//! The health that a cluster reports while it loses one node after the other. The remaining nodes stay ready.

#![allow(clippy::unwrap_used, reason = "a test")]

use std::time::Duration;

use rondo_tests::{Cluster, Node, for_a_while, request, rondo, ticks};
use serde_json::{Value, json};

fn shown(node: &Node) -> Value {
    node.get("/v1/cluster").expect(200).json()
}

/// Returns the partitions, and the states of the members in the order of their names.
fn in_short(cluster: &Value) -> (Value, Vec<String>) {
    let state = |member: &Value| member["state"].as_str().unwrap().to_string();
    (cluster["partitions"].clone(), cluster["members"].as_array().unwrap().iter().map(state).collect())
}

/// Runs `rondo status` at the node. Checks the exit code and the first two lines.
#[track_caller]
fn status_says(node: &Node, code: i32, parts: [&str; 2]) {
    let output = rondo(["status", "--endpoint", &node.url("")]).run().expect(code).text();
    // The advice comes first.
    let lines: Vec<_> = output.lines().skip_while(|line| !line.starts_with("cluster ")).collect();
    assert!(lines[0].contains(parts[0]) && lines[1].contains(parts[1]), "{output}");
}

#[test]
fn health_follows_the_nodes_that_are_lost_and_readiness_does_not() {
    let mut cluster = Cluster::with_default_settings(3).start();
    cluster.settled(&[0, 1, 2], "healthy");
    let whole = json!({"total": 1024, "all_owners": 1024, "quorum": 0, "below_quorum": 0});
    assert_eq!(in_short(&shown(&cluster[0])), (whole.clone(), vec!["up".to_string(); 3]));
    status_says(&cluster[0], 0, ["healthy", "1024 fully replicated"]);

    cluster[2].kill();
    cluster.settled(&[0, 1], "degraded");
    let (partitions, states) = in_short(&shown(&cluster[0]));
    assert_eq!(partitions, json!({"total": 1024, "all_owners": 0, "quorum": 1024, "below_quorum": 0}));
    assert_eq!(states, ["up", "up", "down"]);
    assert_eq!(shown(&cluster[0])["reasons"], json!(["n3 is down"]));
    status_says(&cluster[0], 4, ["degraded", "1024 with a quorum"]);

    cluster[1].kill();
    cluster.settled(&[0], "unavailable");
    let (partitions, states) = in_short(&shown(&cluster[0]));
    assert_eq!(partitions, json!({"total": 1024, "all_owners": 0, "quorum": 0, "below_quorum": 1024}));
    assert_eq!(states, ["up", "down", "down"]);
    status_says(&cluster[0], 4, ["unavailable", "1024 below quorum"]);
    cluster[0].get("/readyz").expect(200);
    let verbose = cluster[0].get("/readyz?verbose").expect(200).json();
    assert_eq!((&verbose["ready"], &verbose["members"]), (&true.into(), &3.into()), "{verbose}");

    cluster.start_missing();
    cluster.settled(&[0, 1, 2], "healthy");
    assert_eq!(in_short(&shown(&cluster[2])).0, whole);
}

/// N is 3 by default. Requests need a majority of the replicas that there are.
#[test]
fn a_node_alone_serves_with_the_default_settings_and_says_what_is_missing() {
    let cluster = Cluster::start(1);
    let node = &cluster[0];
    node.object("PUT", "fruit", "apple").body("green").send().expect(204);
    assert_eq!(node.object("GET", "fruit", "apple").send().expect(200).text(), "green");
    request("PUT", &node.url("/v1/buckets/zz")).body(r#"{"n":5}"#).send().expect(200);
    let seen = shown(node);
    let reasons = ["n is 3, but the cluster has only 1 member", "bucket zz has n=5, but the cluster has only 1 member"];
    assert_eq!((&seen["health"], &seen["reasons"]), (&json!("degraded"), &json!(reasons)), "{seen}");
    let status = rondo(["status", "--endpoint", &node.url("")]).run().expect(4).text();
    assert!(reasons.iter().all(|reason| status.contains(&format!("- {reason}. "))), "{status}");
}

/// Two witnesses declare a node down that hangs. It is up again as soon as it resumes, without a restart.
#[test]
fn a_node_that_hung_answers_for_itself() {
    let cluster = Cluster::for_faults(4).start();
    cluster.settled(&[0, 1, 2, 3], "healthy");
    cluster[3].pause();
    cluster.settled(&[0, 1, 2], "degraded");
    for by in 0..3 {
        let (_, states) = in_short(&shown(&cluster[by]));
        assert_eq!(states[3], "down", "seen by n{}", by + 1);
    }
    cluster[3].resume();
    cluster.settled(&[0, 1, 2, 3], "healthy");
}

/// One node stops for three seconds. No node may declare another one down because of that.
#[test]
fn a_node_that_stopped_for_a_moment_accuses_no_member() {
    const PAUSE: Duration = Duration::from_secs(3);
    let cluster = Cluster::with_default_settings(3).start();
    cluster.settled(&[0, 1, 2], "healthy");
    cluster[1].pause();
    for_a_while(PAUSE, "a node is stopped, but not long enough to be down");
    cluster[1].resume();
    for _ in ticks(100, Duration::from_millis(20)) {
        for by in [0, 1, 2] {
            let (_, states) = in_short(&shown(&cluster[by]));
            assert!(states[0] != "down" && states[2] != "down", "n{} sees {states:?}", by + 1);
        }
    }
    cluster.settled(&[0, 1, 2], "healthy");
}

//! Real nodes as pods that are restarted while others are down or out of reach.

use std::time::Duration;

use rondo_tests::{Cluster, Node, eventually, holds, rondo};
use serde_json::{Value, json};

use super::fake::ApiServer;
use super::scaled_down::{as_pods, pods, shows};

const NOTICED: Duration = Duration::from_secs(60);

#[track_caller]
fn says(node: &Node, path: &str, part: &str) {
    eventually(NOTICED, part, || {
        let text = node.get(path).text();
        holds(text.contains(part), || text)
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_waits_for_a_pod_that_is_down_but_a_shutdown_does_not() {
    const WAITING: &str = "rondo-2 is waiting to stop: 16 partitions would have no quorum, because rondo-0 is down";
    let server = ApiServer::with_replicas(3).await;
    tokio::task::block_in_place(|| {
        let mut cluster = pods(&server, 3);
        let restart_with_one_down = |cluster: &mut Cluster| {
            cluster.start_missing();
            cluster[0].kill();
            cluster[2].begin_terminate();
            says(&cluster[1], "/v1/cluster", WAITING);
        };

        restart_with_one_down(&mut cluster);
        cluster[1].object("PUT", "b", "k").w(2).body("v").send().expect(204);
        server.change(|api| assert!(api.objects.values().any(|event| event["reason"] == "WaitingForQuorum")));
        let drain = rondo(["drain", "--wait", "--timeout", "1s", "--endpoint", &cluster[1].url("")]);
        drain.run().expect(7).says(&["rondo-1 must not stop yet", "rondo-0 is down"]);
        cluster[0].start();
        assert_eq!(cluster[2].wait_end_within(NOTICED).code(), Some(0));

        // The namespace is deleted.
        restart_with_one_down(&mut cluster);
        assert_eq!(cluster[1].terminate().code(), Some(0));
        assert_eq!(cluster[2].wait_end().code(), Some(0));

        // The release is uninstalled.
        restart_with_one_down(&mut cluster);
        server.change(|api| api.token = "revoked".into());
        assert_eq!(cluster[2].wait_end().code(), Some(0));
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_that_is_cut_off_is_not_ready_but_the_last_living_one_is() {
    let server = ApiServer::with_replicas(3).await;
    server.change(|api| _ = api.objects.insert("configmaps/rondo-state".into(), json!({})));
    tokio::task::block_in_place(|| {
        let mut cluster = as_pods(&server, Cluster::for_faults(3).apart(&["far", "near", "near"], Duration::ZERO), 3);
        cluster.relay().cut("far");
        says(&cluster[0], "/readyz", "cut off");
        shows(&cluster[2], "rondo-0", Some("down"));
        for pod in [1, 2] {
            cluster[pod].get("/readyz").expect(200);
        }

        cluster[1].kill();
        cluster[2].kill();
        says(&cluster[0], "/readyz?verbose", r#""ready":true"#);
        cluster[0].object("PUT", "b", "k").w(1).body("v").send().expect(204);
        cluster[0].object("GET", "b", "k").r(1).send().expect(200);
    });
}

#[tokio::test]
async fn only_a_broken_pod_that_the_rollout_would_change_is_deleted() {
    let server = ApiServer::with_replicas(3).await;
    for (revision, ready, partition, is_deleted) in [
        ("old", "False", json!(0), true),
        ("old", "True", json!(0), false),
        ("new", "False", json!(0), false),
        ("old", "False", json!(1), false),
        ("old", "False", Value::Null, false),
    ] {
        server.change(|api| {
            let set = api.set.as_mut().unwrap();
            set["status"] = json!({"updateRevision": "new", "replicas": 3, "updatedReplicas": 1});
            set["spec"]["updateStrategy"]["rollingUpdate"]["partition"] = partition.clone();
            let pod = json!({
                "metadata": {"labels": {"controller-revision-hash": revision}},
                "status": {"conditions": [{"type": "Ready", "status": ready}]},
            });
            api.objects.insert("pods/rondo-0".into(), pod);
        });
        let pod = server.pod(2);
        let deleted = pod.update_if_broken(&pod.stateful_set().await.unwrap(), 0).await.unwrap();
        assert_eq!(deleted, is_deleted, "{revision}, ready: {ready}, partition: {partition}");
    }
}

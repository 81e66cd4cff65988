//! Real nodes as pods in three zones: what the status says about their placement, and how they scale.

use std::time::Duration;

use rondo_tests::{Cluster, Node, eventually, holds};
use serde_json::{Value, json};

use super::fake::ApiServer;

const AUTOSCALER: &str = "horizontalpodautoscalers/rondo";
const SCALE: &str = "statefulsets/rondo/scale";
const NOTICED: Duration = Duration::from_secs(60);

/// An autoscaler that has measured this CPU utilization on four pods.
fn autoscaler(percent: u32) -> Value {
    json!({
        "spec": {
            "minReplicas": 3,
            "maxReplicas": 9,
            "metrics": [{"containerResource": {"target": {"averageUtilization": 60}}}],
            "behavior": {"scaleDown": {"stabilizationWindowSeconds": 0}},
        },
        "status": {
            "currentReplicas": 4,
            "currentMetrics": [{"containerResource": {"current": {"averageUtilization": percent}}}],
            "conditions": [{"type": "ScalingActive", "status": "True"}],
        },
    })
}

/// Each zone has one machine.
fn schedule(node: &mut Node, zone: &str) {
    node.flag("--zone", zone);
    node.variable("KUBERNETES_NODE_NAME", &format!("host-{zone}"));
}

#[track_caller]
fn finds(node: &Node, expected: &[&str]) {
    eventually(NOTICED, "the findings about placement", || {
        let status = node.get("/v1/cluster").json();
        let found = status["advice"].as_array().ok_or("not ready")?.iter().filter(|it| it["check"] == "placement");
        holds(found.map(|advice| &advice["problem"]).eq(expected), || status["advice"].to_string())
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn pods_scale_to_even_zones_and_report_a_shared_machine() {
    let server = ApiServer::with_replicas(4).await;
    server.change(|cluster| {
        cluster.rules.push(json!({"apiGroups": ["autoscaling", "apps"]}));
        cluster.objects.insert(SCALE.into(), json!({}));
    });
    tokio::task::block_in_place(|| {
        let mut cluster = Cluster::for_faults(4).expect(5).env("RONDO_PARTITIONS", 16).bind();
        cluster.nodes_mut().iter_mut().for_each(Node::kill);
        for ((ordinal, node), zone) in (0..).zip(cluster.nodes_mut()).zip(["a", "b", "c", "a"]) {
            node.rename(&format!("rondo-{ordinal}"));
            node.flag("--bootstrap-expect", "4");
            server.variables(ordinal).iter().for_each(|(name, value)| node.variable(name, value));
            schedule(node, zone);
        }
        cluster.start_missing();

        for (percent, replicas) in [(55, 6), (40, 3)] {
            server.change(|cluster| _ = cluster.objects.insert(AUTOSCALER.into(), autoscaler(percent)));
            eventually(NOTICED, "the nodes to scale their set", || {
                holds(server.object(SCALE)["spec"]["replicas"] == replicas, || server.object(SCALE).to_string())
            });
            assert_eq!(server.object(AUTOSCALER)["spec"]["behavior"]["scaleDown"]["selectPolicy"], "Disabled");
        }
        let status = cluster[0].get("/v1/cluster").text();
        assert!(status.contains("Add a node in zone b and a node in zone c"), "{status}");

        let shared = "machine host-b has several replicas of the same keys, on rondo-1, rondo-2";
        let outside = "rondo-2 runs in zone b, but its replicas are placed for zone c";
        for (zone, expected) in [("b", &[shared, outside][..]), ("c", &[])] {
            cluster[2].kill();
            schedule(&mut cluster[2], zone);
            cluster.start_missing();
            finds(&cluster[0], expected);
        }
    });
}

//! Real nodes that receive SIGTERM, while the API server says that their StatefulSet has fewer replicas.

use std::time::{Duration, Instant};

use rondo_tests::advice::says;
use rondo_tests::{Builder, Cluster, Node, eventually, holds, request};
use serde_json::{Value, json};

use super::fake::ApiServer;

/// A change begins after 2 to 10 s, and a small cluster moves its data within seconds.
const CHANGED: Duration = Duration::from_secs(60);
/// A drain that takes longer than this has not ended at once.
const AT_ONCE: Duration = Duration::from_secs(5);

pub(super) fn scale(server: &ApiServer, replicas: u32) {
    server.change(|cluster| cluster.set.as_mut().unwrap()["spec"]["replicas"] = replicas.into());
}

/// Returns names and states of the members.
fn members(node: &Node) -> Result<Vec<(String, String)>, String> {
    let cluster = request("GET", &node.url("/v1/cluster")).try_send()?.json();
    let text = |member: &Value, field: &str| member[field].as_str().unwrap_or_default().to_string();
    let members = cluster["members"].as_array().ok_or("not ready")?.iter();
    Ok(members.map(|member| (text(member, "name"), text(member, "state"))).collect())
}

#[track_caller]
pub(super) fn shows(node: &Node, name: &str, state: Option<&str>) {
    eventually(CHANGED, "a member to change", || {
        let members = members(node)?;
        let found = members.iter().find(|(member, _)| member == name).map(|(_, state)| state.as_str());
        holds(found == state, || format!("{members:?}"))
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_that_does_not_come_back_gives_its_data_to_the_others() {
    let server = ApiServer::with_replicas(4).await;
    tokio::task::block_in_place(|| {
        let mut cluster = Cluster::for_faults(4).start();
        for ordinal in [2, 3] {
            for (name, value) in server.variables(ordinal) {
                cluster[ordinal as usize].variable(name, &value);
            }
            cluster[ordinal as usize].restart();
        }
        cluster.settled(&[0, 1, 2, 3], "healthy");
        for number in 0..50 {
            let put = cluster[0].object("PUT", "b", &format!("key-{number}"));
            put.w("all").body(number.to_string()).send().expect(204);
        }

        // The second signal means now, whatever has been handed over.
        scale(&server, 3);
        cluster[3].begin_terminate();
        shows(&cluster[0], "n4", Some("leaving"));
        let asked = Instant::now();
        assert_eq!(cluster[3].terminate().code(), Some(0));
        assert!(asked.elapsed() < AT_ONCE, "{:?}", asked.elapsed());
        cluster[3].start();
        cluster[3].wait_ready();
        shows(&cluster[0], "n4", Some("up"));

        cluster[3].begin_terminate();
        assert_eq!(cluster[3].wait_end().code(), Some(0), "{}", cluster[3].log_tail());
        shows(&cluster[0], "n4", None);
        cluster.still();

        // Each key has three replicas, so this node cannot leave. It comes back with its data.
        scale(&server, 2);
        assert_eq!(cluster[2].terminate().code(), Some(0));
        assert!(cluster[2].log_text().contains("this node remains a member"), "{}", cluster[2].log_tail());
        cluster[2].start();
        cluster[2].wait_ready();
        for number in 0..50 {
            let local = cluster[2].local("b", &format!("key-{number}"));
            assert_eq!(local["versions"][0]["text"], number.to_string(), "{local}");
        }
    });
}

/// Founds a cluster of empty pods.
pub(super) fn pods(server: &ApiServer, count: usize) -> Cluster {
    as_pods(server, Cluster::for_faults(count), count)
}

pub(super) fn as_pods(server: &ApiServer, nodes: Builder, count: usize) -> Cluster {
    let mut cluster = nodes.expect(count + 1).env("RONDO_PARTITIONS", 16).bind();
    cluster.nodes_mut().iter_mut().for_each(Node::kill);
    for (ordinal, node) in (0..).zip(cluster.nodes_mut()) {
        node.rename(&format!("rondo-{ordinal}"));
        node.flag("--bootstrap-expect", &count.to_string());
        server.variables(ordinal).iter().for_each(|(name, value)| node.variable(name, value));
    }
    cluster.start_missing();
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn the_members_follow_the_set_whatever_the_order_of_events() {
    const AUTOSCALER: &str = "horizontalpodautoscalers/rondo";
    let server = ApiServer::with_replicas(5).await;
    server.change(|cluster| {
        cluster.rules.push(json!({"apiGroups": ["autoscaling"]}));
        cluster.objects.insert(AUTOSCALER.into(), json!({}));
    });
    let autoscaler_is = |policies: [&str; 2]| {
        eventually(CHANGED, "the autoscaler's policies", || {
            let behavior = &server.object(AUTOSCALER)["spec"]["behavior"];
            holds(["scaleUp", "scaleDown"].map(|way| &behavior[way]["selectPolicy"]) == policies, || {
                behavior.to_string()
            })
        });
    };
    let advises = |node: &Node, expected: bool| {
        eventually(CHANGED, "the advice to change", || {
            let status = node.get("/v1/cluster").text();
            holds(status.contains("kubectl scale -n shop statefulset/rondo --replicas=5") == expected, || status)
        });
    };
    tokio::task::block_in_place(|| {
        let mut cluster = pods(&server, 5);
        autoscaler_is(["Max", "Max"]);

        // A leave that cannot end is given up when the pod is wanted again.
        cluster[1].kill();
        scale(&server, 4);
        cluster[4].begin_terminate();
        shows(&cluster[0], "rondo-4", Some("leaving"));
        scale(&server, 5);
        // If it shares a partition with the pod that is down, its restart then waits for a second signal.
        eventually(CHANGED, "the pod to turn to its restart", || {
            let log = cluster[4].log_text();
            holds(log.contains("is waiting to stop") || log.contains("is not being scaled down"), || log)
        });
        assert_eq!(cluster[4].terminate().code(), Some(0));
        scale(&server, 4);
        advises(&cluster[0], true);
        autoscaler_is(["Max", "Disabled"]);
        scale(&server, 5);
        cluster.start_missing();
        cluster.still();
        advises(&cluster[0], false);

        // Below N, the lowest pod stays a member, although it was stopped first.
        scale(&server, 2);
        cluster[2].begin_terminate();
        for pod in [3, 4] {
            cluster[pod].begin_terminate();
            assert_eq!(cluster[pod].wait_end_within(CHANGED).code(), Some(0));
        }
        cluster[2].wait_end();
        scale(&server, 3);
        cluster[2].start();
        cluster.still();
        assert_eq!(members(&cluster[0]).unwrap(), [0, 1, 2].map(|pod| (format!("rondo-{pod}"), "up".into())));
        autoscaler_is(["Disabled", "Disabled"]);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_set_founds_one_cluster_even_if_no_member_runs() {
    const STATE: &str = "configmaps/rondo-state";
    let server = ApiServer::with_replicas(1).await;
    server.change(|cluster| _ = cluster.objects.insert(STATE.into(), json!({})));
    tokio::task::block_in_place(|| {
        let mut cluster = pods(&server, 1);
        let id = cluster[0].get("/v1/cluster").json()["cluster_id"].clone();
        eventually(CHANGED, "the cluster's id", || holds(server.object(STATE)["data"]["cluster"] == id, String::new));
        cluster[0].kill();
        std::fs::remove_dir_all(cluster[0].data_dir()).unwrap();
        cluster[0].start();
        eventually(CHANGED, "the empty pod to wait", || {
            let reason = request("GET", &cluster[0].url("/readyz")).try_send()?.text();
            holds(reason.contains("a cluster to join"), || reason)
        });
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn an_autoscaler_that_the_nodes_may_not_hold_is_a_finding() {
    let server = ApiServer::with_replicas(1).await;
    tokio::task::block_in_place(|| {
        let cluster = pods(&server, 1);
        for (manager, is_named) in [("k3s", true), ("kubectl", false)] {
            let managers =
                json!([{"manager": manager, "subresource": "scale"}, {"manager": "k3s", "subresource": "status"}]);
            server.change(|cluster| cluster.set.as_mut().unwrap()["metadata"]["managedFields"] = managers);
            eventually(CHANGED, "the advice to change", || {
                let status = cluster[0].get("/v1/cluster").text();
                holds(status.contains("`get` for the HorizontalPodAutoscaler rondo") == is_named, || status)
            });
        }
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn no_pod_leaves_while_its_data_does_not_fit() {
    const AUTOSCALER: &str = "horizontalpodautoscalers/rondo";
    const MARGIN: &str = "RONDO_DISK__COPY_MARGIN_BYTES";
    let server = ApiServer::with_replicas(4).await;
    server.change(|cluster| {
        cluster.rules.push(json!({"apiGroups": ["autoscaling"]}));
        cluster.objects.insert(AUTOSCALER.into(), json!({}));
    });
    let scale_down_is = |policy: &str| {
        eventually(CHANGED, "the autoscaler's policy", || {
            let behavior = &server.object(AUTOSCALER)["spec"]["behavior"];
            holds(behavior["scaleDown"]["selectPolicy"] == policy, || behavior.to_string())
        });
    };
    tokio::task::block_in_place(|| {
        let mut cluster = pods(&server, 4);
        for number in 0..50 {
            cluster[0].object("PUT", "b", &number.to_string()).w("all").body("v").send().expect(204);
        }
        scale_down_is("Max");

        cluster[0].variable(MARGIN, &(1_u64 << 50).to_string());
        cluster[0].kill();
        cluster[0].start();
        cluster.settled(&[0, 1, 2, 3], "healthy");
        scale_down_is("Disabled");

        scale(&server, 3);
        cluster[3].begin_terminate();
        says(&cluster[1], "rondo-3 is waiting to stop: it cannot leave, because the data would not fit");
        shows(&cluster[1], "rondo-3", Some("up"));

        cluster[0].variable(MARGIN, "0");
        cluster[0].kill();
        cluster[0].start();
        assert_eq!(cluster[3].wait_end_within(CHANGED).code(), Some(0));
        shows(&cluster[1], "rondo-3", None);
    });
}

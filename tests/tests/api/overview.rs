//! What one node says about all of them, for the console and `rondo top`; drains; and backups that a node writes itself.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::time::Duration;

use rondo_tests::{Answer, Cluster, Node, eventually, holds, request, rondo};
use serde_json::{Value, json};

const SOON: Duration = Duration::from_secs(30);

/// Waits until `/v1/nodes` is as expected. `meanwhile` runs before each attempt.
fn nodes_when(node: &Node, what: &str, meanwhile: impl Fn(), is_expected: impl Fn(&Value) -> bool) -> Value {
    eventually(SOON, what, || {
        meanwhile();
        let nodes = node.get("/v1/nodes").expect(200).json();
        if is_expected(&nodes) { Ok(nodes) } else { Err(nodes.to_string()) }
    })
}

fn post(node: &Node, path: &str, body: &Value) -> Answer {
    request("POST", &node.url(path)).header("Rondo-By", "ada").body(body.to_string()).send()
}

#[test]
fn one_node_knows_the_traffic_of_another_one() {
    let cluster = Cluster::start(3);
    let write = || {
        for bucket in ["busy", "busy", "busy", "calm"] {
            cluster[1].object("PUT", bucket, "k").body("v").send().expect(204);
        }
    };
    let is_measured = |nodes: &Value| {
        let has_trips = [0, 1].iter().all(|to| nodes["nodes"][2]["report"]["round_trips_ms"][to].as_f64() > Some(0.0));
        has_trips && nodes["hot_buckets"][1]["name"] == "calm" && nodes["nodes"][1]["seen_up_by"] == 2
    };
    let nodes = nodes_when(&cluster[0], "rates and round trips", write, is_measured);
    assert_eq!((&nodes["answered_by"], &nodes["hot_buckets"][0]["name"]), (&json!("n1"), &json!("busy")));
    let traffic = |index: usize| &nodes["nodes"][index]["report"]["traffic"];
    assert!(traffic(1)["writes"]["p99_ms"].as_f64() > Some(0.0), "{nodes}");
    assert_eq!((&traffic(1)["reads"]["per_second"], &traffic(0)["all"]["per_second"]), (&json!(0.0), &json!(0.0)));
    assert_eq!(&nodes["traffic"], traffic(1));

    write();
    let top =
        |more: &[&str]| rondo([&["top", "--endpoint", &cluster[2].url("")], more].concat()).run().expect(0).text();
    let screen = top(&[]);
    for part in ["The cluster is healthy.", "requests/s", "HOT BUCKET", "\nbusy ", "WRITES/S", "\nn2    up"] {
        assert!(screen.contains(part), "{part}: {screen}");
    }
    let lines = top(&["--count", "2", "--output", "json"]);
    let asked: Vec<_> = lines.lines().map(|line| line.parse::<Value>().unwrap()["answered_by"].clone()).collect();
    assert_eq!(asked, ["n3", "n3"]);
}

#[test]
fn every_line_of_a_batch_counts() {
    let mut cluster = Cluster::for_faults(2).start();
    cluster[1].kill();
    cluster.settled(&[0], "unavailable");
    let lines = [
        (r#""op":"PUT","text":"v","w":1"#, "put", 204),
        (r#""op":"get","r":1"#, "get", 200),
        (r#""op":"delete","w":2"#, "delete", 503),
        (r#""op":"add","add":1"#, "add", 400),
        (r#""op":"patch","value":1"#, "patch", 400),
        ("", "other", 400),
    ];
    let (node, body) =
        (&cluster[0], lines.map(|(fields, ..)| format!(r#"{{"bucket":"b","key":"k",{fields}}}"#)).join("\n"));
    let send = || drop(request("POST", &node.url("/v1/batch")).body(body.as_str()).send().expect(200));
    send();
    let page = node.get("/metrics").text();
    for (_, op, status) in lines {
        assert!(page.contains(&format!("rondo_batch_lines_total{{op=\"{op}\",status=\"{status}\"}} 1\n")), "{page}");
        assert!(page.contains(&format!("rondo_batch_line_duration_seconds_count{{op=\"{op}\"}} 1\n")), "{page}");
    }
    assert!(!page.contains(r#"rondo_http_requests_total{operation="put""#), "a line is no request: {page}");
    let rates = ["/reads/per_second", "/writes/per_second", "/errors_per_second"];
    nodes_when(node, "rates", send, |nodes| {
        rates.iter().all(|rate| nodes["traffic"].pointer(rate).and_then(Value::as_f64) > Some(0.0))
    });
}

#[test]
fn a_dead_member_has_no_report_and_its_hints_are_counted() {
    let mut cluster = Cluster::for_faults(3).start();
    cluster[2].kill();
    cluster.settled(&[0, 1], "degraded");
    cluster[1].object("PUT", "fruit", "apple").body("red").send().expect(204);
    let fail = || drop(cluster[1].object("GET", "fruit", "apple").r(3).send().expect(503));
    let nodes = nodes_when(&cluster[0], "a hint and errors", fail, |nodes| {
        let is_down = nodes["nodes"][2]["seen_down_by"] == json!(["n1", "n2"]);
        is_down && nodes["work"]["hints"]["left"] == 1 && nodes["traffic"]["errors_per_second"].as_f64() > Some(0.0)
    });
    assert_eq!((&nodes["nodes"][2]["report"], &nodes["work"]["hints"]["eta_seconds"]), (&Value::Null, &Value::Null));

    let replicas = cluster[0].get("/v1/replicas/fruit/apple").expect(200).json();
    let copy = |name: &str| {
        let found = replicas["replicas"].as_array().unwrap().iter().find(|replica| replica["node"] == name);
        found.unwrap()["copy"].clone()
    };
    assert_eq!((copy("n2"), copy("n3")), (cluster[1].local("fruit", "apple"), Value::Null));
    assert_eq!((&copy("n2")["hint_for"], &copy("n1")["versions"][0]["text"]), (&json!("n3"), &json!("red")));
    assert_eq!(copy("n1")["clock"][0], copy("n1")["versions"][0]["dot"]);

    cluster[2].start();
    nodes_when(&cluster[0], "the delivery", || (), |nodes| nodes["work"]["hints"]["left"] == 0);
}

#[test]
fn a_drained_member_sends_its_clients_away_and_still_serves() {
    let cluster = Cluster::start(2);
    cluster.settled(&[0, 1], "degraded");
    let drain = |more: &[&str]| rondo([&["drain", "--endpoint", &cluster[0].url("")], more].concat()).run();
    let plan = post(&cluster[0], "/v1/admin/drain?plan=true", &json!({"node": "n2"})).expect(200).json();
    assert_eq!((&plan["others_ready"], &plan["if_stopped"]["below_quorum"]), (&json!(["n1"]), &json!(16)));
    cluster[1].get("/readyz").expect(200);

    assert!(drain(&["n2"]).expect(0).text().contains("Do not stop it"));
    assert!(cluster[1].get("/readyz").problem(503)["detail"].as_str().unwrap().contains("drained"));
    let written = cluster[1].object("PUT", "fruit", "apple").w(2).body("red").send().expect(204);
    assert_eq!(written.header("Connection"), Some("close"));
    drain(&[]).expect(6).says(&["n1 is the last member that serves clients"]);

    drain(&["n2", "--undo"]).expect(0);
    cluster[1].get("/readyz").expect(200);
    for node in cluster.nodes() {
        let events = node.get("/v1/events?limit=2").expect(200).json();
        let noted =
            [0, 1].map(|index| (events["events"][index]["kind"].clone(), events["events"][index]["subject"].clone()));
        assert_eq!(noted, [(json!("resumed"), json!("n2")), (json!("drained"), json!("n2"))]);
    }
}

#[test]
fn the_plan_of_a_drain_knows_other_drained_members_and_what_buckets_need() {
    let cluster = Cluster::builder(3).zones(&["a", "b", "c"]).start();
    cluster.settled(&[0, 1, 2], "healthy");
    let lost_without_n3 = || {
        let plan = post(&cluster[0], "/v1/admin/drain?plan=true", &json!({"node": "n3"})).expect(200).json();
        plan["if_stopped"]["below_quorum"].as_u64().unwrap()
    };
    let drain_n2 = |undo: bool, lost: u64| {
        post(&cluster[0], "/v1/admin/drain", &json!({"node": "n2", "undo": undo})).expect(202);
        eventually(SOON, "another plan", || holds(lost_without_n3() == lost, || format!("not {lost}")));
    };
    assert_eq!(lost_without_n3(), 0);
    let wait_for_n3 = |limit| rondo(["drain", "--wait", "--timeout", limit, "--endpoint", &cluster[2].url("")]).run();
    drain_n2(false, 16);
    wait_for_n3("1s").expect(7).says(&["n2 is drained"]);
    cluster[2].get("/readyz").expect(200);
    drain_n2(true, 0);
    wait_for_n3("1m").expect(0);
    cluster[2].get("/readyz").expect(503);
    request("PUT", &cluster[0].url("/v1/buckets/cache")).body(r#"{"n":1}"#).send().expect(200);
    assert!((1..16).contains(&lost_without_n3()));
    for w in ["all", "each-quorum"] {
        request("PUT", &cluster[0].url("/v1/buckets/ledger")).body(json!({"w": w}).to_string()).send().expect(200);
        assert_eq!(lost_without_n3(), 16, "{w}");
    }
}

#[test]
fn a_backup_that_a_node_writes_can_be_restored() {
    let folder = tempfile::tempdir().unwrap();
    let target = folder.path().join("mount").join("backups").display().to_string();
    let cluster = Cluster::builder(3).env("RONDO_BACKUP_TARGET", &target).start();
    request("PUT", &cluster[0].url("/v1/buckets/fruit")).body(r#"{"w":"all"}"#).send().expect(200);
    cluster[0].object("PUT", "fruit", "apple").body("red").send().expect(204);
    let begin = || post(&cluster[0], "/v1/admin/backups", &json!({}));
    let ended = || {
        eventually(4 * SOON, "the end of the backup", || {
            let list = cluster[0].get("/v1/admin/backups").expect(200).json();
            holds(list["running"] == false, || list.to_string()).map(|()| list)
        })
    };
    begin().expect(202);
    assert!(ended()["failure"].as_str().unwrap().contains("the directory cannot be created"));

    std::fs::create_dir(folder.path().join("mount")).unwrap();
    post(&cluster[0], "/v1/admin/backups", &json!({"target": "elsewhere"})).problem(400);
    begin().expect(202);
    begin().problem(409);
    let list = ended();
    assert_eq!((&list["failure"], &list["backups"][0]["keys"]), (&Value::Null, &json!(1)), "{list}");
    assert_eq!(cluster[2].get("/v1/admin/backup").expect(200).json()["last"]["name"], list["backups"][0]["name"]);

    let other = Cluster::start(3);
    rondo(["restore", &target, "--endpoint", &other[0].url("")]).run().expect(0);
    assert_eq!(other[1].object("GET", "fruit", "apple").send().expect(200).text(), "red");
    assert_eq!(other[0].get("/v1/buckets/fruit").expect(200).json()["w"], "all");
}

#[test]
fn the_progress_of_any_backup_shows_on_every_node() {
    let cluster = Cluster::start(3);
    for partition in [3, 4, 4] {
        let page = request("POST", &cluster[1].url(&format!("/v1/admin/backup/{partition}")));
        page.header("Content-Type", "application/vnd.rondo.backup").body([0; 4]).send().expect(200);
    }
    let backup = &cluster[0].get("/v1/nodes").expect(200).json()["work"]["backup"];
    assert_eq!((&backup["left"], &backup["total"]), (&json!(14), &json!(16)));
}

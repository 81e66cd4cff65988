//! What an operator has at three in the morning: slow requests with their reason, more of the log, a bundle for others.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::io::Read;
use std::time::Duration;

use flate2::read::GzDecoder;
use rondo_tests::{Cluster, Node, eventually, holds, request, rondo};

const SOON: Duration = Duration::from_secs(10);

#[track_caller]
fn slow_line(node: &Node, request_id: &str) -> String {
    eventually(SOON, "a line about the request", || {
        let log = node.log_text();
        log.lines().find(|line| line.contains("slow request") && line.contains(request_id)).map(Into::into).ok_or(log)
    })
}

#[test]
fn a_slow_request_is_logged_with_the_node_that_was_late() {
    let cluster = Cluster::for_faults(3).start();
    cluster.settled(&[0], "healthy");
    cluster[0].object("PUT", "fruit", "apple").w(3).body("red").send().expect(204);
    cluster[2].pause();
    let late = cluster[0].object("PUT", "fruit", "pear").w(3).header("Rondo-Timeout", "800ms");
    late.header("X-Request-Id", "night-7").body("green").send().expect(504);
    cluster[2].resume();
    let line = slow_line(&cluster[0], "night-7");
    for part in ["put", "504", "asked n3", "n2 responded", "queued for local disk", ", local disk"] {
        assert!(line.contains(part), "{part}: {line}");
    }
    assert!(!line.contains("pear") && !line.contains("n3 responded"), "{line}");
    let quick: Vec<_> = cluster[1].log_text().lines().filter(|line| line.contains("slow")).map(String::from).collect();
    assert_eq!(quick, Vec::<String>::new());
}

#[test]
fn a_slow_request_on_a_linearizable_bucket_has_its_steps_too() {
    let cluster = Cluster::for_faults(3).start();
    cluster.make_linearizable("locks");
    cluster[0].object("PUT", "locks", "door").body("mine").send().expect(204);
    cluster.nodes()[1..].iter().for_each(Node::pause);
    let late = cluster[0].object("PUT", "locks", "door").header("Rondo-Timeout", "800ms");
    assert!(late.header("X-Request-Id", "night-8").body("yours").send().status >= 500);
    let line = slow_line(&cluster[0], "night-8");
    assert!(line.contains("asked n") && !line.contains(" answered"), "{line}");
}

#[test]
fn a_node_logs_more_when_asked_and_shows_its_last_lines() {
    let cluster = Cluster::start(1);
    let node = cluster[0].url("");
    let log = |more: &[&str]| rondo([&["log", "--endpoint", &node], more].concat()).run();
    assert!(log(&[]).expect(0).text().contains("listening"));
    let put = |id: &str| {
        cluster[0].object("PUT", "fruit", "apple").header("X-Request-Id", id).body("red").send().expect(204);
    };
    put("unseen-1");
    assert_eq!(log(&["--level", "debug"]).expect(0).text().trim(), "the log level is debug");
    put("seen-2");
    log(&["--level", "info"]).expect(0);
    put("unseen-3");
    let shown = log(&[]).expect(0).text();
    assert!(shown.contains("seen-2") && !shown.contains("unseen"), "{shown}");
    assert!(cluster[0].log_text().contains("seen-2"));
    log(&["--level", "rondo_storage=debug"]).expect(0);
    assert!(log(&[]).expect(0).text().contains("rondo_storage=debug"), "the other parts go on");
    log(&["--level", "loud"]).expect(1).says(&["\"loud\"", "off, error, warn"]);
}

#[test]
fn the_bundle_has_every_node_and_no_value() {
    let mut cluster = Cluster::for_faults(3).start();
    rondo(["log", "--level", "trace", "--endpoint", &cluster[0].url("")]).run().expect(0);
    cluster[0].object("PUT", "fruit", "secret-key").w(3).body("secret-value").send().expect(204);
    assert!(cluster[0].log_text().contains("secret-key"));
    cluster[2].kill();
    cluster.settled(&[0], "degraded");
    let file = cluster.directory().join("diag.tar.gz");
    let output = rondo(["diag", "--endpoint", &cluster[0].url(""), file.to_str().unwrap()]).run().expect(0);
    output.says(&["n3: /v1/cluster: "]);
    let mut archive = tar::Archive::new(GzDecoder::new(std::fs::File::open(file).unwrap()));
    let mut names = Vec::new();
    for entry in archive.entries().unwrap() {
        let mut entry = entry.unwrap();
        names.push(entry.path().unwrap().display().to_string());
        let mut text = String::new();
        entry.read_to_string(&mut text).unwrap();
        assert!(!text.is_empty() && !text.contains("secret-"), "{names:?}: {text}");
    }
    for name in ["n1/cluster.json", "n1/log.json", "n2/metrics.txt", "n2/events.json", "missing.txt"] {
        assert!(names.contains(&format!("rondo-diag/{name}")), "{name}: {names:?}");
    }
}

#[test]
fn the_copies_of_a_key_stand_side_by_side() {
    let mut cluster = Cluster::start(3);
    let endpoint = cluster[0].url("");
    cluster[0].object("PUT", "fruit", "apple").w(3).body("red").send().expect(204);
    cluster[2].kill();
    cluster[0].object("PUT", "fruit", "apple").w(2).body("green").send().expect(204);
    let shown = rondo(["inspect", "fruit/apple", "--endpoint", &endpoint]).run().expect(0).text();
    assert_eq!(shown.matches("green").count(), 2, "{shown}");
    assert!(shown.contains("replica, no response") && !shown.contains("red"), "{shown}");
    rondo(["inspect", "fruit", "--endpoint", &endpoint]).run().expect(2).says(&["BUCKET/KEY"]);
}

#[test]
fn a_merged_document_descends_from_the_writes_of_both_sides() {
    let cluster = Cluster::builder(2).apart(&["a", "b"], Duration::ZERO).start();
    let endpoint = cluster[0].url("");
    rondo(["bucket", "set", "carts", "conflict=merge", "--endpoint", &endpoint]).run().expect(0);
    eventually(Duration::from_secs(60), "n2 to know the bucket", || {
        holds(cluster[1].get("/v1/buckets/carts").json()["conflict"] == "merge", String::new)
    });
    // Otherwise n2 would have the first write when it applies the second one.
    cluster.relay().cut("b");
    for (node, cart) in [(0, r#"{"tea":1}"#), (1, r#"{"jam":1}"#)] {
        cluster[node].object("PATCH", "carts", "ann").w(1).body(cart).send().expect(204);
    }
    cluster.relay().heal();
    let shown = eventually(Duration::from_secs(60), "both replicas to merge the writes", || {
        let shown = rondo(["inspect", "carts/ann", "--endpoint", &endpoint]).run().expect(0).text();
        holds(shown.contains("all replicas agree"), || shown.clone()).map(|()| shown)
    });
    let descent = shown.lines().find(|line| line.contains("descends from")).unwrap_or_else(|| panic!("{shown}"));
    let names: Vec<_> = descent.split(' ').filter_map(|word| Some(word.split_once('@')?.0)).collect();
    assert_eq!(names, ["merged", "n1", "n2"], "{shown}");
    assert!(!shown.contains("concurrent"), "{shown}");
}

/// A node takes a new storage instance when it hands over a partition.
#[test]
fn a_vector_clock_names_a_node_that_has_given_up_partitions() {
    let mut cluster = Cluster::start(3);
    cluster.add(&[]);
    cluster.still();
    for key in 0..20 {
        cluster[0].object("PUT", "b", &key.to_string()).w(3).body("v").send().expect(204);
        let lineage = &cluster[1].get(&format!("/v1/replicas/b/{key}")).expect(200).json()["lineage"];
        assert!(lineage["labels"][0]["label"].as_str().unwrap().starts_with('n'), "{lineage}");
    }
}

#[test]
fn a_vector_clock_names_a_node_that_has_crashed_and_is_down() {
    let mut cluster = Cluster::for_faults(3).start();
    let entries = |node: &rondo_tests::Node| {
        let lineage = &node.get("/v1/replicas/fruit/apple").expect(200).json()["lineage"];
        let labels = lineage["labels"].as_array().unwrap().iter();
        labels.map(|entry| entry["label"].as_str().unwrap().split('@').next().unwrap().to_owned()).collect::<Vec<_>>()
    };
    let write = |node: &rondo_tests::Node| {
        node.object("PUT", "fruit", "apple").w(3).header("Rondo-Timeout", "30s").body("red").send().expect(204);
    };
    write(&cluster[2]);
    // A member notes the instances of the others once a second, and when it is asked.
    eventually(Duration::from_secs(60), "n2 to know the instance of n3", || {
        let lineage = cluster[1].get("/v1/replicas/fruit/apple").expect(200).json()["lineage"].to_string();
        holds(lineage.contains("n3@"), || lineage)
    });
    // After a crash, a node writes under a new storage instance.
    cluster[2].kill();
    cluster[2].start();
    cluster.settled(&[0, 1, 2], "healthy");
    write(&cluster[2]);
    // This node forgets what the others have reported, and has to ask them.
    cluster[0].kill();
    cluster[0].start();
    cluster.settled(&[0, 1, 2], "healthy");
    assert_eq!(entries(&cluster[0]), ["n3", "n3"]);
    cluster[2].kill();
    assert_eq!(entries(&cluster[0]), ["n3", "n3"]);
}

#[test]
fn every_command_has_a_man_page() {
    let folder = tempfile::tempdir().unwrap();
    rondo(["man", folder.path().to_str().unwrap()]).run().expect(0);
    let page = |name: &str| std::fs::read_to_string(folder.path().join(name)).unwrap();
    assert!(page("rondo.1").contains("rondo\\-status"), "{}", page("rondo.1"));
    assert!(page("rondo-status.1").contains("staleness") && page("rondo-token-create.1").contains("scope"));
}

/// Older tools, and people with curl, get the format of Prometheus. Prometheus itself asks for OpenMetrics.
#[test]
fn metrics_come_in_the_format_that_is_asked_for() {
    let cluster = Cluster::start(1);
    let ask = |accept: &str| request("GET", &cluster[0].url("/metrics")).header("Accept", accept).send().expect(200);
    let (old, new) = (ask("*/*"), ask("application/openmetrics-text;version=1.0.0,text/plain;q=0.3"));
    assert!(old.header("Content-Type").unwrap().starts_with("text/plain; version=0.0.4"));
    assert!(new.header("Content-Type").unwrap().starts_with("application/openmetrics-text"));
    assert!(new.text().ends_with("# EOF\n") && !old.text().contains("# EOF"));
    holds(old.text().contains("rondo_members{state=\"up\"} 1"), || old.text()).unwrap();
}

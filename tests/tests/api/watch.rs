//! Watching a bucket: any node reports every write of the whole cluster.

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::collections::BTreeMap;
use std::sync::mpsc::RecvTimeoutError;
use std::time::Duration;

use rondo_tests::watcher::{Event, SOON, Watcher};
use rondo_tests::{Cluster, Load, Node, eventually, holds, request, rondo};
use serde_json::{Value, json};

fn put(node: &Node, key: &str, value: &str) {
    node.object("PUT", "b", key).body(value).send().expect(204);
}

pub(crate) fn put_all(node: &Node, keys: impl Iterator<Item = String>) {
    let line = |key| json!({"op": "put", "bucket": "b", "key": key, "text": "1"}).to_string() + "\n";
    let answer = request("POST", &node.url("/v1/batch")).body(keys.map(line).collect::<String>()).send().expect(200);
    assert_eq!(answer.text().lines().find(|line| !line.contains("\"status\":204")), None);
}

pub(crate) fn names(range: std::ops::Range<u32>) -> impl Iterator<Item = String> {
    range.map(|number| format!("k{number:04}"))
}

#[test]
fn every_node_sees_every_write_in_order() {
    let cluster = Cluster::start(4);
    cluster.settled(&[0, 1, 2, 3], "healthy");
    let watchers: Vec<_> = cluster.nodes().iter().map(|node| Watcher::start(node, "b", None)).collect();
    let some = Watcher::start(&cluster[0], "b?prefix=k000", None);
    for round in 0..3 {
        names(0..100).enumerate().for_each(|(index, key)| put(&cluster[index % 4], &key, &round.to_string()));
    }
    put(&cluster[1], "last", "");
    for watcher in &watchers {
        let mut modified: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for event in watcher.until(names(0..100).chain(["last".into()])) {
            assert_eq!(event.kind, "put", "{event:?}");
            let text = |name: &str| event.data[name].as_str().unwrap().to_owned();
            assert!(!text("etag").is_empty() && !text("context").is_empty());
            modified.entry(text("key")).or_default().push(text("modified"));
        }
        for (key, times) in &modified {
            assert!(times.is_sorted(), "{key}: {times:?}");
        }
    }
    assert!(some.until(names(0..10)).iter().all(|event| event.data["key"].as_str().unwrap().starts_with("k000")));
}

#[test]
fn deletes_and_conflicts_are_told_apart_and_the_context_resolves_them() {
    let cluster = Cluster::start(3);
    let watcher = Watcher::start(&cluster[2], "b", None);
    cluster[0].object("PUT", "b", "k").w(3).body("one").send().expect(204);
    let first = watcher.next();
    assert_eq!(first.data["etag"], cluster[0].object("GET", "b", "k").send().expect(200).etag());
    cluster[1].object("DELETE", "b", "k").send().expect(204);
    let deleted = watcher.next();
    assert_eq!((&*deleted.kind, &deleted.data["etag"]), ("delete", &Value::Null));

    put(&cluster[0], "k", "old");
    let old = watcher.next().data["context"].as_str().unwrap().to_owned();
    cluster[0].object("PUT", "b", "k").context(&old).body("left").send().expect(204);
    cluster[1].object("PUT", "b", "k").context(&old).body("right").send().expect(204);
    let conflict = eventually(SOON, "the conflict", || {
        let event = watcher.next();
        if event.kind == "conflict" { Ok(event) } else { Err(format!("{event:?}")) }
    });
    let context = conflict.data["context"].as_str().unwrap();
    cluster[2].object("PUT", "b", "k").context(context).body("both").send().expect(204);
    assert_eq!(cluster[0].object("GET", "b", "k").send().expect(200).text(), "both");
}

/// Two of three disks hang during a write. Events from that time do not count, because reads could miss the value.
#[test]
#[cfg_attr(not(has = "shims"), ignore = "needs Linux on x86-64")]
fn the_last_event_of_a_key_comes_when_every_node_reads_its_value() {
    use rondo_tests::{Disk, Hang, for_a_while};

    let disks = [Disk::new(), Disk::new()];
    let cluster = Cluster::for_faults(3).disk(1, &disks[0]).disk(2, &disks[1]).start();
    for (bucket, properties) in [
        ("b", json!({})),
        ("fast", json!({"r": 1})),
        ("registers", json!({"mode": "linearizable", "lease_reads": true})),
    ] {
        let path = format!("/v1/buckets/{bucket}");
        let set = request("PUT", &cluster[0].url(&path)).body(properties.to_string()).send().expect(200).json();
        let is_known = || holds(cluster.nodes().iter().all(|node| node.get(&path).json() == set), String::new);
        eventually(SOON, "the properties", is_known);
        let write =
            |value: &str| cluster[0].object("PUT", bucket, "k").header("Rondo-Timeout", "20s").body(value).send();
        let watcher = Watcher::start(&cluster[1], bucket, None);
        write("old").expect(204);
        let old = watcher.next();
        std::thread::scope(|scope| {
            let hanging = disks.each_ref().map(|disk| disk.hang(Hang::ReadsAndSyncs));
            scope.spawn(|| write("new").expect(204));
            for_a_while(Duration::from_millis(300), "one owner has the write");
            let resumed = Watcher::start(&cluster[2], bucket, Some(&old.id));
            for_a_while(Duration::from_millis(300), "the second client gets what it has missed");
            [&watcher, &resumed].iter().for_each(|client| client.events.try_iter().for_each(drop));
            drop(hanging);
            let is_new = |node: &Node| node.object("GET", bucket, "k").send().text() == "new";
            for client in [&watcher, &resumed] {
                while client.next().data["etag"] == old.data["etag"] || !cluster.nodes().iter().all(is_new) {}
            }
        });
    }
}

/// A client goes on at another node when its own is killed. Later, the node that it used first has an empty log.
#[test]
fn a_client_goes_on_at_another_node_and_misses_nothing() {
    let mut cluster = Cluster::start(3);
    let first = Watcher::start(&cluster[0], "b", None);
    names(0..20).for_each(|key| put(&cluster[1], &key, "1"));
    let last = first.until(names(0..20)).pop().unwrap();
    cluster[0].kill();
    names(20..40).for_each(|key| {
        cluster[1].object("PUT", "b", &key).w(2).body("1").send().expect(204).status.to_string().clear()
    });
    let second = Watcher::start(&cluster[1], "b", Some(&last.id));
    let seen = second.until(names(20..40));
    assert!(seen.iter().all(|event| event.kind == "put"), "{seen:?}");
    names(40..60).for_each(|key| put(&cluster[2], &key, "1"));
    let last = second.until(names(40..60)).pop().unwrap();

    cluster[0].start();
    cluster[0].wait_ready();
    names(60..80).for_each(|key| put(&cluster[2], &key, "1"));
    let third = Watcher::start(&cluster[0], "b", Some(&last.id));
    let seen = third.until(names(60..80));
    assert!(seen.iter().all(|event| event.kind == "put"), "one log was lost, and the other two suffice: {seen:?}");
}

#[test]
fn a_client_that_was_away_gets_everything_since_its_first_line() {
    let cluster = Cluster::start(3);
    let begun = Watcher::start(&cluster[0], "b", None).begun;
    let keys = || names(0..3_000);
    put_all(&cluster[1], keys());
    let again = Watcher::start(&cluster[2], "b", Some(&begun));
    assert_eq!(again.begun, begun, "nothing was sent yet");
    let seen = again.until(keys());
    assert!(seen.iter().all(|event| event.kind == "put"), "there is no gap");
    put(&cluster[0], "last", "");
    let seen = again.until(["last".into()]);
    assert!(seen.len() < 100, "{} events came twice", seen.len() - 1);
}

#[test]
fn a_node_that_is_cut_off_sends_its_clients_away() {
    let cluster = Cluster::for_faults(3).start();
    let watcher = Watcher::start(&cluster[0], "b", None);
    cluster.nodes()[1..].iter().for_each(Node::pause);
    assert_eq!(watcher.events.recv_timeout(3 * SOON).unwrap_err(), RecvTimeoutError::Disconnected);
    cluster[0].get("/v1/watch/b").expect(503);
    cluster.nodes()[1..].iter().for_each(Node::resume);
    cluster.settled(&[0, 1, 2], "healthy");
    put(&cluster[2], "k", "1");
    let next = Watcher::start(&cluster[1], "b", Some(&watcher.begun)).next();
    assert_eq!((&*next.kind, &next.data["key"]), ("put", &json!("k")));
}

#[test]
fn clients_miss_nothing_while_a_node_joins_and_another_one_leaves() {
    let mut cluster = Cluster::start(3);
    let watcher = Watcher::start(&cluster[0], "b", None);
    let load = Load::start(&[cluster[0].client_addr(), cluster[1].client_addr()], "b", 1);
    cluster.add(&[]).wait_ready();
    cluster.still();
    request("POST", &cluster[0].url("/v1/admin/leave")).body(json!({"node": "n3"}).to_string()).send().expect(202);
    assert!(cluster[2].wait_end_within(6 * SOON).success());
    load.wait_for(20);
    let written = load.stop().written;
    let seen = watcher.until(written.iter().cloned());
    assert!(seen.iter().all(|event| event.kind == "put"), "there is no gap");

    // The new node's log begins later, and the log of n3 is gone. A client from before both is told, and gets the rest.
    let resumed = Watcher::start(&cluster[0], "b", Some(&watcher.begun));
    assert_eq!(resumed.next().kind, "gap");
    put(&cluster[3], "last", "");
    resumed.until(["last".into()]);
}

/// The events are more than the connection and the node's queue take.
#[test]
fn a_client_that_does_not_read_delays_no_write_and_misses_none() {
    let cluster = Cluster::builder(1).env("RONDO_LIMITS__BODY_STALL_MS", 600_000).start();
    let keys = |from| names(from..from + 2_000).map(|name| name + &"-".repeat(1_000));
    let parts = || (0..14_000).step_by(2_000);
    let write = || parts().for_each(|from| put_all(&cluster[0], keys(from)));
    let watcher = Watcher::start_late(&cluster[0], "b", None, write);
    let seen = watcher.until(parts().flat_map(keys));
    assert!(seen.iter().all(|event| event.kind == "put"), "there is no gap");
}

#[test]
fn what_is_not_kept_any_more_is_a_gap() {
    let mut cluster = Cluster::start(3);
    let watcher = Watcher::start(&cluster[0], "b", None);
    cluster[0].object("PUT", "b", "k").w(3).body("1").send().expect(204);
    let last = watcher.next();
    cluster.nodes_mut().iter_mut().for_each(Node::kill);
    cluster.nodes_mut().iter_mut().for_each(Node::start);
    cluster.nodes_mut().iter_mut().for_each(Node::wait_ready);
    let again = Watcher::start(&cluster[1], "b", Some(&last.id));
    let gap = again.next();
    assert_eq!((&*gap.kind, &gap.data["oldest_kept"]), ("gap", &json!(gap.id)));
    put(&cluster[2], "k", "2");
    assert_eq!(again.next().kind, "put");

    for bad in ["x", "-1"] {
        let refused = request("GET", &cluster[0].url("/v1/watch/b")).header("Last-Event-ID", bad).send().problem(400);
        assert_eq!(refused["parameter"], "Last-Event-ID");
    }
    cluster[0].get("/v1/watch/b?limit=1").expect(400);
}

#[test]
fn the_command_shows_writes_and_a_node_with_watchers_stops_in_time() {
    let mut cluster = Cluster::start(1);
    let endpoint = cluster[0].url("");
    let showing = std::thread::spawn({
        let endpoint = endpoint.clone();
        move || rondo(["watch", "b", "--limit", "2", "--endpoint", &endpoint]).run().expect(0).text()
    });
    let mut number = 0;
    while !showing.is_finished() {
        number += 1;
        put(&cluster[0], &format!("k{number}"), "v");
    }
    let shown = showing.join().unwrap();
    assert!(shown.lines().count() == 2 && shown.lines().all(|line| line.starts_with("put\tk")), "{shown}");

    let _watcher = Watcher::start(&cluster[0], "b", None);
    let began = std::time::Instant::now();
    assert_eq!(cluster[0].terminate().code(), Some(0));
    holds(began.elapsed() < Duration::from_secs(10), || format!("{:?}", began.elapsed())).unwrap();
}

#[test]
fn a_watch_goes_on_from_a_listing_with_values_and_expiries() {
    let cluster = Cluster::start(3);
    let put_for = |key, ttl| cluster[0].object("PUT", "b", key).header("Rondo-Ttl", ttl).body("v").send().expect(204);
    put_all(&cluster[0], names(0..2));
    let first = cluster[0].get("/v1/kv/b?watch=true&limit=1").expect(200).json();
    put(&cluster[1], "k0000", "two\nlines");
    let second = cluster[1].get(&format!("/v1/kv/b?cursor={}", first["next"].as_str().unwrap())).expect(200).json();
    assert_eq!(first["watch_id"], second["watch_id"]);
    let path = format!("b?values=true&expiry=true&after={}", first["watch_id"].as_str().unwrap());
    let (watcher, plain) = (Watcher::start(&cluster[2], &path, None), Watcher::start(&cluster[1], "b", None));
    // A replica may get the first value after the listing has begun.
    while watcher.next().data["text"] != "two\nlines" {}

    put_for("kept", "3");
    put_for("kept", "3600");
    put_for("session", "3");
    let expiry = |watcher: &Watcher| std::iter::repeat_with(|| watcher.next()).find(|it| it.kind == "expire").unwrap();
    let resumed = || Watcher::start(&cluster[0], &path, None);
    for event in [expiry(&watcher), expiry(&resumed())] {
        assert_eq!((&event.data["key"], &event.data["etag"]), (&json!("session"), &Value::Null));
    }
    (0..30).for_each(|number| put(&cluster[number % 3], "hot", &number.to_string()));
    let mut last = -1;
    while last < 29 {
        let event = watcher.next();
        assert_eq!((&event.data["key"], event.kind.as_str()), (&json!("hot"), "put"), "{event:?}");
        let value = event.data["text"].as_str().unwrap().parse().unwrap();
        assert!(value >= last, "{value} after {last}");
        last = value;
    }
    assert!(plain.until(["hot".into()]).iter().all(|event| event.kind != "expire" && event.data.get("text").is_none()));
}

#[test]
fn a_watch_shows_documents_and_new_ttls() {
    let cluster = Cluster::start(3);
    cluster[0].set_bucket("docs", &json!({"conflict": "merge"})).expect(200);
    for bucket in ["docs", "plain"] {
        let watcher = Watcher::start(&cluster[2], &format!("{bucket}?values=true&expiry=true"), None);
        let send = |node: usize, method, query: &str, body: &str| {
            let sent = request(method, &cluster[node].url(&format!("/v1/kv/{bucket}/k{query}")));
            sent.header("Content-Type", "application/json").body(body).send().expect_any(&[200, 204]);
        };
        // An event can come twice.
        let until = |wanted: &dyn Fn(&Event) -> bool| {
            let events = std::iter::repeat_with(|| watcher.next());
            events.inspect(|event| assert_ne!(event.kind, "conflict")).find(wanted).unwrap()
        };
        send(0, "PUT", "", r#"{"a":1}"#);
        let first = until(&|event| event.data["value"] == json!({"a": 1}));
        if bucket == "docs" {
            send(1, "PATCH", "", r#"{"b":2}"#);
            send(2, "POST", "?add=3&field=/n", "");
            until(&|event| event.data["value"] == json!({"a": 1, "b": 2, "n": 3}));
        }
        send(1, "PATCH", "?ttl=1h", "");
        until(&|event| event.kind == "put" && event.data["expires"].is_string());
        let deleting = cluster[0].object("DELETE", bucket, "k").context(first.data["context"].as_str().unwrap());
        deleting.send().expect(204);
        if bucket == "docs" {
            until(&|event| event.data["value"] == json!({"b": 2, "n": 3}));
            send(1, "DELETE", "", "");
        }
        until(&|event| event.kind == "delete");
        send(2, "PUT", "?ttl=1h", "{}");
        send(0, "PATCH", "?ttl=1s", "");
        assert_eq!(until(&|event| event.kind == "expire").data["etag"], Value::Null);
    }
}

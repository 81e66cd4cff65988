//! A restored volume snapshot. The disk of a node goes back to an earlier state, and the node gets no sign of it. Even
//! so, no read at R=2 misses a write that was acknowledged at W=2 (docs/internals/versions.md#detecting-an-old-disk).

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use rondo_tests::{Cluster, Node, copy_directory, eventually, for_a_while, holds, request, rondo};
use serde_json::json;

use rondo_tests::advice::says;

const KEYS: usize = 6;
/// Longest time until a node has written to its disk what it remembers of other nodes. It does so about once a second.
const WRITTEN_DOWN: Duration = Duration::from_secs(2);
/// Longest wait for a small refill, on a busy machine.
const SOON: Duration = Duration::from_secs(60);

fn start() -> Cluster {
    // Anti-entropy hardly ever runs, so it cannot repair what the protocol overlooks.
    let cluster = Cluster::for_faults(3).env("RONDO_ANTI_ENTROPY__INTERVAL_MS", 3_600_000).start();
    cluster.settled(&[0, 1, 2], "healthy");
    cluster
}

fn key(number: usize) -> String {
    format!("key-{number}")
}

fn write(cluster: &Cluster, nodes: &[usize], value: &str, w: usize) {
    for number in 0..KEYS {
        let node = &cluster[nodes[number % nodes.len()]];
        node.object("PUT", "d", &key(number)).w(w).body(value).send().expect(204);
    }
}

/// Copies the data directory of the running node at one moment, as a volume snapshot does.
fn snapshot(cluster: &Cluster, node: usize) -> PathBuf {
    let to = cluster.directory().join(format!("snapshot-{node}"));
    cluster[node].pause();
    copy_directory(cluster[node].data_dir(), &to);
    cluster[node].resume();
    to
}

fn put_back(node: &Node, snapshot: &PathBuf) {
    fs::remove_dir_all(node.data_dir()).unwrap();
    fs::rename(snapshot, node.data_dir()).unwrap();
}

/// Reads every key with R=2. Each read must return the newest value or fail. It must never return an older value.
fn never_old(node: &Node, newest: &str) {
    for number in 0..KEYS {
        let get = node.object("GET", "d", &key(number)).r(2).header("Rondo-Timeout", "500ms").send();
        let right = get.status == 200 && get.text() == newest || [503, 504].contains(&get.status);
        assert!(right, "{} at R=2 from {}: {} {}", key(number), node.name(), get.status, get.text());
    }
}

fn everything_is(cluster: &Cluster, newest: &str) {
    for node in cluster.nodes() {
        for number in 0..KEYS {
            eventually(SOON, "a quorum that has the newest value", || {
                let get = node.object("GET", "d", &key(number)).r(2).try_send()?;
                assert!(get.status != 200 || get.text() == newest, "{}: {}", node.name(), get.text());
                holds(get.status == 200, || get.text())
            });
        }
    }
}

/// The newest values were on the restored node and on one that is away. The third node has older values. It remembers
/// from before its own restart how far the restored disk once was.
#[test]
fn a_disk_behind_what_its_peers_remember_is_no_vote() {
    let mut cluster = start();
    write(&cluster, &[0, 1, 2], "old", 3);
    let old = snapshot(&cluster, 2);
    write(&cluster, &[0, 1, 2], "newer", 3);
    assert!(cluster[0].terminate().success());
    write(&cluster, &[1, 2], "newest", 2);
    cluster[2].kill();
    cluster[1].kill();
    put_back(&cluster[2], &old);

    cluster[2].start();
    cluster[0].start();
    for node in [0, 2] {
        // The node cannot be ready, because it cannot be refilled. It takes requests all the same.
        eventually(SOON, "a node that takes requests", || {
            let get = request("GET", &cluster[node].url("/v1/kv/d/key-0?timeout=2s")).r(1).try_send()?;
            holds(get.status != 503 || !get.text().contains("not-ready"), || get.text())
        });
        never_old(&cluster[node], "newest");
    }
    cluster.start_missing();
    everything_is(&cluster, "newest");
}

/// All nodes acknowledge a last write, and one of them is then restored. Whichever node coordinated the write, it is on
/// the restored node again before that node's reads count.
#[test]
fn a_write_of_the_last_moment_is_fetched_again() {
    let mut cluster = start();
    write(&cluster, &[0, 1, 2], "old", 3);
    for (number, coordinator) in [1, 2, 2, 1].into_iter().enumerate() {
        let last = format!("last-{number}");
        let old = snapshot(&cluster, 2);
        cluster[coordinator].object("PUT", "d", "key-0").w(3).body(last.as_str()).send().expect(204);
        cluster[2].kill();
        put_back(&cluster[2], &old);
        cluster[2].start();
        cluster[2].wait_ready();
        let local = cluster[2].local("d", "key-0");
        assert_eq!(local["versions"][0]["text"], last.as_str(), "written through n{}: {local}", coordinator + 1);
    }
}

/// A backup of a whole cluster, one volume after the other. All nodes then return the newest value in the copies.
#[test]
fn disks_restored_together_agree_on_the_newest_that_is_left() {
    let mut cluster = start();
    let mut copies = Vec::new();
    for (node, value) in ["first", "second", "third"].into_iter().enumerate() {
        write(&cluster, &[0, 1, 2], value, 3);
        for_a_while(WRITTEN_DOWN, "the nodes write down what they remember of each other");
        copies.push(snapshot(&cluster, node));
    }
    write(&cluster, &[0, 1, 2], "lost with every disk", 3);
    cluster.nodes_mut().iter_mut().for_each(Node::kill);
    for (node, copy) in copies.iter().enumerate() {
        put_back(&cluster[node], copy);
    }
    cluster.start_missing();
    everything_is(&cluster, "third");
}

/// A new member waits for a source that is down. That one returns with an old disk, and must not hand over what it has.
#[test]
fn a_source_with_a_restored_disk_is_refilled_before_a_new_member_copies_from_it() {
    let mut cluster = start();
    write(&cluster, &[0, 1, 2], "old", 3);
    let old = snapshot(&cluster, 2);
    assert!(cluster[0].terminate().success());
    write(&cluster, &[1, 2], "newest", 2);
    cluster[2].kill();
    put_back(&cluster[2], &old);
    cluster[0].start();
    cluster.add(&[]);
    eventually(SOON, "a join that waits for the source", || {
        let transfers = request("GET", &cluster[1].url("/v1/transfers")).try_send()?.text();
        holds(transfers.contains("member-down"), || transfers)
    });

    cluster[2].start();
    cluster.nodes_mut().iter_mut().for_each(Node::wait_ready);
    cluster.still();
    everything_is(&cluster, "newest");
}

/// The old disk waits for the lost member, and without its vote that member cannot be replaced.
#[test]
fn the_status_names_the_way_out_of_an_old_disk_and_a_lost_member() {
    let mut cluster = start();
    let old = snapshot(&cluster, 1);
    cluster[1].restart();
    cluster.settled(&[0, 1, 2], "healthy");
    write(&cluster, &[0], "newest", 3);
    cluster.nodes_mut()[1..].iter_mut().for_each(Node::kill);
    put_back(&cluster[1], &old);
    fs::remove_dir_all(cluster[2].data_dir()).unwrap();
    cluster.nodes_mut()[1..].iter_mut().for_each(Node::start);

    says(&cluster[0], "n2 has an old disk, and too few voters are left");
    cluster.settled(&[0], "unavailable");
    says(&cluster[0], "rondo recover --lost n3");
    rondo(["recover", "--lost", "n3", "--yes", "--endpoint", &cluster[0].url("")]).run().expect(0);
    everything_is(&cluster, "newest");
}

/// Two old disks decide more changes of the catalogue than they have forgotten, while the intact member is away.
#[test]
fn a_mode_and_a_revocation_outlast_two_old_disks() {
    let mut cluster = start();
    let token = json!({"name": "leaked", "scopes": ["read"], "buckets": ["*"]});
    request("POST", &cluster[0].url("/v1/tokens")).body(token.to_string()).send().expect(201);
    write(&cluster, &[0], "value", 3);
    cluster.nodes_mut().iter_mut().for_each(Node::kill);
    let copies = [1, 2].map(|node| (node, cluster.directory().join(format!("snapshot-{node}"))));
    copies.iter().for_each(|(node, copy)| copy_directory(cluster[*node].data_dir(), copy));
    cluster.start_missing();
    request("DELETE", &cluster[0].url("/v1/tokens/leaked")).send().expect(204);
    cluster[0].set_bucket("carts", &json!({"conflict": "merge"})).expect(200);

    // With W=2, the only copies could be on the two disks that are replaced below.
    let cart = cluster[0].object("PUT", "carts", "ann").w(3).header("Content-Type", "application/json");
    cart.body("{}").send().expect(204);
    cluster.nodes_mut().iter_mut().for_each(Node::kill);
    copies.iter().for_each(|(node, copy)| put_back(&cluster[*node], copy));
    cluster.nodes_mut()[1..].iter_mut().for_each(Node::start);
    for ttl in 1..10 {
        eventually(SOON, "a change without the intact member", || {
            let set = cluster[1].set_bucket("other", &json!({"ttl": ttl}));
            holds(set.status == 200, || set.text())
        });
    }

    eventually(2 * SOON, "the document, and no token", || {
        // A node exits if it hears of its own later start only while it serves.
        for node in cluster.nodes_mut() {
            if !node.is_running() {
                node.start();
            }
        }
        cluster.nodes().iter().try_for_each(|node| {
            let tokens = request("GET", &node.url("/v1/tokens")).try_send()?.text();
            let cart = node.object("GET", "carts", "ann").r(3).try_send()?;
            holds(cart.status == 200 && !tokens.contains("leaked"), || tokens + &cart.text())
        })
    });
    everything_is(&cluster, "value");
}

/// The only member that has seen the later state of the disk is away.
#[test]
fn a_disk_that_is_declared_as_restored_is_no_vote_until_it_is_refilled() {
    let take = |node: &Node| node.object("PUT", "locks", "door").header("If-None-Match", "*").body("mine").send();
    let mut cluster = start();
    cluster.make_linearizable("locks");
    write(&cluster, &[0], "old", 3);
    cluster[0].kill();
    let old = snapshot(&cluster, 2);
    cluster.settled(&[1, 2], "degraded");
    write(&cluster, &[1], "newest", 2);
    take(&cluster[1]).expect(204);
    cluster.nodes_mut()[1..].iter_mut().for_each(Node::kill);
    put_back(&cluster[2], &old);
    cluster.nodes_mut().iter_mut().for_each(|node| node.variable("RONDO_RESTORED", "n3:today"));
    [0, 2].into_iter().for_each(|node| cluster[node].start());
    cluster[0].wait_ready();
    says(&cluster[0], "n2 is down");
    never_old(&cluster[0], "newest");
    take(&cluster[0]).expect_any(&[503, 504]);

    cluster.start_missing();
    everything_is(&cluster, "newest");
    take(&cluster[0]).expect(412);
    cluster[2].restart();
    let times = cluster.nodes().iter().map(|node| node.log_text().matches("mark this disk as restored").count());
    assert_eq!(Vec::from_iter(times), [0, 0, 1]);
}

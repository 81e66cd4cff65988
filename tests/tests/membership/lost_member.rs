//! A member that lost its data directory is replaced by the empty node that starts under its name (G10). A name in use is
//! not given away. Of two processes with the same node id, the older one ends (G11).

#![allow(clippy::unwrap_used, reason = "test helpers")]

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use rondo_tests::{Answer, Cluster, Load, Node, copy_directory, eventually, holds, request, rondo};
use serde_json::Value;

const KEYS: usize = 200;
/// Longest wait for a new member. The lost one is down after about 4 s. The voters decide 2 s later, and a small cluster
/// copies its data within seconds. The rest allows for a busy machine.
const BACK: Duration = Duration::from_secs(120);
const SOON: Duration = Duration::from_secs(30);

type Written = BTreeMap<String, String>;

fn put(node: &Node, key: &str, value: &str, written: &mut Written) {
    node.object("PUT", "d", key).w(2).body(value).send().expect(204);
    written.insert(key.into(), value.into());
}

fn load(cluster: &Cluster, nodes: &[usize], version: &str, written: &mut Written) {
    for number in 0..KEYS {
        let node = &cluster[nodes[number % nodes.len()]];
        put(node, &format!("{version}-{number}"), &format!("{version} {number}"), written);
    }
}

/// Returns the ids of the members by name, as this node knows them.
fn ids(node: &Node) -> BTreeMap<String, String> {
    let cluster = node.get("/v1/cluster").expect(200).json();
    let text = |member: &Value, field: &str| member[field].as_str().unwrap().to_string();
    cluster["members"].as_array().unwrap().iter().map(|m| (text(m, "name"), text(m, "id"))).collect()
}

fn reasons(node: &Node) -> Result<String, String> {
    let answer = request("GET", &node.url("/readyz?verbose")).try_send()?;
    holds(answer.status == 503, || format!("{} is {}", node.name(), answer.status)).map(|()| answer.text())
}

fn ready(node: &mut Node) {
    eventually(BACK, "a member that is back", || {
        assert!(node.is_running(), "the node has ended\n{}", node.log_tail());
        let answer = request("GET", &node.url("/readyz?verbose")).try_send()?;
        holds(answer.status == 200, || answer.text())
    });
}

/// Checks that every key is on the node's disk, and that the node returns it at R=1.
fn whole(node: &Node, written: &Written) {
    eventually(SOON, "a member that has everything", || {
        for (key, value) in written {
            let local = node.local("d", key);
            let versions = local["versions"].as_array().unwrap();
            holds(versions.iter().any(|version| version["text"] == **value), || format!("{key}: {local}"))?;
        }
        Ok(())
    });
    for (key, value) in written {
        assert_eq!(node.object("GET", "d", key).r(1).send().expect(200).text(), *value);
    }
}

/// Checks that all nodes have replaced the member with this name by a new one, and that nothing moves any more.
fn replaced(cluster: &Cluster, name: &str, before: &BTreeMap<String, String>) {
    cluster.still();
    for node in cluster.nodes() {
        let now = ids(node);
        assert!(now.keys().eq(before.keys()), "{} sees {now:?}", node.name());
        let new: Vec<_> = now.iter().filter(|(name, id)| before[*name] != **id).map(|(name, _)| name).collect();
        assert_eq!(new, [name], "as {} sees it", node.name());
    }
}

fn lose_directory(node: &mut Node) {
    node.kill();
    fs::remove_dir_all(node.data_dir()).unwrap();
}

#[test]
fn a_member_that_lost_its_directory_is_replaced_without_a_failed_request() {
    let mut cluster = Cluster::for_faults(3).start();
    cluster.settled(&[0, 1, 2], "healthy");
    let (before, mut written) = (ids(&cluster[0]), Written::new());
    load(&cluster, &[0, 1, 2], "first", &mut written);

    let others = [cluster[0].client_addr(), cluster[2].client_addr()];
    lose_directory(&mut cluster[1]);
    let clients = Load::start(&others, "under-way", 2);
    load(&cluster, &[0, 2], "away", &mut written);
    cluster[1].start();
    ready(&mut cluster[1]);
    let seen = clients.stop();
    assert_eq!(seen.failures, Vec::<String>::new(), "two owners were up all the time");

    replaced(&cluster, "n2", &before);
    whole(&cluster[1], &written);
    // The node counts for quorums again: it and one other node serve every read and write.
    cluster[0].kill();
    for (key, value) in &written {
        assert_eq!(cluster[1].object("GET", "d", key).r(2).send().expect(200).text(), *value);
    }
    load(&cluster, &[1, 2], "last", &mut written);
    cluster[0].start();
    cluster[0].wait_ready();
    cluster[1].restart();
    replaced(&cluster, "n2", &before);
    whole(&cluster[1], &written);
}

#[test]
fn killed_on_its_way_back_it_comes_back_all_the_same() {
    let mut cluster = Cluster::for_faults(3).start();
    cluster.settled(&[0, 1, 2], "healthy");
    let (before, mut written) = (ids(&cluster[0]), Written::new());
    load(&cluster, &[0, 1, 2], "first", &mut written);
    lose_directory(&mut cluster[1]);
    let asks = "waiting for admission";
    for moment in [asks, asks, "the other members to confirm", "serving cluster", "partitions have started to move"] {
        let count_in_log = |node: &Node| node.log_text().matches(moment).count();
        let so_far = count_in_log(&cluster[1]);
        cluster[1].start();
        eventually(BACK, "the moment of a kill", || {
            let log = cluster[1].log_tail();
            holds(count_in_log(&cluster[1]) > so_far, || format!("{moment:?} is not in\n{log}"))
        });
        cluster[1].kill();
    }
    cluster[1].start();
    ready(&mut cluster[1]);
    replaced(&cluster, "n2", &before);
    whole(&cluster[1], &written);
}

#[test]
fn a_directory_lost_while_the_whole_cluster_was_stopped() {
    let mut cluster = Cluster::for_faults(3).start();
    cluster.settled(&[0, 1, 2], "healthy");
    let (before, mut written) = (ids(&cluster[0]), Written::new());
    load(&cluster, &[0, 1, 2], "first", &mut written);
    for node in cluster.nodes_mut() {
        node.terminate();
    }
    fs::remove_dir_all(cluster[1].data_dir()).unwrap();
    for node in cluster.nodes_mut() {
        node.start();
    }
    for node in cluster.nodes_mut() {
        ready(node);
    }
    replaced(&cluster, "n2", &before);
    whole(&cluster[1], &written);
}

/// The steps are those of docs/guides/recovery.md, "Two of three nodes are lost".
#[test]
fn two_of_three_members_are_lost_for_good() {
    let mut cluster = Cluster::for_faults(3).start();
    cluster.settled(&[0, 1, 2], "healthy");
    let mut written = Written::new();
    load(&cluster, &[0, 1, 2], "first", &mut written);
    // The survivor has what both others have.
    whole(&cluster[2], &written);
    lose_directory(&mut cluster[0]);
    lose_directory(&mut cluster[1]);
    cluster.settled(&[2], "unavailable");

    let endpoint = cluster[2].url("");
    let recover = |more: &[&str]| {
        let command = ["recover", "--lost", "n1,n2", "--endpoint", &endpoint];
        rondo(command.into_iter().chain(more.iter().copied())).run()
    };
    let losses = recover(&[]).expect(1).says(&["nothing has changed"]).text();
    assert!(losses.contains("0 of 16 partitions have no replica left"), "{losses}");
    recover(&["--yes"]).expect(0).says(&["rondo transfers --wait"]);
    // The survivor gives up the places of the others within seconds. Then its copies are enough for a write.
    eventually(SOON, "a cluster of one node that takes writes", || {
        let answer = cluster[2].object("PUT", "d", "alone").body("kept").try_send()?;
        holds(answer.status == 204, || answer.text())
    });
    written.insert("alone".into(), "kept".into());

    let survivor = cluster[2].peer_addr().to_string();
    for index in [0, 1] {
        cluster[index].flag("--seeds", &survivor);
        cluster[index].start();
    }
    cluster[0].wait_ready();
    cluster[1].wait_ready();
    cluster.still();
    assert_eq!(ids(&cluster[2]).len(), 3);
    for node in [0, 1] {
        whole(&cluster[node], &written);
    }
    let events = rondo(["events", "--endpoint", &endpoint]).run().expect(0).text();
    assert!(events.contains("recovered"), "{events}");
}

#[test]
fn a_name_in_use_is_refused_and_of_two_processes_with_one_id_the_older_ends() {
    let mut cluster = Cluster::for_faults(3).start();
    cluster.settled(&[0, 1, 2], "healthy");
    let (before, mut written) = (ids(&cluster[0]), Written::new());
    load(&cluster, &[0, 1, 2], "first", &mut written);

    // A second process with the name n1 finds the cluster through n2.
    let (n1, n2) = (cluster[0].peer_addr().to_string(), cluster[1].peer_addr().to_string());
    let mut others = Cluster::for_faults(1).expect(3).arguments(&["--seeds", &n2]).bind();
    let duplicate = &mut others[0];
    let refusal = format!("the name n1 belongs to a member at {n1} that is alive");
    eventually(SOON, "a refusal with its reason", || {
        let reasons = reasons(duplicate)?;
        holds(reasons.contains(&refusal), || reasons)
    });
    cluster.settled(&[0, 1, 2], "healthy");

    // Once n1 is down, the second process takes its place.
    cluster[0].kill();
    ready(duplicate);
    assert_ne!(ids(duplicate)["n1"], before["n1"]);
    whole(duplicate, &written);
    put(duplicate, "through the twin", "kept", &mut written);

    // Then the first n1 comes back. It is no member any more, and nothing of its directory is used.
    cluster[0].start();
    eventually(BACK, "a refusal with its reason", || {
        let reasons = reasons(&cluster[0])?;
        holds(reasons.contains("the name n1 belongs to a member at") && reasons.contains("that is alive"), || reasons)
    });
    assert!(cluster[0].log_text().contains("was removed from its cluster"), "{}", cluster[0].log_tail());
    duplicate.kill();
    ready(&mut cluster[0]);
    replaced(&cluster, "n1", &before);
    whole(&cluster[0], &written);

    // A copy of the directory starts beside the original.
    cluster[0].kill();
    fs::remove_dir_all(duplicate.data_dir()).unwrap();
    copy_directory(cluster[0].data_dir(), duplicate.data_dir());
    cluster[0].start();
    ready(&mut cluster[0]);
    // This tells the others of the original's start. Otherwise both starts have one number, and the address decides.
    put(&cluster[0], "through the original", "kept", &mut written);
    // The original does not answer, so the copy cannot know of it.
    cluster[0].pause();
    duplicate.start();
    ready(duplicate);
    cluster[0].resume();
    assert_eq!(cluster[0].wait_end().code(), Some(1), "{}", cluster[0].log_tail());
    whole(duplicate, &written);
}

/// Five members with locks in all their partitions.
fn five_with_locks() -> Cluster {
    let cluster = Cluster::for_faults(5).env("RONDO_PARTITIONS", 16).start();
    cluster.settled(&[0, 1, 2, 3, 4], "healthy");
    cluster.make_linearizable("locks");
    take_locks(&cluster[0], 204);
    cluster
}

#[track_caller]
fn take_locks(node: &Node, status: u16) {
    for key in 0..40 {
        node.object("PUT", "locks", &key.to_string()).header("If-None-Match", "*").body("held").send().expect(status);
    }
}

/// Asks to remove a member, once it is down.
fn remove(node: &Node, name: &str) -> Answer {
    eventually(SOON, "a member that is down", || {
        let answer = request("POST", &node.url("/v1/admin/remove")).body(format!(r#"{{"node":"{name}"}}"#)).send();
        holds(!answer.text().contains("is not down"), || answer.text()).map(|()| answer)
    })
}

#[test]
fn a_refill_and_the_removal_of_a_dead_member_do_not_wait_for_each_other() {
    let mut cluster = five_with_locks();
    cluster[4].kill();
    cluster[3].kill();
    fs::remove_dir_all(cluster[3].data_dir().join("engine")).unwrap();
    cluster[3].start();
    remove(&cluster[0], "n5").expect(202);
    cluster[3].wait_ready();
    eventually(SOON, "four members", || holds(ids(&cluster[0]).len() == 4, || "five".into()));
    cluster.still();
    take_locks(&cluster[3], 412);
}

#[test]
fn only_a_recovery_gives_up_most_replicas_of_a_partition() {
    let mut cluster = five_with_locks();
    let replicas: Vec<usize> = (0..5).filter(|node| cluster[*node].local("locks", "0")["owner"] == true).collect();
    let ids = ids(&cluster[0]);
    replicas[1..].iter().for_each(|replica| cluster[*replica].kill());
    let [first, second] = [1, 2].map(|place| &cluster[replicas[place]]);
    // The voter with the smallest id proposes the removal. Attempts at a recovery must not keep it from that.
    let alive = (0..5).filter(|node| !replicas[1..].contains(node)).map(|node| &cluster[node]);
    let survivor = alive.min_by_key(|node| &ids[node.name()]).unwrap();
    remove(survivor, first.name()).expect(202);
    let refused = remove(survivor, second.name()).expect(409).text();
    let lost = refused.split("`rondo recover --lost ").nth(1).and_then(|rest| rest.split('`').next()).expect(&refused);
    // The recovery is refused until the voters have decided on the first removal.
    eventually(SOON, "a recovery", || {
        let ended = rondo(["recover", "--lost", lost, "--yes", "--endpoint", &survivor.url("")]).run();
        holds(ended.text().contains("the cluster continues"), || ended.text())
    });
    cluster.still();
    take_locks(survivor, 503);
    rondo(["bucket", "accept-loss", "locks", "--yes", "--endpoint", &survivor.url("")]).run().expect(0);
    take_locks(survivor, 412);
}

#[test]
fn an_empty_node_that_cannot_join_is_not_told_to_start_itself() {
    let mut cluster = Cluster::for_faults(3).start();
    cluster.settled(&[0, 1, 2], "healthy");
    (0..2).for_each(|node| lose_directory(&mut cluster[node]));
    let survivor = cluster[2].peer_addr().to_string();
    cluster[0].flag("--seeds", &survivor);
    cluster[0].start();
    eventually(BACK, "advice that fits", || {
        let said = rondo(["status", "--endpoint", &cluster[0].url("")]).run().stderr;
        let parts = ["has the name of n1, but not its disk", "`rondo recover --lost n1,n2`"];
        holds(parts.iter().all(|part| said.contains(part)), || said.clone())
    });
}

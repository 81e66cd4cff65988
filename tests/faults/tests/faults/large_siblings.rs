//! Siblings that meet after a partition can be larger than anything that a client may write. Such a key stops nothing.

use std::time::Duration;

use rondo_tests::{Answer, Cluster, Node, Request, eventually, heavy, holds, rondo};
use serde_json::json;

const SOON: Duration = Duration::from_secs(180);
const VALUE_BYTES: usize = 22 << 20;

fn has_all_versions(node: &Node) {
    let is_large = || node.metric(r#"rondo_check_failing{check="keys"}"#) == 1.0;
    eventually(SOON, "a row above 64 MiB", || holds(is_large(), || node.log_tail()));
}

/// Repeats a request while the node is starting, or its disk is too busy.
fn answered(request: impl Fn() -> Request) -> Answer {
    eventually(SOON, "an answer", || {
        let answer = request().send();
        holds(answer.status < 429, || answer.text()).map(|()| answer)
    })
}

#[test]
fn a_large_key_is_repaired_moved_backed_up_named_and_resolved() {
    heavy();
    let mut cluster =
        Cluster::for_faults(3).env("RONDO_LIMITS__VALUE_BYTES", VALUE_BYTES).env("RONDO_DISK__HINT_BYTES", 0).start();
    cluster.settled(&[0, 1, 2], "healthy");
    let report =
        |node: &Node, method| node.object(method, "files", "report").header("Rondo-Timeout", "30s").patience(SOON);
    let nothing = report(&cluster[0], "GET").send().expect(404).context();
    cluster.nodes_mut().iter_mut().for_each(Node::kill);
    for node in cluster.nodes_mut() {
        node.start();
        answered(|| report(node, "GET").r(1)).expect(404);
        report(node, "PUT").w(1).context(&nothing).body(vec![7; VALUE_BYTES]).send().expect(204);
        let refused = answered(|| report(node, "PUT").w(1).context(&nothing).body("more")).expect(409);
        assert!(refused.text().contains("too large together"), "{refused:?}");
        node.kill();
    }
    cluster.nodes_mut().iter_mut().for_each(Node::start);
    cluster.settled(&[0, 1, 2], "healthy");
    cluster.nodes().iter().for_each(has_all_versions);
    let (endpoints, folder) = (cluster.endpoints(), cluster.directory().join("backup").display().to_string());
    let run = |command: &[&str]| rondo([command, &["--endpoint", &endpoints]].concat()).run();
    let is_named = || run(&["status"]).text().contains(r#"key "report" in bucket files"#);
    eventually(SOON, "a status that names the key", || holds(is_named(), String::new));

    cluster[2].kill();
    std::fs::remove_dir_all(cluster[2].data_dir()).unwrap();
    cluster[2].start();
    cluster[2].wait_ready();
    cluster.still();
    has_all_versions(&cluster[2]);
    run(&["backup", &folder]).expect(0);

    let read = answered(|| report(&cluster[2], "GET").r(1).header("Accept", "multipart/mixed"));
    assert_eq!(read.header("Rondo-Siblings"), Some("3"));
    answered(|| report(&cluster[2], "PUT").w(1).context(&read.context()).body("one")).expect(204);
    eventually(SOON, "a status without the key", || holds(!is_named(), String::new));

    let other = Cluster::builder(1).env("RONDO_LIMITS__VALUE_BYTES", VALUE_BYTES).start();
    rondo(["restore", &folder, "--endpoint", &other.endpoints()]).run().expect(0);
    has_all_versions(&other[0]);
    assert_eq!(other[0].get("/v1/buckets/files").json()["max_siblings"], json!(100));
}

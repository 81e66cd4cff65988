//! Members that were admitted, and lose sight of the cluster before they serve.

use std::time::Duration;

use rondo_tests::{Cluster, eventually, holds};
use serde_json::json;

#[test]
fn new_members_serve_only_with_the_catalogue_and_do_not_take_each_other_for_its_source() {
    let mut cluster = Cluster::for_faults(1).start();
    cluster[0].set_bucket("carts", &json!({"conflict": "merge"})).expect(200);
    (0..2).for_each(|_| cluster.add(&[]).wait_ready());
    cluster.still();
    cluster.nodes_mut().iter_mut().for_each(|node| node.kill());
    for node in &mut cluster.nodes_mut()[1..] {
        // Right after its admission, a node has neither of these.
        for file in ["installed.json", "catalogue.json"] {
            std::fs::remove_file(node.data_dir().join(file)).unwrap();
        }
        node.begin_start();
    }
    for node in &cluster.nodes()[1..] {
        let waits = || holds(node.log_text().contains("waiting for the buckets and tokens"), || node.log_tail());
        eventually(Duration::from_secs(60), "a node that waits", waits);
        node.object("PUT", "carts", "ann").header("Rondo-W", "1").body("no JSON").send().expect(503);
    }
    cluster.nodes_mut()[0].begin_start();
    for node in cluster.nodes_mut() {
        node.wait_ready();
        assert_eq!(node.get("/v1/buckets/carts").expect(200).json()["conflict"], "merge");
    }
}

//! Nodes that are as far apart as the manual allows, with the default timers.

use std::thread;
use std::time::Duration;

use rondo_tests::Cluster;

#[test]
fn far_leaders_and_judges_have_time_for_their_work() {
    let mut cluster = Cluster::for_faults(3).apart(&["a", "b", "c"], Duration::from_millis(300)).start();
    cluster.make_linearizable("locks");
    cluster[2].restart();
    cluster.settled(&[0, 1, 2], "healthy");
    let create = |node: usize, bucket, key: usize| {
        let put = cluster[node].object("PUT", bucket, &key.to_string()).header("Rondo-Timeout", "20s");
        put.header("If-None-Match", "*").body("1").send()
    };
    thread::scope(|scope| {
        for (bucket, key) in ["locks", "users"].into_iter().flat_map(|bucket| (0..6).map(move |key| (bucket, key))) {
            scope.spawn(move || {
                create(key % 3, bucket, key).expect(204);
                create((key + 1) % 3, bucket, key).expect(412);
            });
        }
    });
}

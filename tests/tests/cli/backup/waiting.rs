//! A node that needs long for its response keeps the command waiting.

use super::*;

/// The node waits for a paused replica, as it would for one behind a slow link.
#[test]
fn a_late_response_has_the_same_result() {
    let cluster = small(3).start();
    let node = &cluster[0];
    node.object("PUT", "fruit", "apple").w(3).body("red").send().expect(204);

    let survey = || {
        let all_partitions = vec![0, 4];
        let request = request("POST", &node.url("/v1/admin/backup/survey")).body(all_partitions);
        request.header("Content-Type", "application/vnd.rondo.backup")
    };
    let prompt = survey().send().expect(200);

    cluster[2].pause();
    let late = std::thread::scope(|scope| {
        let waiting = scope.spawn(|| survey().header("Prefer", "respond-async").send());
        // The metrics have no label of its own for a 202.
        let has_begun = || node.get("/metrics").text().contains(r#"{operation="other",status="other"} 1"#);
        eventually(SOON, "a late response", || holds(has_begun(), String::new));

        cluster[2].resume();
        waiting.join().unwrap().expect(202)
    });

    let result = Vec::from_iter(late.body.iter().copied().skip_while(|&byte| byte == 0));
    assert_eq!(result, [&[1], &prompt.body[..]].concat());
}

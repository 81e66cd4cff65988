//! The checks: any node names a problem of any other one, a metric has it too, and both end with its cause.

use std::fs;

use rondo_tests::advice::{advice, all_right, says};
use rondo_tests::{Cluster, Node, request, rondo, workspace};

pub(crate) fn fails(node: &Node, check: &str) -> bool {
    node.metric(&format!("rondo_check_failing{{check=\"{check}\"}}")) == 1.0
}

#[test]
fn every_check_has_an_alert() {
    let read = |file| fs::read_to_string(workspace().join(file)).unwrap();
    let (page, rules) = (read("docs/guides/alerts.md"), read("config/prometheus/alerts.yaml"));
    let metrics = Cluster::start(1)[0].get("/metrics").text();
    let names = |text: &str| -> Vec<String> {
        text.split("rondo_check_failing{check=\"").skip(1).map(|rest| rest.split('"').next().unwrap().into()).collect()
    };
    let checks = names(&metrics);
    assert!(!checks.is_empty() && names(&rules).iter().all(|name| checks.contains(name)), "{checks:?}");
    // The section of an alert names its check.
    let sections = page.split("\n## ").filter_map(|section| section.split_once('\n'));
    let named = sections.filter_map(|(alert, text)| Some((alert, text.split_once(" Check: `")?.1.split_once('`')?.0)));
    let documented: Vec<(&str, &str)> = named.collect();
    for check in &checks {
        assert!(documented.iter().any(|&(_, name)| name == check), "docs/guides/alerts.md has no alert for {check}");
    }
    for &(alert, check) in &documented {
        assert!(checks.iter().any(|name| name == check), "{alert}: there is no check {check}");
        assert!(rules.contains(&format!("- alert: {alert}\n")), "{check}: there is no rule {alert}");
    }
    for (alert, rule) in rules.split("- alert: ").skip(1).map(|rule| rule.split_once('\n').unwrap()) {
        for check in names(rule) {
            assert!(documented.contains(&(alert, check.as_str())), "the section {alert} does not name {check}");
        }
    }
}

#[test]
fn an_outage_names_the_buckets_that_suffer_and_its_advice_ends_with_it() {
    let mut cluster = Cluster::for_faults(3).env("RONDO_PARTITIONS", 16).start();
    for (bucket, properties) in [("single", r#"{"n":1}"#), ("strict", r#"{"w":"all"}"#), ("fine", r#"{"r":1}"#)] {
        request("PUT", &cluster[0].url(&format!("/v1/buckets/{bucket}"))).body(properties).send().expect(200);
    }
    cluster.still();
    cluster[2].kill();
    says(&cluster[0], "n3 is down");
    let status = rondo(["status", "--endpoint", &cluster[0].url("")]).run().expect(4).text();
    assert!(status.starts_with("Requests for some keys fail.") && !status.contains("fine"), "{status}");
    for part in ["of bucket single cannot be read", "16 of 16 partitions of bucket strict cannot be written"] {
        assert!(status.contains(part), "{status}");
    }
    assert!(fails(&cluster[0], "quorum") && fails(&cluster[0], "member"));
    cluster.start_missing();
    all_right(&cluster[0]);
}

#[test]
fn members_with_full_disks_hold_up_hints_and_a_move() {
    const RESERVE: &str = "RONDO_DISK__RESERVE_BYTES";
    let more_than_any_disk = (1_u64 << 50).to_string();
    let mut cluster = Cluster::for_faults(3).env("RONDO_PARTITIONS", 4).start();
    cluster[2].kill();
    cluster.settled(&[0], "degraded");
    for key in 0..30 {
        cluster[0].object("PUT", "b", &key.to_string()).body("v").send().expect(204);
    }
    cluster[2].variable(RESERVE, &more_than_any_disk);
    cluster[2].start();
    cluster.add_with(|node| node.variable(RESERVE, &more_than_any_disk));
    for problem in ["the disk of n3 has a problem", "hints on n1 are stuck: n3 is up", "a move is stuck"] {
        says(&cluster[1], problem);
    }
    for node in &mut cluster.nodes_mut()[2..] {
        node.variable(RESERVE, "");
        node.kill();
    }
    cluster.start_missing();
    all_right(&cluster[1]);
}

#[test]
fn a_failed_backup_is_named_until_one_succeeds() {
    let cluster = Cluster::builder(1).env("RONDO_N", 1).env("RONDO_PARTITIONS", 4);
    let cluster = cluster.env("RONDO_BACKUP_TARGET", "/dev/null/backups").start();
    let node = &cluster[0];
    request("POST", &node.url("/v1/admin/backups")).send().expect(202);
    says(node, "the last backup by n1 failed");
    assert!(fails(node, "backup") && !advice(node).contains("/dev/null"));
    let old = r#"{"name":"2020-01-01T00-00-00Z","target":"t","started":"2020-01-01T00:00:00Z","keys":1,"bytes":1}"#;
    assert!(request("POST", &node.url("/v1/admin/backup")).body(old).send().status < 300);
    says(node, "hours old");
    let folder = cluster.directory().join("backups");
    rondo(["backup", folder.to_str().unwrap(), "--endpoint", &node.url("")]).run().expect(0);
    all_right(node);
}

#[test]
#[cfg_attr(not(has = "shims"), ignore = "needs Linux on x86-64")]
fn one_wrong_clock_is_named_and_gives_away_no_lock() {
    let mut cluster = Cluster::for_faults(3).env("RONDO_PARTITIONS", 8).start();
    cluster.make_linearizable("locks");
    let take = |node: &Node, set: &str, status: u16| {
        for lock in 0..12 {
            let url = node.url(&format!("/v1/kv/locks/{set}{lock}?ttl=30m"));
            request("PUT", &url).header("If-None-Match", "*").body("mine").send().expect(status);
        }
    };
    take(&cluster[0], "early", 204);
    cluster[2].shift_clock(3_600);
    cluster[2].restart();
    says(&cluster[0], "the clock of n3 is 3600 s ahead");
    assert!(fails(&cluster[2], "clock"));
    take(&cluster[2], "early", 412);

    cluster[2].shift_clock(-7_200);
    take(&cluster[2], "late", 204);
    says(&cluster[0], "the clock of n3 is 7200 s behind");
    cluster[2].shift_clock(0);
    take(&cluster[1], "late", 412);
    all_right(&cluster[0]);
}

#[test]
#[cfg_attr(not(has = "shims"), ignore = "needs Linux on x86-64")]
fn neither_a_restart_nor_the_backup_of_an_original_hides_that_there_is_no_backup() {
    let (mut cluster, folder) = (Cluster::for_faults(1).env("RONDO_N", 1).start(), tempfile::tempdir().unwrap());
    rondo(["backup", folder.path().to_str().unwrap(), "--endpoint", &cluster.endpoints()]).run().expect(0);
    cluster[0].terminate();
    rondo(["fork", "staging", cluster[0].data_dir().to_str().unwrap()]).run().expect(0);
    cluster[0].shift_clock(27 * 3_600);
    cluster[0].start();
    cluster[0].wait_ready();
    says(&cluster[0], "no backup has ever succeeded");
}

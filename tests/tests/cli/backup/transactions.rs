//! A backup is consistent by default (B9), and no restore brings back half of a transaction without saying so (B8).

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::scope;

use super::*;
use crate::api::transactions::{line, results, transaction, transfer};
use crate::client::proxy::{Sent, with_proxy};

const WHOLE: &str = "is consistent";
const HALF: &str = "half of a transaction";
const ACCOUNTS: usize = 16;

fn account(number: usize) -> String {
    format!("bank/{}", number % ACCOUNTS)
}

fn open_accounts(cluster: &Cluster) {
    cluster.make_linearizable("bank");
    let lines = Vec::from_iter((0..ACCOUNTS).map(|number| line("add", &account(number), json!({"add": 1_000}))));
    results(transaction(&cluster[0], &lines));
}

fn kind_of_last(folder: &Path) -> Value {
    listed(folder).last().unwrap()["transactions"].clone()
}

#[track_caller]
fn check_silent(output: &Output, about: &str) {
    assert!(!output.stderr.contains(about), "{}", output.stderr);
}

/// Sets the flag when a test ends or fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

#[test]
fn a_backup_between_transactions_has_each_whole_and_a_restore_of_a_part_may_not() {
    let (mut cluster, folder) = single();
    cluster.make_linearizable("locks");
    put(&cluster, "locks/door", "ann");
    put(&cluster, "plain/k", "v");
    check_silent(&backup(&cluster, &folder, &["--hold-transactions"]).expect(0), "transaction");
    check_silent(&restore(&cluster, &folder, &["--bucket", "locks", "--as", "old"]).expect(0), "transaction");
    assert_eq!(kind_of_last(&folder), Value::Null);

    open_accounts(&cluster);
    // The cluster remembers that it has seen a transaction.
    cluster.nodes_mut()[0].restart();
    backup(&cluster, &folder, &["--since", "latest"]).expect(0).says(&[WHOLE]);
    assert_eq!(kind_of_last(&folder), "whole");
    let empty = small(1).start();
    let planned = |into: &Cluster, more: &[&str]| restore(into, &folder, &[more, &["--dry-run"]].concat()).expect(0);
    planned(&empty, &["--bucket", "bank"]).says(&[HALF, "leaves out the linearizable bucket locks"]);
    planned(&empty, &["--key", "bank/1"]).says(&[HALF, "only some keys"]);
    planned(&cluster, &["--overwrite-registers"]).says(&[HALF, "created after the backup"]);
    check_silent(&planned(&empty, &["--bucket", "plain"]), HALF);
    check_silent(&restore(&empty, &folder, &[]).expect(0).says(&[WHOLE]), HALF);

    cluster.nodes_mut()[0].kill();
    let disks = ["restore", "--disks", cluster[0].data_dir().to_str().unwrap(), "--dry-run"];
    rondo(args(&disks, &empty.endpoints())).run().says(&[HALF, "old disks"]);
}

/// Runs the work while a client of each of these nodes makes transfers, all of which must succeed.
fn beside_transfers(nodes: &[Node], work: impl FnOnce()) {
    let stopped = &AtomicBool::new(false);
    scope(|scope| {
        let _stop = Stop(stopped);
        for node in nodes {
            scope.spawn(move || {
                for turn in (0..).take_while(|_| !stopped.load(Ordering::Relaxed)) {
                    // Accounts may be overdrawn, because the number of transfers depends on how long the work takes.
                    let add = |number, amount: i64| line("add", &account(number), json!({"add": amount}));
                    results(transaction(node, &[add(turn, -1 - turn as i64), add(turn + 5, 1 + turn as i64)]));
                }
            });
        }
        work();
    });
}

fn total(cluster: &Cluster, bucket: &str) -> i64 {
    let balance = |number| value(cluster, &format!("{bucket}/{number}")).unwrap().parse::<i64>().unwrap();
    (0..ACCOUNTS).map(balance).sum()
}

#[test]
fn under_load_and_without_a_member_each_backup_is_consistent() {
    // Each request needs both remaining nodes, even if one waits for the CPU.
    let mut cluster = small_for_faults(3).env("RONDO_LIMITS__TIMEOUT_DEFAULT_MS", 60_000).start();
    let folder = cluster.directory().join("backups");
    open_accounts(&cluster);
    cluster.nodes_mut()[2].kill();
    cluster.settled(&[0, 1], "degraded");
    for copy in ["full", "increment"] {
        beside_transfers(&cluster.nodes()[..2], || {
            backup(&cluster, &folder, &["--since", "latest"]).expect(0).says(&[WHOLE]);
        });
        restore(&cluster, &folder, &["--bucket", "bank", "--as", copy]).expect(0).says(&[WHOLE]);
        assert_eq!(total(&cluster, copy), 1_000 * ACCOUNTS as i64);
    }
    let listed = rondo(["backup", "ls", folder.to_str().unwrap()]).run().expect(0).text();
    assert_eq!(listed.matches("intact, consistent").count(), 2, "{listed}");
}

#[test]
fn a_backup_that_loses_its_snapshot_is_stored_and_shown_as_not_consistent() {
    const FAILING: &str = r#"rondo_check_failing{check="backup_consistency"}"#;
    let mut cluster = small(2).env("RONDO_N", 2).start();
    let (folder, endpoints) = (cluster.directory().join("backups"), cluster.endpoints());
    open_accounts(&cluster);
    let (shared, has_restarted) = (Mutex::new(&mut cluster), AtomicBool::new(false));
    // The nodes restart after the snapshot was taken, and before the first page is copied.
    let answer = |sent: &Sent| {
        let mut cluster = shared.lock().unwrap();
        let is_page = sent.path().strip_prefix("/v1/admin/backup/").is_some_and(|rest| rest.parse::<u16>().is_ok());
        if is_page && !has_restarted.swap(true, Ordering::Relaxed) {
            cluster.nodes_mut().iter_mut().for_each(Node::restart);
            cluster.settled(&[0, 1], "healthy");
            results(transaction(&cluster[0], &transfer("bank/1", "bank/2", 1)));
        }
        sent.forward(&cluster[0])
    };
    with_proxy(answer, |proxy| rondo(args(&["backup", folder.to_str().unwrap()], proxy)).run().expect(0));

    assert_eq!(kind_of_last(&folder), "maybe-split");
    let shown = |command| rondo(["backup", command, folder.to_str().unwrap()]).run().expect(0).text();
    assert!(shown("ls").contains("intact, not consistent") && shown("verify").contains("but 1 is not consistent"));
    restore(&cluster, &folder, &["--bucket", "bank", "--as", "copy", "--dry-run"]).expect(0).says(&[HALF]);
    // Every member knows it, also after a restart.
    cluster.nodes_mut()[1].restart();
    for node in cluster.nodes() {
        eventually(SOON, "the alert's metric", || holds(node.metric(FAILING) == 1.0, String::new));
    }
    let status = || rondo(args(&["status"], &endpoints)).run().text();
    eventually(SOON, "a warning", || holds(status().contains("is not consistent"), status));
    backup(&cluster, &folder, &["--since", "latest"]).expect(0).says(&[WHOLE]);
    eventually(SOON, "the end of the warning", || holds(!status().contains("is not consistent"), status));
}

#[test]
fn a_hold_of_the_previous_release_stops_only_transactions_that_write_and_lapses_by_itself() {
    let mut cluster = small(2).start();
    open_accounts(&cluster);
    let hold = |cluster: &Cluster| {
        // The request renews the hold with the id 7.
        let renewal = request("POST", &cluster[0].url("/v1/admin/backup/transactions")).body([1, 7, 0]);
        renewal.header("Content-Type", "application/vnd.rondo.backup").send().expect(200)
    };
    let lines = transfer("bank/1", "bank/2", 1);
    let problem = eventually(SOON, "a node that holds transactions back after its restart", || {
        hold(&cluster);
        cluster.nodes_mut()[1].restart();
        let short = request("POST", &cluster[1].url("/v1/transaction?timeout=300ms")).body(lines[1].to_string()).send();
        let is_held = short.text().contains("transactions-held");
        holds(is_held, || short.text()).map(|()| short.problem(503))
    });
    assert_eq!(problem["outcome"], "not-applied");
    eventually(SOON, "other requests during a hold", || {
        hold(&cluster);
        put(&cluster, "bank/1", "5");
        assert_eq!(results(transaction(&cluster[0], &[line("get", "bank/1", json!({}))]))[0]["text"], "5");
        holds(cluster[0].metric("rondo_transactions_held") == 1.0, String::new)
    });
    assert_eq!(results(transaction(&cluster[1], &lines))[0]["value"], 4);
}

#[test]
fn the_backup_of_a_node_is_consistent_too_and_accepts_the_released_option() {
    let folder = tempfile::tempdir().unwrap();
    let cluster = small(1).env("RONDO_BACKUP_TARGET", folder.path().display()).start();
    open_accounts(&cluster);
    request("POST", &cluster[0].url("/v1/admin/backups")).body(r#"{"hold_transactions":true}"#).send().expect(202);
    let list = eventually(SOON, "the end of the backup", || {
        let list = cluster[0].get("/v1/admin/backups").expect(200).json();
        holds(list["running"] == false, || list.to_string()).map(|()| list)
    });
    assert_eq!((&list["failure"], &list["backups"][0]["transactions"]), (&Value::Null, &json!("whole")));
}

//! No restore brings back half of a transaction without saying so (B8).

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::scope;

use super::*;
use crate::api::transactions::{line, results, transaction, transfer};

const WHOLE: &str = "has each transaction whole or not at all";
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
    eventually(SOON, "a backup after the release of the home", || {
        backup(&cluster, &folder, &["--since", "latest"]).expect(0);
        holds(kind_of_last(&folder) == "whole", || kind_of_last(&folder).to_string())
    });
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

#[test]
fn under_load_and_without_a_member_only_a_held_backup_has_each_transaction_whole() {
    let mut cluster = small_for_faults(3).start();
    let folder = cluster.directory().join("backups");
    open_accounts(&cluster);
    cluster.nodes_mut()[2].kill();
    cluster.settled(&[0, 1], "degraded");
    let (cluster, stopped) = (&cluster, &AtomicBool::new(false));
    scope(|scope| {
        let _stop = Stop(stopped);
        for node in &cluster.nodes()[..2] {
            scope.spawn(move || {
                for turn in (0..).take_while(|_| !stopped.load(Ordering::Relaxed)) {
                    let lines = transfer(&account(turn), &account(turn + 5), 1 + turn as i64 % 3);
                    transaction(node, &lines).send().expect_any(&[200, 409, 503]);
                }
            });
        }
        let plain = eventually(SOON, "a transaction during a backup", || {
            let output = backup(cluster, &folder, &[]).expect(0);
            holds(kind_of_last(&folder) == "maybe-split", String::new).map(|()| output)
        });
        plain.says(&["warning", HALF, "--hold-transactions"]);
        restore(cluster, &folder, &["--bucket", "bank", "--as", "copy", "--dry-run"]).expect(0).says(&[HALF]);
        backup(cluster, &folder, &["--since", "latest", "--hold-transactions"]).expect(0).says(&[WHOLE]);
    });
    assert_eq!(cluster[0].metric("rondo_transactions_held"), 0.0);
    let restored = small(1).start();
    check_silent(&restore(&restored, &folder, &[]).expect(0).says(&[WHOLE]), HALF);
    let balance = |number| value(&restored, &account(number)).unwrap().parse::<usize>().unwrap();
    assert_eq!((0..ACCOUNTS).map(balance).sum::<usize>(), 1_000 * ACCOUNTS);
}

#[test]
fn a_hold_stops_only_transactions_that_write_and_lapses_by_itself() {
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
fn the_backup_of_a_node_can_hold_transactions_too() {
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

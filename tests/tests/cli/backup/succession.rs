//! The day after a cluster was lost.

use rondo_tests::rondo;

use super::{args, backup, listed, put, restore, single, small, value};

#[test]
fn the_status_and_the_restore_lead_to_a_schedule_that_goes_on() {
    let ((lost, folder), new) = (single(), small(1).env("RONDO_N", 1).start());
    let scheduled = |cluster| backup(cluster, &folder, &["--since", "latest", "--keep", "48"]);
    let status = || rondo(args(&["status"], &new.endpoints())).run().expect(0).text();
    put(&lost, "carts/ann", "tea");
    rondo(args(&["token", "create", "app"], &lost.endpoints())).run().expect(0);
    scheduled(&lost).expect(0);

    scheduled(&new).expect(1).says(&["another cluster's backups", "--take-over"]);
    assert!(status().contains("backup was refused"), "{}", status());
    backup(&new, &folder, &["--take-over"]).expect(1).says(&["this cluster is empty"]);
    restore(&new, &folder, &[]).expect(0).says(&["without --tokens", "401: app", "--take-over"]);
    assert!(status().contains("this cluster has none yet"), "{}", status());
    backup(&new, &folder, &["--since", "latest", "--take-over"]).expect(0).says(&["copies everything"]);

    assert_eq!(value(&new, "carts/ann").unwrap(), "tea");
    scheduled(&new).expect(0);
    assert!(!status().contains("--take-over"), "{}", status());
    scheduled(&lost).expect(1).says(&["another cluster's backups"]);
    assert_eq!(Vec::from_iter(listed(&folder).iter().map(|backup| &backup["state"])), ["whole"; 3]);
}

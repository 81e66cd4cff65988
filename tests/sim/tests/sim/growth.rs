//! A cluster grows from 3 to 6 to 12 nodes, and copies hardly more bytes than it must. The measurement of larger
//! clusters works.

#![allow(clippy::print_stdout, reason = "shows the figures that tests/bench/README.md describes")]

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use rondo_sim::plan::faults::FaultPlan;
use rondo_sim::plan::members::{MemberChange, MemberPlan};
use rondo_sim::{BucketPlan, Setup, kinds, run, sizes};

#[test]
fn doubling_twice_copies_half_of_all_bytes_each_time() {
    let joins = |count, second| vec![(Duration::from_secs(second), MemberChange::Join); count];
    let members =
        MemberPlan { changes: [joins(3, 6), joins(6, 25)].concat(), nodes_max: Some(12), ..MemberPlan::default() };
    let buckets = vec![BucketPlan::new("fruit", 3, 1_000)];
    let mut setup = Setup { buckets, members, plan: FaultPlan::default(), ..kinds::fixed(1) };
    (setup.nodes, setup.zones, setup.n, setup.partitions) = (3, 1, 3, 64);
    (setup.clients, setup.think, setup.sloppy, setup.deletes) = (8, Duration::from_millis(20), 0, 0);
    (setup.writes, setup.writes_until) = (1_000, Some(Duration::from_secs(5)));
    setup.heals_at = Duration::from_secs(28);

    let report = run(setup);
    assert!(report.violations.is_empty(), "{}", report.complaint());
    // The new half of the nodes must get half of all copies, twice.
    let (copied, least) = (report.happened["bytes copied"], report.happened["bytes stored"]);
    println!("{copied} bytes copied, {least} at least: {:.3}", copied as f64 / least as f64);
    assert!(report.happened["joins"] == 9 && least > 100_000, "{:?}", report.happened);
    assert!((0.9..=1.1).contains(&(copied as f64 / least as f64)), "{copied} bytes instead of {least}");
}

#[test]
fn a_measured_cluster_is_balanced_and_reaps_once_all_members_answer() {
    let figures = RefCell::new(BTreeMap::new());
    let report = sizes::measure(4, Some(16), |name, value| _ = figures.borrow_mut().insert(name.to_owned(), value));
    assert!(report.violations.is_empty(), "{}", report.complaint());
    let figures = figures.into_inner();
    assert_eq!(figures["partitions of the fullest node, of the mean"], 1.0);
    assert_eq!(figures["a listing of 1,000 keys: messages"], 3.0);
    assert_eq!(figures["tombstones left once it is back"], 0.0);
}

//! Followers of kept changes.

pub(crate) mod scenes;

use rondo_sim::kinds;
use rondo_sim::many::run_all;

use crate::seeds::{first, run_these};

#[test]
fn a_follower_ends_with_exactly_the_bucket_in_any_kind_of_run() {
    run_these([first(kinds::following, 4)]).check(&["keys of followers compared", "changes of followed buckets"]);
}

#[test]
fn deletes_outlast_the_refills_of_all_disks() {
    run_all((0..5).map(scenes::followed_refills), |_| {}).check(&["copies read for kept changes"]);
}

#[test]
fn planned_moves_replay_nothing() {
    run_all([scenes::followed_growth(0), scenes::followed_region(0)].into_iter(), |_| {})
        .check(&["origins of moved rows"]);
}

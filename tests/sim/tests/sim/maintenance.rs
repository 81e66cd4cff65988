//! All members want to stop at once, and some come back with an empty disk.

use rondo_sim::maintenance::KIND;
use rondo_sim::{Setup, kinds};

use crate::seeds::{first, run_these};

#[test]
fn members_take_turns_at_stopping_and_no_request_fails() {
    let setups = first(|seed| Setup { kind: KIND, ..kinds::advice(seed) }, 6);
    run_these([setups]).check(&["stops refused", "nodes seen without their data"]);
}

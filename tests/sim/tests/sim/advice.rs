//! Faults meet, and the operator does only what the status advises.

use rondo_sim::kinds;

use crate::seeds::{first, run_these};

#[test]
fn the_advice_leads_out_of_faults_that_meet() {
    run_these([first(kinds::advice, 12)]).check(&["writes acknowledged"]);
}

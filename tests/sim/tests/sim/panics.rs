//! A panic in an HTTP handler ends only its request.

use rondo_sim::panics::panic_in_a_handler;

#[test]
fn a_panic_is_answered_and_counted() {
    let report = panic_in_a_handler(0);
    assert!(report.violations.is_empty(), "{}", report.complaint());
}

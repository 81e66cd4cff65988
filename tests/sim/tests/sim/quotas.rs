//! A quota holds within its bound, also while nodes come and go.

#[test]
fn a_quota_holds_through_a_crash_and_a_join() {
    let report = rondo_sim::quotas::fill(0);
    assert!(report.violations.is_empty(), "{}", report.complaint());
}

//! A slow read does not take a renewed value for an expired one.

#[test]
fn a_read_that_outlasts_a_ttl_finds_the_renewed_value() {
    for seed in 0..4 {
        let report = rondo_sim::late_reads::across_a_renewal(seed);
        assert!(report.violations.is_empty(), "{}", report.complaint());
    }
}

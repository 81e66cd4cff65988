//! Retries on a key with 100 writes a second, in every kind of bucket.

use rondo_model::Kind;
use rondo_sim::busy_keys::{ANSWERED, run};

#[test]
fn every_retry_within_5_s_gets_its_true_answer() {
    for (seed, kind) in (0..).zip([Kind::Siblings, Kind::Lww, Kind::Merge, Kind::Linearizable]) {
        let report = run(kind, seed, "");
        assert!(report.violations.is_empty(), "{kind:?}: {}", report.complaint());
        assert!(report.happened["retries on a busy key"] >= 100, "{:?}", report.happened);
    }
}

#[test]
fn the_latest_128_receipts_are_not_enough() {
    let report = run(Kind::Linearizable, 0, "keeps few receipts of a busy key");
    assert!(report.violations.iter().any(|violation| violation.invariant == ANSWERED));
}

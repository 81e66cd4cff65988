//! `rondo status --staleness`: shows how likely a read is to see a recent write, for each combination of R and W.
//!
//! The node estimates this from the writes that it has coordinated. This file only formats its response.

use rondo_api::{Staleness, StalenessEstimate};
use rondo_text::counted;

use crate::arguments::Target;
use crate::operate::cluster::report;
use crate::terminal::failure::Failure;
use crate::terminal::output::table;

pub(crate) async fn staleness(target: &Target) -> Result<(), Failure> {
    report(target, "/v1/staleness", describe).await
}

fn describe(staleness: &Staleness) -> String {
    if staleness.estimates.is_empty() {
        return describe_missing_samples(staleness);
    }

    let seconds = staleness.since_seconds;
    format!(
        "share of reads that return a write, by time since the write; last column: the time until 99.9 % do\n\
         N {}, based on {} writes through this node in the last {seconds} s\n\
         \n{}",
        staleness.n,
        staleness.samples,
        estimates_table(&staleness.estimates)
    )
}

/// Says why there is no estimate, with a line for each replica that has too few samples.
fn describe_missing_samples(staleness: &Staleness) -> String {
    let mut replicas = String::new();
    for replica in &staleness.too_few {
        let name = replica.name.as_ref().unwrap_or(&replica.id);
        replicas.push_str(&format!("\n{}: {}", name, replica.samples));
    }

    let seconds = staleness.since_seconds;
    format!(
        "not enough samples: {} writes through this node are needed for each of {}. \
             Writes in the last {seconds} s:{replicas}",
        staleness.samples_needed,
        counted(staleness.n, "replica", "replicas")
    )
}

/// Returns a table with a row for each combination of R and W, and a column for each time since the write.
fn estimates_table(estimates: &[StalenessEstimate]) -> String {
    // All estimates use the same times.
    let times: Vec<String> = estimates[0].p_consistent.iter().map(|point| format!("{} ms", point.t_ms)).collect();

    let mut header = vec!["r", "w"];
    header.extend(times.iter().map(String::as_str));
    header.push("99.9 %");

    let rows: Vec<_> = estimates.iter().map(estimate_row).collect();
    table(&header, &rows)
}

fn estimate_row(estimate: &StalenessEstimate) -> Vec<String> {
    let mut row = vec![estimate.r.to_string(), estimate.w.to_string()];
    for point in &estimate.p_consistent {
        row.push(format!("{:.2} %", 100.0 * point.p));
    }
    row.push(format!("{:.1} ms", estimate.t_999_ms));
    row
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json};

    fn staleness(estimates: &Value) -> Staleness {
        let too_few = json!([{"id": "00", "name": "n2", "samples": 12}]);
        let shown = json!({"n": 3, "samples": 1200, "samples_needed": 1000, "since_seconds": 61, "too_few": too_few,
            "estimates": estimates});
        serde_json::from_value(shown).unwrap()
    }

    #[test]
    fn an_estimate_is_a_line() {
        let points = json!([{"t_ms": 0.0, "p": 0.9712}, {"t_ms": 5.0, "p": 1.0}]);
        let shown = describe(&staleness(&json!([{"r": 1, "w": 2, "p_consistent": points, "t_999_ms": 1.84}])));
        let lines: Vec<_> = shown.lines().skip(3).map(|line| line.split_whitespace().collect::<Vec<_>>()).collect();
        assert_eq!(lines[0], ["R", "W", "0", "MS", "5", "MS", "99.9", "%"]);
        assert_eq!(lines[1], ["1", "2", "97.12", "%", "100.00", "%", "1.8", "ms"]);
        assert!(shown.contains("N 3, based on 1200 writes through this node in the last 61 s"), "{shown}");
    }

    #[test]
    fn too_few_samples_are_no_estimate() {
        let shown = describe(&staleness(&json!([])));
        assert!(shown.starts_with("not enough samples: 1000 writes") && shown.ends_with("\nn2: 12"), "{shown}");
    }
}

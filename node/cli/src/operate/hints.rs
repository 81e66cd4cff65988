//! `rondo hints`: shows the hints that one node holds for other replicas.

use rondo_api::{HintTarget, Hints};
use rondo_text::counted;

use crate::arguments::Target;
use crate::operate::cluster::report;
use crate::terminal::failure::Failure;
use crate::terminal::output::{bytes, table};

pub(crate) async fn run(target: &Target) -> Result<(), Failure> {
    report(target, "/v1/hints", describe).await
}

fn describe(hints: &Hints) -> String {
    if hints.targets.is_empty() {
        return "this node holds no hints".into();
    }

    let rows: Vec<_> = hints.targets.iter().map(target_row).collect();
    let targets = table(&["kept for", "hints", "size", "oldest", "id"], &rows);
    format!("{}, {}\n\n{targets}", counted(hints.total.count, "hint", "hints"), bytes(hints.total.bytes))
}

/// Returns the row of one replica for which hints are waiting.
fn target_row(replica: &HintTarget) -> Vec<String> {
    vec![
        replica.name.clone().unwrap_or_else(|| "(not a member)".into()),
        replica.count.to_string(),
        bytes(replica.bytes),
        format!("{} s", replica.oldest_seconds),
        replica.id.clone(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn every_target_is_a_line() {
        let hints = json!({"total": {"count": 3, "bytes": 2048}, "targets": [
            {"id": "0a", "name": "n2", "count": 2, "bytes": 1024, "oldest_seconds": 9},
            {"id": "0b", "name": null, "count": 1, "bytes": 1024, "oldest_seconds": 0}]});
        let text = describe(&serde_json::from_value(hints).unwrap());
        assert!(text.starts_with("3 hints, 2.00 KiB\n\nKEPT FOR"), "{text}");
        assert!(text.contains("n2              2      1.00 KiB  9 s     0a"), "{text}");
        assert!(text.contains("(not a member)"), "{text}");
    }

    #[test]
    fn nothing_is_said_in_words() {
        let none = json!({"total": {"count": 0, "bytes": 0}, "targets": []});
        assert_eq!(describe(&serde_json::from_value(none).unwrap()), "this node holds no hints");
    }
}

//! The results of the table, and the cases that do not apply.

use super::Library;

/// A client, a kind of call or a scenario that it is not tested with, and why.
const NOT_APPLICABLE: [(&str, &str, &str); 5] = [
    ("TypeScript", "DeleteMany", "it has no such call"),
    ("Go", "DeleteMany", "it retries only writes that nodes recognise by their key"),
    ("Go", "Batch", "it does not read the lines of a response, so it cannot retry single ones"),
    ("Go", "resumed watch", "it passes a stream on without reading it"),
    ("Go", "resumed watch, rotated token", "it passes a stream on without reading it"),
];

pub(super) fn applies(client: &str, case: &str) -> bool {
    !NOT_APPLICABLE.iter().any(|&(name, left_out, _)| (name, left_out) == (client, case))
}

pub(super) const FAILED: &str = "FAILED";

/// Prints a row for each scenario, with a result for each client, as Markdown. Panics if one has failed.
pub(super) fn check(clients: &[(&str, Library<'_>)], rows: &[(String, Vec<String>)]) {
    let line = |first: &str, others: Vec<&str>| {
        eprintln!("| {first:<34} | {} |", Vec::from_iter(others.iter().map(|text| format!("{text:<13}"))).join(" | "));
    };
    line("scenario", clients.iter().map(|&(name, _)| name).collect());
    line("---", vec!["---"; clients.len()]);
    for (scenario, results) in rows {
        line(scenario, results.iter().map(String::as_str).collect());
    }
    for (client, case, why) in NOT_APPLICABLE {
        eprintln!("n/a: {case} in {client}, because {why}");
    }

    assert!(rows.iter().flat_map(|(_, results)| results).all(|result| result != FAILED), "see the table above");
}

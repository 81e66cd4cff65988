//! Regions that are 150 ms apart: requests, repairs and moves, each beside its goal.

mod copies;
mod lab;
mod requests;

use crate::{Result, Sizes};

/// What is measured, the result and the goal.
type Row = (&'static str, String, &'static str);
type Measurement = fn(&Sizes) -> Result<Vec<Row>>;

/// Each has a cluster of its own.
const MEASUREMENTS: [(&str, Measurement); 8] = [
    ("registers", requests::registers),
    ("local", requests::local),
    ("quorum", requests::quorum),
    ("outage", copies::outage),
    ("replace", copies::replace),
    ("add", copies::add),
    ("backup", copies::backup),
    ("tls", requests::tls),
];

pub(crate) fn run(sizes: &Sizes) -> Result<String> {
    let (wanted, names) = (Vec::from_iter(sizes.rows.split_terminator(',')), MEASUREMENTS.map(|(name, _)| name));
    if let Some(unknown) = wanted.iter().find(|name| !names.contains(name)) {
        return Err(format!("BENCH_ROWS: there is no {unknown:?}, only {}", names.join(",")).into());
    }
    let mut table = "| `BENCH_ROWS` | | measured | goal |\n|---|---|---|---|".to_string();
    for (name, measure) in MEASUREMENTS.into_iter().filter(|(name, _)| wanted.is_empty() || wanted.contains(name)) {
        for (what, found, goal) in measure(sizes).map_err(|error| format!("{name}: {error}"))? {
            eprintln!("{what}: {found}");
            table.push_str(&format!("\n| {name} | {what} | {found} | {goal} |"));
        }
    }
    Ok(table)
}

//! `rondo dev --demo`: kills a node and restarts it, or cuts the link between regions.
//! Every request is a real one, and every step is checked.

mod cart;
mod regions;
mod repair;
mod steps;

use std::io::Cursor;

use self::steps::Demo;
use super::local::LocalCluster;
use super::transcript::Curl;
use crate::bulk::load::lines::Lines;
use crate::bulk::load::record::Record;
use crate::terminal::failure::Failure;
use crate::terminal::output::print;

/// 500 records of the Debian package index, in the format of `rondo load`.
const PACKAGES: &[u8] = include_bytes!("../../../fixtures/packages.jsonl");
/// Largest value that is accepted, in bytes.
const VALUE_BYTES_MAX: u64 = 64 << 10;
/// The bucket for these records.
const BUCKET: &str = "packages";
/// One node is killed, and two must remain for a quorum.
const NODES_MIN: usize = 3;

/// Runs the demo. An error says which step failed.
pub(super) async fn run(cluster: &mut LocalCluster) -> Result<(), Failure> {
    if cluster.nodes.len() < NODES_MIN && cluster.regions.is_none() {
        return Err(Failure::Usage(format!("the demo needs at least {NODES_MIN} nodes")));
    }
    let curl = Curl::new(cluster)?;
    let records = packages()?.map(|record| record.map_err(|e| Failure::Failed(e.to_string())));
    let records: Vec<Record> = records.collect::<Result<_, _>>()?;
    let mut demo = Demo { cluster, curl, records, missed: Vec::new() };
    let result = if demo.cluster.regions.is_some() { demo.regions().await } else { demo.all().await };
    match result {
        Ok(()) => print("\nAll steps succeeded."),
        Err(Failure::Failed(why)) => Err(Failure::Failed(format!("the demo failed: {why}"))),
        other => other,
    }
}

fn packages() -> Result<Lines, Failure> {
    let lines = Lines::over("packages.jsonl", Box::new(Cursor::new(PACKAGES)), Some(BUCKET), VALUE_BYTES_MAX);
    lines.map_err(|e| Failure::Failed(format!("packages.jsonl: {e}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_records_are_good_ones() {
        assert_eq!(packages().unwrap().check().unwrap().records, 500);
    }
}

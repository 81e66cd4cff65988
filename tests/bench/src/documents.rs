//! Compares a patch of one field in a document of 1 KiB with a plain PUT of 1 KiB.

use serde_json::{Value, json};

use crate::bench::{self, median, preload};
use crate::process::Cluster;
use crate::{Result, Sizes};

pub(crate) fn run(sizes: &Sizes) -> Result<String> {
    let cluster = Cluster::start(sizes, 3)?;
    load(sizes, &cluster, "documents")?;
    let (endpoints, keys) = (cluster.endpoints(), format!("--keys {} --key-size 16 --value-size 1024", sizes.keys));
    preload(sizes, &endpoints, &keys)?;

    let (mut puts, mut patches) = (Vec::new(), Vec::new());
    for _ in 0..sizes.rounds {
        puts.push(bench::run(sizes, &endpoints, &format!("{keys} --mix put"))?);
        patches.push(bench::run(sizes, &endpoints, &format!("{keys} --mix patch --bucket documents"))?);
    }
    let mut table = "| | requests/s | of plain PUTs | CPU µs/request, all nodes |\n|---|---|---|---|".to_string();
    for (name, figures) in [("PUT", median(&puts)), ("PATCH", median(&patches))] {
        let (rate, cpu_us) = (figures.requests_per_second, figures.cpu_us);
        table += &format!("\n| {name} | {rate:.0} | {:.2} | {cpu_us:.1} |", rate / median(&puts).requests_per_second);
    }
    Ok(table)
}

/// Makes a bucket of documents with the keys and the fields that `rondo bench` patches.
pub(crate) fn load(sizes: &Sizes, cluster: &Cluster, bucket: &str) -> Result<()> {
    cluster.rondo(&["bucket", "set", bucket, "conflict=merge"])?;
    let document = Value::from_iter((0..32).map(|field| (format!("field-{field:02}"), "x".repeat(18))));
    let line = |key| json!({"key": format!("{key:016}"), "value": document}).to_string() + "\n";
    let file = cluster.directory.path().join("documents.jsonl");
    std::fs::write(&file, String::from_iter((0..sizes.keys).map(line)))?;
    cluster.rondo(&["load", &file.to_string_lossy(), "--bucket", bucket])
}

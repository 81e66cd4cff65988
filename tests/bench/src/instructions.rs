//! Counts the instructions of a request with callgrind, by layer. Other programs on the machine hardly change that count.
//!
//! The profiles stay in `callgrind` beside the data.

mod callgrind;
mod client;

use std::net::SocketAddr;
use std::path::Path;

use crate::process::{get, json, local, program, request, wait};
use crate::{Result, Sizes};
use callgrind::{BUDGETS, Counted, LAYERS, Layers};
use client::{Client, Operation};

/// The name of each column, and its operation. A row keeps the latest receipt of each series, and four earlier ones.
const OPERATIONS: [(&str, Operation); 5] = [
    ("GET", Operation::Get),
    ("PUT", Operation::Put),
    ("patch", Operation::Patch),
    ("PUT, 5 receipts", Operation::KeyedPut(1)),
    ("PUT, 68 receipts", Operation::KeyedPut(64)),
];
const CLUSTERS: [u16; 2] = [1, 3];
/// Comparisons and reaping would fall into some of the counts and not into others. Few partitions make an idle node quiet.
const SETTINGS: [(&str, &str); 4] = [
    ("RONDO_PARTITIONS", "16"),
    ("RONDO_WORKER_THREADS", "1"),
    ("RONDO_ANTI_ENTROPY__INTERVAL_MS", "3600000"),
    ("RONDO_ANTI_ENTROPY__REAP_INTERVAL_MS", "3600000"),
];

/// What one operation costs on one cluster.
struct Column {
    operation: Operation,
    layers: Layers,
    /// One of the responses, as it was sent.
    response: String,
}

pub(crate) fn run(sizes: &Sizes) -> Result<String> {
    let all = |binary: &Path, name| -> Result<Vec<Column>> {
        let clusters = CLUSTERS.iter().map(|nodes| cluster(sizes, binary, name, *nodes));
        Ok(clusters.collect::<Result<Vec<_>>>()?.into_iter().flatten().collect())
    };
    let ours = all(&program("rondo")?, "rondo")?;
    let total = |column: &Column| column.layers.iter().sum::<f64>();
    let names = OPERATIONS.map(|(name, _)| name).join(" | ");
    let mut table = format!("| instructions | {names} | three nodes: {names} | budget on one: GET | PUT |\n|");
    table.push_str(&"---|".repeat(1 + ours.len() + BUDGETS[0].len()));
    for (at, (layer, _)) in LAYERS.iter().enumerate() {
        table.push_str(&row(layer, 0, ours.iter().map(|column| column.layers[at]).chain(BUDGETS[at].map(f64::from))));
    }
    let budgets = [0, 1].map(|at| BUDGETS.iter().map(|budget| f64::from(budget[at])).sum());
    table.push_str(&row("**all**", 0, ours.iter().map(total).chain(budgets)));
    let bare = ours[..OPERATIONS.len()].iter().map(|column| bare_hyper(sizes, column)).collect::<Result<Vec<_>>>()?;
    table.push_str(&row("bare hyper", 0, bare.iter().chain(&bare).copied()));
    if let Some(other) = &sizes.other_binary {
        let theirs = all(other, "other")?;
        table.push_str(&row("the other binary", 0, theirs.iter().map(total)));
        let ratios = ours.iter().zip(&theirs).map(|(ours, theirs)| total(ours) / total(theirs));
        table.push_str(&row("all, of the other binary", 2, ratios));
    }
    Ok(table)
}

fn row(name: &str, decimals: usize, figures: impl Iterator<Item = f64>) -> String {
    format!("\n| {name} |{}", String::from_iter(figures.map(|figure| format!(" {:.decimals$} |", figure.max(0.0)))))
}

/// Sends each of the operations to the first node, and counts in all nodes.
fn cluster(sizes: &Sizes, binary: &Path, name: &str, count: u16) -> Result<Vec<Column>> {
    let directory = tempfile::Builder::new().prefix("rondo-bench-").tempdir_in(&sizes.directory)?;
    let clients = Vec::from_iter((0..count).map(|node| local(sizes.port + 10 * node)));
    let peer = |client: &SocketAddr| local(client.port() + 1).to_string();
    let seeds = Vec::from_iter(clients.iter().map(peer)).join(",");
    let mut nodes = Vec::new();
    for (node, client) in clients.iter().enumerate() {
        let line = format!(
            "server --name n{node} --client-addr {client} --peer-addr {} --seeds {seeds} --bootstrap-expect {count} --data-dir",
            peer(client)
        );
        nodes.push(Counted::start(sizes, &format!("{name}-{}-of-{count}", node + 1), binary, |command| {
            command.args(line.split(' ')).arg(directory.path().join(node.to_string())).envs(SETTINGS);
        })?);
    }
    nodes.iter_mut().zip(&clients).try_for_each(|(node, client)| node.running.until_ready(*client))?;
    let has_documents = |client: &SocketAddr| {
        request(clients[0], "PUT", "/v1/buckets/documents", r#"{"conflict":"merge"}"#);
        json(*client, "/v1/buckets/documents").is_ok_and(|bucket| bucket["conflict"] == "merge")
    };
    wait(|| clients.iter().all(has_documents), "there is no bucket for documents")?;
    let mut client = Client::connect(clients[0])?;
    client.store_keys()?;
    let column = |(_, operation): (&str, Operation)| {
        eprintln!("{name}: {operation:?}, {count} of the nodes");
        let response = client.warm_up(operation)?;
        let layers = callgrind::count(&mut nodes, sizes.requests, || client.send(operation, sizes.requests).map(drop))?;
        Ok(Column { operation, layers, response })
    };
    OPERATIONS.into_iter().map(column).collect()
}

/// Returns the instructions that hyper alone takes for the same request and the same response.
fn bare_hyper(sizes: &Sizes, Column { operation, response, .. }: &Column) -> Result<f64> {
    let (address, file) = (local(sizes.port + 500), tempfile::NamedTempFile::new_in(&sizes.directory)?);
    std::fs::write(&file, response)?;
    let server = Counted::start(sizes, &format!("bare-{operation:?}"), &program("bare_hyper")?, |command| {
        command.arg(address.to_string()).arg(file.path());
    })?;
    wait(|| get(address, "/").is_some(), "bare hyper does not answer")?;
    let mut client = Client::connect(address)?;
    client.warm_up(*operation)?;
    let layers = callgrind::count(&mut [server], sizes.requests, || client.send(*operation, sizes.requests).map(drop))?;
    Ok(layers.iter().sum())
}

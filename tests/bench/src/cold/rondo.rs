//! Starts three nodes with default settings, and loads their data set.

mod http;

use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::data::{DataSet, GROUP_KEYS, Shape, key};
use super::disk::Speed;
use super::load::value;
use super::options::{Options, System};
use super::servers::{SERVERS, Server, Servers, address};
use crate::process::{local, metric, request};
use crate::{Result, batches};

pub(super) use http::Http;

pub(super) const BUCKET: &str = "data~grouped";
/// A small bucket of documents without groups, for listings and index builds. Its rows lie between those of the large one.
pub(super) const ORDERS: &str = "orders";
pub(super) const ORDER_KEYS: u64 = 10_000;
const PARTITIONS: f64 = 1_024.0;
const BATCH_BYTES: u64 = 1 << 20;
/// The engine has finished its merges if its tables stay the same for this long. It begins to reclaim space after five idle seconds.
const SETTLED: Duration = Duration::from_secs(8);

/// Variables with settings, for a row that cannot use the defaults.
pub(super) type Settings<'a> = &'a [(&'a str, &'a str)];

/// Returns once all nodes are ready and have their Merkle trees.
pub(super) fn start(
    options: &Options,
    program: &Path,
    set: &DataSet,
    speed: Speed,
    settings: Settings<'_>,
) -> Result<Servers> {
    let mut servers = Servers::mount(options, set, speed, SERVERS)?;
    for server in &mut servers.0 {
        start_node(options, program, server, settings)?;
    }
    for client in servers.addresses() {
        servers.until(|| expect_metric(client, r#"rondo_members{state="up"}"#, SERVERS.into()))?;
        servers.until(|| call(client, "GET", "/readyz", "").map(drop))?;
        servers.until(|| has_trees(client))?;
    }
    Ok(servers)
}

pub(super) fn start_node(options: &Options, program: &Path, server: &mut Server, settings: Settings<'_>) -> Result<()> {
    let peer_address = |number| local(address(options, number).port() + 1).to_string();
    let seeds = Vec::from_iter((0..SERVERS).map(peer_address)).join(",");

    let mut command = server.command(program);
    command.args(["server", "--name", &format!("n{}", server.number + 1)]);
    command.args(["--client-addr", &server.address.to_string(), "--peer-addr", &peer_address(server.number)]);
    command.args(["--seeds", &seeds, "--bootstrap-expect", &SERVERS.to_string()]);
    command.arg("--data-dir").arg(server.disk.directory.join("data"));
    command.envs(settings.iter().copied());
    server.start(command)
}

pub(super) fn has_trees(client: SocketAddr) -> Result<()> {
    expect_metric(client, "rondo_store_digests_ready", PARTITIONS)
}

fn expect_metric(client: SocketAddr, name: &str, expected: f64) -> Result<()> {
    let value = metric(client, name)?;
    if value < expected {
        return Err(format!("{name} of {client} is {value}, not {expected}").into());
    }
    Ok(())
}

/// Returns the body of a successful response, with the sizes of its chunks if it is a stream.
pub(super) fn call(client: SocketAddr, method: &str, path: &str, body: &str) -> Result<String> {
    let response = request(client, method, path, body).ok_or_else(|| format!("{client} does not respond"))?;
    let body = response.split_once("\r\n\r\n").unwrap_or_default().1;
    if !response.starts_with("HTTP/1.1 2") {
        return Err(format!("{method} {path}: {body:.300}").into());
    }
    Ok(body.to_owned())
}

/// Returns the kept data set. The first binary loads it if necessary.
pub(super) fn data_set(options: &Options, shape: Shape) -> Result<DataSet> {
    let first = options.binaries().next().ok_or("BENCH_SYSTEMS leaves out rondo")?;
    DataSet::kept(options, System::Rondo, shape, |set| load(options, &first.program, set, shape))
}

/// A node's files contain its identity, so they cannot be copied to the others. All three take the writes.
fn load(options: &Options, program: &Path, set: &DataSet, shape: Shape) -> Result<()> {
    let mut servers = start(options, program, set, Speed::Loading, &[])?;
    let clients = servers.addresses();
    let lines = BATCH_BYTES / shape.value_bytes as u64;

    batches::store_lines(&clients, ORDER_KEYS, lines, |number| {
        let text = &encoded_value(shape, number)[..shape.value_bytes];
        let order = format!(r#"{{"status":"open","created":{number},"text":"{text}"}}"#);
        format!(r#""bucket":"{ORDERS}","key":"{number:08}","w":"all","value":{order}"#)
    })?;

    set_durability(&mut servers, "interval")?;
    store(&clients, shape, shape.keys(), |number| number)?;
    set_durability(&mut servers, "fsync")?;
    settle(&mut servers)
}

/// Writes `count` keys to all replicas. `number_of` chooses them.
pub(super) fn store(
    clients: &[SocketAddr],
    shape: Shape,
    count: u64,
    number_of: impl Fn(u64) -> u64 + Sync,
) -> Result<()> {
    let lines = GROUP_KEYS.min(BATCH_BYTES / shape.value_bytes as u64);
    batches::store_lines(clients, count, lines, |line| {
        let number = number_of(line);
        format!(r#""bucket":"{BUCKET}","key":"{}","w":"all","base64":"{}""#, key(number), encoded_value(shape, number))
    })
}

fn encoded_value(shape: Shape, seed: u64) -> String {
    STANDARD.encode(value(shape, &mut SmallRng::seed_from_u64(seed)))
}

fn set_durability(servers: &mut Servers, durability: &str) -> Result<()> {
    let path = format!("/v1/buckets/{BUCKET}");
    let property = format!(r#""durability":"{durability}""#);
    let clients = servers.addresses();
    servers.until(|| call(clients[0], "PUT", &path, &format!("{{{property}}}")).map(drop))?;

    for client in clients {
        servers.until(|| {
            if !call(client, "GET", &path, "")?.contains(&property) {
                return Err(format!("{client} does not have {property}").into());
            }
            Ok(())
        })?;
    }
    Ok(())
}

fn settle(servers: &mut Servers) -> Result<()> {
    let clients = servers.addresses();
    let mut last_bytes = 0;
    let mut last_change = Instant::now();

    servers.until(|| {
        let bytes = clients.iter().map(|client| metric(*client, "rondo_disk_used_bytes")).sum::<Result<f64>>()? as u64;
        if bytes >> 20 != last_bytes >> 20 {
            last_bytes = bytes;
            last_change = Instant::now();
        }
        if last_change.elapsed() < SETTLED {
            return Err("the nodes are still merging their tables".into());
        }
        Ok(())
    })?;
    Ok(())
}

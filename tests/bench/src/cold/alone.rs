//! The rows for Rondo alone, on the slow disk. Each runs once for each binary, on nodes that have just started.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use rand::RngExt;
use rustix::fs::{Advice, fadvise};

use super::Report;
use super::data::{DataSet, Shape, key};
use super::disk::Speed;
use super::disk::slow_file::Delays;
use super::load::{Connection, Mix, Plan, connect, fresh_random, measure};
use super::options::{Goal, Options, Row};
use super::rondo::{self, Http, ORDER_KEYS, ORDERS, Settings, call};
use super::servers::Servers;
use crate::Result;
use crate::large::forget;
use crate::peers::load::block_on;
use crate::peers::table::{Cells, table};
use crate::process::metric;

const LISTED_KEYS: usize = 1_000;
/// Lets a slow listing finish, so that it has a figure. Otherwise the nodes would give up on each other after a few seconds.
const PATIENT_PEERS: (&str, &str) = ("RONDO_PEER_TIMEOUT_MIN_MS", "60000");
const SAMPLED_GETS: u64 = 500;
/// What the commit log has at the crash. It is too little for a flush.
const LOGGED_BYTES: u64 = 4 << 20;
/// A prime, which spreads consecutive numbers over all keys.
const SCATTER: u64 = 2_654_435_761;
const PAGE_BYTES: usize = 4_096;
/// Long enough to dwarf everything else that a PUT does.
const LONG_SYNC: Duration = Duration::from_millis(100);
const LONE_RATE: u16 = 2;
const STEADY_RATE: u16 = 150;

/// The names and figures of the lines that a goal adds to the table.
type Lines = Vec<(String, f64)>;

pub(super) fn run(options: &Options, shape: Shape, report: &mut Report) -> Result<()> {
    let mut columns = vec![Lines::new(); options.binaries().count()];
    for row in &options.rows {
        let Row::Alone(goal) = *row else { continue };
        for (binary, column) in options.binaries().zip(&mut columns) {
            match (Trial { options, shape, program: &binary.program }).run(goal) {
                Ok(lines) => {
                    lines.iter().for_each(|(name, figure)| eprintln!("  {}, {name}: {figure:.2}", binary.name));
                    column.extend(lines);
                }
                Err(error) => report.fail(&format!("{}: {error}", binary.name)),
            }
        }
    }

    if columns.iter().any(|column| !column.is_empty()) {
        let binaries = Vec::from_iter(options.binaries().map(|binary| binary.name.as_str()));
        report.add(Ok(table(&format!("{}, slow disk", shape.title()), &binaries, cells(&columns))));
    }
    Ok(())
}

/// Brackets compare a cell with the last column.
fn cells(columns: &[Lines]) -> Vec<Cells> {
    let mut names = Vec::new();
    for (name, _) in columns.iter().flatten() {
        if !names.contains(&name) {
            names.push(name);
        }
    }

    let line = |name: &String| {
        let figure = |column: &Lines| column.iter().find(|(found, _)| found == name).map(|(_, figure)| *figure);
        let mut figures = Vec::from_iter(columns.iter().map(figure));
        let base = figures.pop().flatten();
        figures.into_iter().fold(Cells::new(name, 2), |cells, figure| cells.multiple(figure, base)).plain(base)
    };
    names.into_iter().map(line).collect()
}

/// One binary with one data set.
struct Trial<'a> {
    options: &'a Options,
    shape: Shape,
    program: &'a Path,
}

impl Trial<'_> {
    fn run(&self, goal: Goal) -> Result<Lines> {
        match goal {
            Goal::Clients => self.clients(),
            Goal::Listing => self.listings(),
            Goal::Index => self.index_build(),
            Goal::ValuesRead => self.values_read(),
            Goal::Crash => self.crash(),
            Goal::Syncs => self.syncs(),
        }
    }

    fn start(&self, settings: Settings<'_>) -> Result<Servers> {
        let set = rondo::data_set(self.options, self.shape)?;
        rondo::start(self.options, self.program, &set, Speed::SLOW, settings)
    }

    fn clients(&self) -> Result<Lines> {
        let mut servers = self.start(&[])?;
        let addresses = servers.addresses();
        let plan = Plan::new(self.options, self.shape, Mix::YcsbC);
        let warmup = Plan { warmup: self.options.start_warmup, duration: Duration::ZERO, ..plan };
        measure::<Http>(&mut servers, &addresses, warmup)?;

        let few = measure::<Http>(&mut servers, &addresses, Plan { connections: 4, ..plan })?;
        let many = measure::<Http>(&mut servers, &addresses, Plan { connections: 24, ..plan })?;
        Ok(vec![
            ("cold GETs/s, 4 clients".into(), few.rate),
            ("cold GETs/s, 24 clients".into(), many.rate),
            ("24 clients against 4".into(), many.rate / few.rate),
        ])
    }

    fn listings(&self) -> Result<Lines> {
        let mut lines = Lines::new();
        for (name, query) in [("without", ""), ("with", "&values=true")] {
            let servers = self.start(&[PATIENT_PEERS])?;
            let began = Instant::now();
            list(&servers, query)?;
            lines.push((format!("s to list {LISTED_KEYS} keys {name} values"), began.elapsed().as_secs_f64()));
        }
        Ok(lines)
    }

    fn index_build(&self) -> Result<Lines> {
        let bucket = format!("/v1/buckets/{ORDERS}");
        let mut servers = self.start(&[])?;
        let client = servers.addresses()[0];
        // An interrupted run may have left its index.
        let drop_index = || call(client, "PUT", &bucket, r#"{"indexes":null}"#).map(drop);
        servers.until(drop_index)?;

        let began = Instant::now();
        call(client, "PUT", &bucket, r#"{"indexes":{"status":["/status","/created"]}}"#)?;
        let query = format!("/v1/kv/{ORDERS}?index=status&eq=open&limit=1&r=all");
        servers.until(|| call(client, "GET", &query, "").map(drop))?;
        let seconds = began.elapsed().as_secs_f64();

        servers.until(drop_index)?;
        Ok(vec![(format!("s to index {ORDER_KEYS} keys"), seconds)])
    }

    fn values_read(&self) -> Result<Lines> {
        if self.shape.value_bytes < 2 * PAGE_BYTES {
            eprintln!("  values-read is left out: it needs values of at least 8 KiB, which differ from blocks of keys");
            return Ok(Lines::new());
        }

        // No value may come from the node's own cache, and no background work may read the disk.
        let servers = self.start(&[
            PATIENT_PEERS,
            ("RONDO_DISK__RECENT_BYTES", "0"),
            ("RONDO_STORAGE__RECLAIM_AFTER_MS", "3600000"),
            ("RONDO_ANTI_ENTROPY__SCRUB_DAYS", "0"),
        ])?;
        let gets = self.values_read_by(&servers, || block_on(self.get_sample(&servers)))?;
        let listing = self.values_read_by(&servers, || list(&servers, ""))?;
        Ok(vec![
            ("values read for a GET".into(), gets / SAMPLED_GETS as f64),
            ("values read for a key, listed without values".into(), listing / LISTED_KEYS as f64),
        ])
    }

    /// Returns how many values all nodes read for some work, once its keys are cached.
    fn values_read_by(&self, servers: &Servers, work: impl Fn() -> Result<()>) -> Result<f64> {
        // A node chooses between replicas, so one pass does not cache the keys on all.
        work()?;
        work()?;
        for server in &servers.0 {
            forget_values(&server.disk.directory, self.shape.value_bytes)?;
        }

        let before = servers.disk_usage()?;
        work()?;
        // A value begins anywhere in a page, so on average it takes one page more than its size.
        Ok(servers.disk_usage()?.since(before).read_bytes / (self.shape.value_bytes + PAGE_BYTES) as f64)
    }

    async fn get_sample(&self, servers: &Servers) -> Result<()> {
        let mut connection: Http = connect(servers.addresses()[0]).await?;
        for number in 0..SAMPLED_GETS {
            connection.get(&key(number * SCATTER % self.shape.keys()), self.shape.value_bytes).await?;
        }
        Ok(())
    }

    fn crash(&self) -> Result<Lines> {
        let mut servers = self.start(&[])?;
        let clients = servers.addresses();
        let count = LOGGED_BYTES / self.shape.value_bytes as u64;
        // The keys of an earlier run would lie together in one new table.
        let first = fresh_random()?.random_range(0..self.shape.keys());
        rondo::store(&clients, self.shape, count, |line| (first + line * SCATTER) % self.shape.keys())?;

        let victim = &mut servers.0[0];
        victim.kill()?;
        forget(&victim.disk.directory)?;

        let began = Instant::now();
        rondo::start_node(self.options, self.program, victim, &[])?;
        servers.until(|| rondo::has_trees(clients[0]))?;
        let name = format!("s from a crash with {} MiB of log to the Merkle trees", LOGGED_BYTES >> 20);
        Ok(vec![(name, began.elapsed().as_secs_f64())])
    }

    /// Uses empty nodes, so that a PUT waits only for syncs.
    fn syncs(&self) -> Result<Lines> {
        let set = DataSet::empty(self.options)?;
        // The bootstrap makes many syncs.
        drop(rondo::start(self.options, self.program, &set, Speed::Real, &[])?);

        let speed = Speed::Slow(Delays { read: Duration::ZERO, sync: LONG_SYNC });
        let mut servers = rondo::start(self.options, self.program, &set, speed, &[])?;
        let addresses = servers.addresses();
        let plan = Plan::new(self.options, self.shape, Mix::TtlInserts);
        let paced = |rate: u16| Plan { connections: rate, rate: Some(rate.into()), ..plan };
        let lone = measure::<Http>(&mut servers, &addresses, paced(LONE_RATE))?;
        let steady = measure::<Http>(&mut servers, &addresses, paced(STEADY_RATE))?;

        // The real disk adds its own time to the delay.
        let sync_seconds = metric(addresses[0], "rondo_engine_fsync_seconds_total")?;
        let sync_ms = sync_seconds * 1e3 / metric(addresses[0], "rondo_engine_fsyncs_total")?;
        Ok(vec![
            ("ms for a long sync".into(), sync_ms),
            (format!("median PUT in such syncs, {LONE_RATE} a second"), lone.median_ms / sync_ms),
            (format!("median PUT in such syncs, {STEADY_RATE} a second"), steady.median_ms / sync_ms),
        ])
    }
}

fn list(servers: &Servers, query: &str) -> Result<()> {
    let path = format!("/v1/kv/{ORDERS}?limit={LISTED_KEYS}&timeout=60s{query}");
    let found = call(servers.addresses()[0], "GET", &path, "")?.matches(r#""key":"#).count();
    if found != LISTED_KEYS {
        return Err(format!("{path} has returned {found} keys").into());
    }
    Ok(())
}

/// Removes the value tables from the page cache. Each of their blocks is one value, and a block's length is in its bytes 8 to 11
/// (docs/internals/formats.md).
fn forget_values(directory: &Path, value_bytes: usize) -> Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            forget_values(&path, value_bytes)?;
        } else if path.extension().is_some_and(|extension| extension == "table") {
            let table = File::open(path)?;
            let mut length = [0; 4];
            table.read_exact_at(&mut length, 8)?;
            if u32::from_le_bytes(length) as usize >= value_bytes {
                fadvise(table, 0, None, Advice::DontNeed)?;
            }
        }
    }
    Ok(())
}

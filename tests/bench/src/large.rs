//! One node with much more data than memory, compared with a tenth of it. The node runs in a control group, so that the
//! page cache cannot hide the disk. Making one needs root.

use std::fmt::Display;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::fs::{Advice, fadvise, major, minor};

use crate::bench::{self, Figures};
use crate::control_group::MemoryGroup;
use crate::process::{Running, local, metric, program};
use crate::{Result, Sizes, batches};

const LARGE_BYTES: u64 = 10 << 10;
const SMALL_BYTES: u64 = 100;
const KIB: f64 = (1 << 10) as f64;
const MIB: f64 = (1 << 20) as f64;
const PARTITIONS: u16 = 1_024;
const BUCKET: &str = "first";
/// The further keys are written in this many turns.
const TURNS: u64 = 5;
const COLD_GETS_MAX: u64 = 50_000;
const OVERWRITES: u64 = 5;
/// The engine has settled if the size of its tables stays the same for this long.
const SETTLED: Duration = Duration::from_secs(12);
const TREES_WITHIN: Duration = Duration::from_secs(3_600);

const ROWS: [&str; 12] = [
    "bytes written for each byte stored",
    "PUTs/s of further keys",
    "CPU µs for each of them",
    "KiB written for each of them",
    "ready after SIGKILL, s",
    "Merkle trees complete, s",
    "read until then, of the data",
    "cold GETs/s",
    "disk reads for each",
    "KiB read for each",
    "resident MiB",
    "disk in use, of the data",
];

pub(crate) fn run(sizes: &Sizes) -> Result<String> {
    let large_keys = (sizes.large_gib * 1_024.0 * MIB) as u64 / LARGE_BYTES;
    let (mut head, mut rows) = ("| |".to_string(), ROWS.map(|row| format!("| {row} |")));
    let kinds = [(LARGE_BYTES, large_keys), (SMALL_BYTES, sizes.large_keys)];
    for (value_bytes, most) in kinds.into_iter().filter(|(_, keys)| *keys >= 100) {
        for (name, figures) in compare(sizes, value_bytes, most)? {
            head += &format!(" {name} × {value_bytes} B |");
            for (row, figure) in rows.iter_mut().zip(figures) {
                *row += &if figure < 100.0 { format!(" {figure:.2} |") } else { format!(" {figure:.0} |") };
            }
        }
        eprintln!("{head}\n{}", rows.join("\n"));
    }
    let line = "|---".repeat(head.matches('|').count() - 1) + "|";
    let garbage = if large_keys < 100 { String::new() } else { overwritten(sizes, large_keys / 10)? };
    let rocksdb = if sizes.large_keys < 100 { String::new() } else { rocksdb(sizes)? };
    Ok(format!("{head}\n{line}\n{}\n{garbage}{rocksdb}", rows.join("\n")))
}

/// Returns the figures of [`ROWS`] for a tenth of the keys, for all, and for all in the other binary, each with a name. All nodes
/// get a twentieth more, in turns.
fn compare(sizes: &Sizes, value_bytes: u64, most: u64) -> Result<Vec<(String, [f64; ROWS.len()])>> {
    let mut kinds = vec![("", program("rondo")?, most / 10), ("", program("rondo")?, most)];
    kinds.extend(sizes.other_binary.clone().map(|other| ("the other binary, ", other, most)));
    let (mut names, mut nodes) = (Vec::new(), Vec::new());
    for (number, (whose, binary, keys)) in (0..).zip(kinds) {
        names.push(format!("{whose}{keys}"));
        nodes.push(Filled::new(sizes, number, binary, value_bytes, keys)?);
    }
    for _ in 0..TURNS {
        nodes.iter_mut().try_for_each(|filled| filled.put_further(most / 20 / TURNS))?;
    }
    let costs = nodes.iter().map(Filled::further_costs).collect::<Result<Vec<_>>>()?;
    eprintln!("{:?}: {costs:.2?}", &ROWS[..4]);
    let figures = nodes.into_iter().zip(costs).map(|(filled, costs)| filled.crash(costs));
    names.into_iter().zip(figures).map(|(name, figures)| Ok((name, figures?))).collect()
}

/// A node with its data.
struct Filled<'a> {
    node: Running,
    site: Site<'a>,
    value_bytes: u64,
    keys: u64,
    /// The CPU seconds and the written bytes of the process before the further keys.
    before: (f64, f64),
    further: u64,
    turns: Vec<Figures>,
}

impl<'a> Filled<'a> {
    fn new(sizes: &'a Sizes, number: u16, binary: PathBuf, value_bytes: u64, keys: u64) -> Result<Self> {
        eprintln!("storing {keys} values of {value_bytes} bytes");
        let site = Site::new(sizes, number, binary)?;
        let node = site.start()?;
        site.fill(keys, value_bytes)?;
        site.settled_bytes()?;
        Ok(Self { node, site, value_bytes, keys, before: (0.0, 0.0), further: 0, turns: Vec::new() })
    }

    fn put_further(&mut self, keys: u64) -> Result<()> {
        if self.turns.is_empty() {
            self.before = (self.site.metric("process_cpu_seconds_total")?, file_bytes(self.node.id())?);
        }
        let line = format!("--bucket further-{} --keys {keys} --value-size {}", self.turns.len(), self.value_bytes);
        self.turns.push(self.site.bench(keys, &format!("{line} --distribution sequential --mix put"))?);
        self.further += keys;
        Ok(())
    }

    /// Returns the first four figures. They include the flushes and merges between the turns.
    fn further_costs(&self) -> Result<[f64; 4]> {
        let (cpu, written) = (self.site.metric("process_cpu_seconds_total")?, file_bytes(self.node.id())?);
        Ok([
            written / self.data_bytes(),
            bench::median(&self.turns).requests_per_second,
            (cpu - self.before.0) * 1e6 / self.further as f64,
            (written - self.before.1) / KIB / self.further as f64,
        ])
    }

    /// The bytes of the values.
    fn data_bytes(&self) -> f64 {
        ((self.keys + self.further) * self.value_bytes) as f64
    }

    /// Kills the node, starts it with an empty page cache and reads from it. Returns all figures.
    fn crash(self, [amplification, puts, cpu_us, put_kib]: [f64; 4]) -> Result<[f64; ROWS.len()]> {
        let (data, site, requests) = (self.data_bytes(), self.site, self.further.min(COLD_GETS_MAX));
        self.node.kill()?;
        forget(site.directory.path())?;
        let began = Instant::now();
        let node = site.start()?;
        let until_ready = began.elapsed();
        while site.metric("rondo_store_digests_ready")? < f64::from(PARTITIONS) {
            if began.elapsed() > TREES_WITHIN {
                return Err(format!("the Merkle trees are not complete after {TREES_WITHIN:?}").into());
            }
            sleep(Duration::from_millis(200));
        }
        let (until_trees, read) = (began.elapsed(), io_bytes(node.id(), "read_bytes")?);
        let used = site.settled_bytes()?;
        let line = format!("--bucket {BUCKET} --keys {} --mix get --r 1", self.keys);
        site.bench(requests, &format!("{line} --seed 2"))?;
        let (reads_before, bytes_before) = (disk_reads(site.directory.path())?, io_bytes(node.id(), "read_bytes")?);
        let gets = site.bench(requests, &format!("{line} --seed 3"))?;
        Ok([
            amplification,
            puts,
            cpu_us,
            put_kib,
            until_ready.as_secs_f64(),
            until_trees.as_secs_f64(),
            read / data,
            gets.requests_per_second,
            (disk_reads(site.directory.path())? - reads_before) / requests as f64,
            (io_bytes(node.id(), "read_bytes")? - bytes_before) / KIB / requests as f64,
            site.metric("process_resident_memory_bytes")? / MIB,
            used / data,
        ])
    }
}

/// Lets RocksDB store the same number of small values, once each and in random order, with filters and compression like Rondo's.
fn rocksdb(sizes: &Sizes) -> Result<String> {
    let (directory, keys) = (tempfile::tempdir_in(&sizes.directory)?, sizes.large_keys + sizes.large_keys / 20);
    let line = format!(
        "--benchmarks=filluniquerandom,waitforcompaction --num={keys} --key_size=16 --value_size={SMALL_BYTES} --bloom_bits=10 \
         --compression_type=lz4 --compression_ratio=1 --batch_size=100 --db=."
    );
    // The counters of a process include those of its children that have ended.
    let before = io_bytes(std::process::id(), "wchar")?;
    let output = Command::new("db_bench").args(line.split(' ')).current_dir(&directory).output();
    let output = output.map_err(|error| format!("db_bench is needed, which Debian has in rocksdb-tools: {error}"))?;
    let printed = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    let version = printed.lines().find_map(|line| line.strip_prefix("RocksDB:")).filter(|_| output.status.success());
    let version = version.ok_or_else(|| format!("db_bench has failed: {printed}"))?.trim();
    let written = (io_bytes(std::process::id(), "wchar")? - before) / (keys * SMALL_BYTES) as f64;
    Ok(format!(
        "\nFor {keys} values of {SMALL_BYTES} B, RocksDB ({version}) writes {written:.2} bytes for each byte stored."
    ))
}

fn overwritten(sizes: &Sizes, keys: u64) -> Result<String> {
    let site = Site::new(sizes, 0, program("rondo")?)?;
    let _node = site.start()?;
    site.fill(keys, LARGE_BYTES)?;
    site.bench(OVERWRITES * keys, &format!("--bucket {BUCKET} --keys {keys} --value-size {LARGE_BYTES} --mix put"))?;
    let data = (keys * LARGE_BYTES) as f64;
    let (at_once, settled) = (site.used_bytes()? / data, site.settled_bytes()? / data);
    Ok(format!(
        "\nAfter {OVERWRITES} overwrites for each of {keys} large values, in random order, the disk holds {at_once:.2} times \
         the data, and {settled:.2} times at rest."
    ))
}

/// The directory and the control group of a node. Both are removed on drop.
pub(crate) struct Site<'a> {
    sizes: &'a Sizes,
    binary: PathBuf,
    pub(crate) client: SocketAddr,
    directory: tempfile::TempDir,
    group: Option<MemoryGroup>,
}

impl<'a> Site<'a> {
    pub(crate) fn new(sizes: &'a Sizes, number: u16, binary: PathBuf) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("rondo-bench-").tempdir_in(&sizes.directory)?;
        let group = (sizes.large_memory_mib > 0).then(|| MemoryGroup::new(number, sizes.large_memory_mib << 20));
        let group =
            group.transpose().map_err(|error| format!("{error}, or in a container with BENCH_LARGE_MEMORY_MIB=0"))?;
        Ok(Self { sizes, binary, client: local(sizes.port + 10 * number), directory, group })
    }

    pub(crate) fn start(&self) -> Result<Running> {
        let mut command = match &self.group {
            Some(group) => group.command(&self.binary),
            None => Command::new(&self.binary),
        };
        command.args(["server", "--name", "n1", "--bootstrap-expect", "1", "--client-addr", &self.client.to_string()]);
        command
            .args(["--peer-addr", &local(self.client.port() + 1).to_string()])
            .env("RONDO_PARTITIONS", PARTITIONS.to_string());
        command.arg("--data-dir").arg(self.directory.path().join("n1")).env("RONDO_N", "1");
        let mut node = Running::start(command, &self.directory.path().join("n1.log"))?;
        node.until_ready(self.client).map(|()| node)
    }

    fn bench(&self, requests: u64, line: &str) -> Result<Figures> {
        bench::run_most_requests(self.sizes, &self.client.to_string(), requests, line)
    }

    fn metric(&self, name: &str) -> Result<f64> {
        metric(self.client, name)
    }

    /// Writes each key once.
    fn fill(&self, keys: u64, value_bytes: u64) -> Result<()> {
        if value_bytes == SMALL_BYTES {
            return batches::store(self.client, BUCKET, keys, value_bytes);
        }
        let line = format!("--bucket {BUCKET} --keys {keys} --value-size {value_bytes}");
        bench::preload(self.sizes, &self.client.to_string(), &line)
    }

    fn used_bytes(&self) -> Result<f64> {
        Ok(self.metric("rondo_engine_tables_bytes")? + self.metric("rondo_engine_log_bytes")?)
    }

    pub(crate) fn settled_bytes(&self) -> Result<f64> {
        loop {
            let before = self.metric("rondo_engine_tables_bytes")?;
            sleep(SETTLED);
            if (self.metric("rondo_engine_tables_bytes")? - before).abs() < 1.0 {
                return self.used_bytes();
            }
        }
    }
}

/// Returns what a node has written to files. `wchar` includes sockets, but only workers write to those, and to nothing else.
fn file_bytes(node: u32) -> Result<f64> {
    let mut sent = Vec::new();
    for thread in fs::read_dir(format!("/proc/{node}/task"))? {
        let thread = thread?;
        // Other threads may end at any time.
        if fs::read_to_string(thread.path().join("comm")).is_ok_and(|name| name.starts_with("worker-")) {
            sent.push(io_bytes(format!("{node}/task/{}", thread.file_name().to_string_lossy()), "wchar")?);
        }
    }
    if sent.is_empty() {
        return Err("the node has no thread named worker-N, so its sockets would count as disk".into());
    }
    Ok(io_bytes(node, "wchar")? - sent.iter().sum::<f64>())
}

/// Returns a counter of what a process or thread has read or written. `wchar` is what it has passed to `write` and its like: `write_bytes` is
/// several times too high where the kernel counts a whole large folio for each small sync.
fn io_bytes(process: impl Display, name: &str) -> Result<f64> {
    let counters = fs::read_to_string(format!("/proc/{process}/io"))?;
    let found = counters.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")?.parse().ok());
    found.ok_or_else(|| format!("the kernel does not count {name}").into())
}

/// Returns the number of reads of the device with this directory, by all programs.
fn disk_reads(directory: &Path) -> Result<f64> {
    let device = fs::metadata(directory)?.dev();
    let counters = fs::read_to_string(format!("/sys/dev/block/{}:{}/stat", major(device), minor(device)))
        .map_err(|error| format!("{} is not on a block device: {error}", directory.display()))?;
    Ok(counters.split_whitespace().next().unwrap_or_default().parse()?)
}

/// Removes the files of a directory from the page cache.
pub(crate) fn forget(directory: &Path) -> Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() { forget(&path)? } else { fadvise(fs::File::open(path)?, 0, None, Advice::DontNeed)? }
    }
    Ok(())
}

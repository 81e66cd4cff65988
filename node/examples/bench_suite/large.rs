//! One node with much more data than memory, compared with a tenth of it. The node runs in a control group, so that the
//! page cache cannot hide the disk. Making one needs root.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread::sleep;
use std::time::{Duration, Instant};

use rustix::fs::{Advice, fadvise, major, minor};

use crate::bench::{self, Figures};
use crate::process::{Running, local, metric, program, ready};
use crate::{Result, Sizes};

const LARGE_BYTES: u64 = 10 << 10;
const SMALL_BYTES: u64 = 100;
const MIB: f64 = (1 << 20) as f64;
const PARTITIONS: f64 = 256.0;
const OVERWRITES: u64 = 5;
/// The engine has settled if the size of its tables stays the same for this long.
const SETTLED: Duration = Duration::from_secs(12);
const TREES_WITHIN: Duration = Duration::from_secs(3_600);

const ROWS: [&str; 10] = [
    "bytes written for each byte stored",
    "PUTs/s of further keys",
    "CPU µs for each of them",
    "ready after SIGKILL, s",
    "Merkle trees complete, s",
    "read until then, of the data",
    "cold GETs/s",
    "disk reads for each",
    "resident MiB",
    "disk in use, of the data",
];

pub(crate) fn run(sizes: &Sizes) -> Result<String> {
    let large_keys = (sizes.large_gib * 1_024.0 * MIB) as u64 / LARGE_BYTES;
    let (mut head, mut rows) = ("| |".to_string(), ROWS.map(|row| format!("| {row} |")));
    let kinds = [(LARGE_BYTES, large_keys), (SMALL_BYTES, sizes.large_keys)];
    for (value_bytes, most) in kinds.into_iter().filter(|(_, keys)| *keys >= 100) {
        for keys in [most / 10, most] {
            eprintln!("storing {keys} values of {value_bytes} bytes");
            head += &format!(" {keys} × {value_bytes} B |");
            for (row, figure) in rows.iter_mut().zip(measure(sizes, value_bytes, keys, most / 20)?) {
                *row += &if figure < 100.0 { format!(" {figure:.2} |") } else { format!(" {figure:.0} |") };
            }
        }
    }
    let line = "|---".repeat(head.matches('|').count() - 1) + "|";
    let garbage = if large_keys < 100 { String::new() } else { overwritten(sizes, large_keys / 10)? };
    Ok(format!("{head}\n{line}\n{}\n{garbage}", rows.join("\n")))
}

/// Returns the figures of [`ROWS`]. The data is the bytes of the values.
fn measure(sizes: &Sizes, value_bytes: u64, keys: u64, further: u64) -> Result<[f64; ROWS.len()]> {
    let site = Site::new(sizes)?;
    let (node, data) = (site.start()?, ((keys + further) * value_bytes) as f64);
    site.put("first", keys, value_bytes)?;
    let puts = site.put("further", further, value_bytes)?;
    let written = io_bytes(&node, "write_bytes")?;
    node.kill()?;
    forget(site.directory.path())?;
    let began = Instant::now();
    let node = site.start()?;
    let until_ready = began.elapsed();
    while site.metric("rondo_store_digests_ready")? < PARTITIONS {
        if began.elapsed() > TREES_WITHIN {
            return Err(format!("the Merkle trees are not complete after {TREES_WITHIN:?}").into());
        }
        sleep(Duration::from_millis(200));
    }
    let (until_trees, read) = (began.elapsed(), io_bytes(&node, "read_bytes")?);
    let used = site.settled_bytes()?;
    let line = format!("--bucket first --keys {keys} --mix get --r 1");
    let requests = further.min(200_000);
    bench::run_requests(sizes, &site.endpoint(), requests, &format!("{line} --seed 2"))?;
    let reads_before = disk_reads(site.directory.path())?;
    let gets = bench::run_requests(sizes, &site.endpoint(), requests, &format!("{line} --seed 3"))?;
    Ok([
        written / data,
        puts.requests_per_second,
        puts.cpu_us,
        until_ready.as_secs_f64(),
        until_trees.as_secs_f64(),
        read / data,
        gets.requests_per_second,
        (disk_reads(site.directory.path())? - reads_before) / requests as f64,
        site.metric("process_resident_memory_bytes")? / MIB,
        used / data,
    ])
}

fn overwritten(sizes: &Sizes, keys: u64) -> Result<String> {
    let site = Site::new(sizes)?;
    let _node = site.start()?;
    site.put("first", keys, LARGE_BYTES)?;
    let line = format!("--bucket first --keys {keys} --value-size {LARGE_BYTES} --mix put");
    bench::run_requests(sizes, &site.endpoint(), OVERWRITES * keys, &line)?;
    let data = (keys * LARGE_BYTES) as f64;
    let (at_once, settled) = (site.used_bytes()? / data, site.settled_bytes()? / data);
    Ok(format!(
        "\nAfter {OVERWRITES} overwrites for each of {keys} large values, in random order, the disk holds {at_once:.2} times \
         the data, and {settled:.2} times at rest."
    ))
}

/// The directory and the control group of a node. Both are removed on drop.
struct Site<'a> {
    sizes: &'a Sizes,
    directory: tempfile::TempDir,
    group: Option<Group>,
}

impl<'a> Site<'a> {
    fn new(sizes: &'a Sizes) -> Result<Self> {
        let directory = tempfile::Builder::new().prefix("rondo-bench-").tempdir_in(&sizes.directory)?;
        let group = (sizes.large_memory_mib > 0).then(|| Group::new(sizes.large_memory_mib << 20)).transpose()?;
        Ok(Self { sizes, directory, group })
    }

    fn start(&self) -> Result<Running> {
        let members = self.group.as_ref().map_or_else(|| "/dev/null".into(), |group| group.0.join("cgroup.procs"));
        let mut command = Command::new("sh");
        command.args(["-c", r#"echo $$ > "$0" && exec "$@""#]).arg(members).arg(program("rondo")?);
        command.args(["server", "--name", "n1", "--bootstrap-expect", "1", "--client-addr", &self.endpoint()]);
        command.args(["--peer-addr", &local(self.sizes.port + 1).to_string()]);
        command.arg("--data-dir").arg(self.directory.path().join("n1")).env("RONDO_N", "1");
        let node = Running::start(command, &self.directory.path().join("n1.log"))?;
        ready(local(self.sizes.port)).map(|_| node)
    }

    fn endpoint(&self) -> String {
        local(self.sizes.port).to_string()
    }

    fn metric(&self, name: &str) -> Result<f64> {
        metric(local(self.sizes.port), name)
    }

    /// Writes each key once.
    fn put(&self, bucket: &str, keys: u64, value_bytes: u64) -> Result<Figures> {
        let line =
            format!("--bucket {bucket} --keys {keys} --value-size {value_bytes} --distribution sequential --mix put");
        bench::run_requests(self.sizes, &self.endpoint(), keys, &line)
    }

    fn used_bytes(&self) -> Result<f64> {
        Ok(self.metric("rondo_engine_tables_bytes")? + self.metric("rondo_engine_log_bytes")?)
    }

    fn settled_bytes(&self) -> Result<f64> {
        loop {
            let before = self.metric("rondo_engine_tables_bytes")?;
            sleep(SETTLED);
            if (self.metric("rondo_engine_tables_bytes")? - before).abs() < 1.0 {
                return self.used_bytes();
            }
        }
    }
}

/// The directory of a control group.
struct Group(PathBuf);

impl Group {
    fn new(memory_bytes: u64) -> Result<Self> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let (parent, limit) = match own.lines().find_map(|line| line.split_once(":memory:")) {
            Some((_, own)) => (format!("/sys/fs/cgroup/memory{own}"), "memory.limit_in_bytes"),
            None => ("/sys/fs/cgroup".to_owned(), "memory.max"),
        };
        let group = Self(Path::new(&parent).join(format!("rondo-bench-{}", std::process::id())));
        let made = fs::create_dir(&group.0).and_then(|()| fs::write(group.0.join(limit), memory_bytes.to_string()));
        made.map_err(|error| {
            format!("{}: {error}; run as root, or in a container with BENCH_LARGE_MEMORY_MIB=0", group.0.display())
        })?;
        Ok(group)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}

/// Returns a counter of what a process has read from the disk or written to it.
fn io_bytes(node: &Running, name: &str) -> Result<f64> {
    let counters = fs::read_to_string(format!("/proc/{}/io", node.id()))?;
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
fn forget(directory: &Path) -> Result<()> {
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() { forget(&path)? } else { fadvise(fs::File::open(path)?, 0, None, Advice::DontNeed)? }
    }
    Ok(())
}

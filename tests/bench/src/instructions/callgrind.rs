//! Runs programs under callgrind, and divides their instructions among layers.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use crate::process::Running;
use crate::{Result, Sizes};

/// Each layer with the beginnings of its functions' names. A function that was inlined counts for its caller.
pub(super) const LAYERS: [(&str, &[&str]); 9] = [
    ("hyper and its parsers", &["hyper", "http::", "httparse::", "http_body"]),
    ("tokio", &["tokio::", "mio::"]),
    ("routes, headers and metrics", &["rondo_http::", "rondo_metrics::", "rondo_text::", "prometheus_client::"]),
    ("server and coordinator", &["rondo_server::", "rondo_coordinator::", "rondo_ring::", "rondo_host::"]),
    ("connections between nodes", &["rondo_peers::"]),
    ("storage", &["rondo_storage", "quick_cache::", "crossbeam"]),
    ("hashes and signatures", &["blake3", "_blake3", "xxhash", "crc32", "base64"]),
    ("allocator", &["mi_", "_mi_", "__rustc::", "mimalloc::"]),
    ("standard library, libc and the rest", &[]),
];
/// What each layer may take of a GET and of a PUT on one node. The sums are half and 0.65 of what release 0.2.0 takes.
pub(super) const BUDGETS: [[u32; 2]; LAYERS.len()] = [
    [8_000, 11_000],
    [2_000, 5_000],
    [3_500, 5_500],
    [3_000, 3_500],
    [0, 0],
    [2_000, 7_500],
    [1_500, 3_500],
    [1_000, 2_000],
    [4_000, 12_000],
];
/// For how long a program is counted without requests.
const IDLE: Duration = Duration::from_secs(3);

/// Instructions, in the order of [`LAYERS`].
pub(super) type Layers = [f64; LAYERS.len()];

/// A program under callgrind.
pub(super) struct Counted {
    pub(super) running: Running,
    profile: PathBuf,
    dumps: usize,
}

impl Counted {
    pub(super) fn start(sizes: &Sizes, name: &str, program: &Path, prepare: impl FnOnce(&mut Command)) -> Result<Self> {
        let folder = sizes.directory.join("callgrind");
        std::fs::create_dir_all(&folder)?;
        let (profile, mut command) = (folder.join(name), Command::new("valgrind"));
        command.args(["--tool=callgrind", "--compress-strings=no", "--fair-sched=try"]);
        prepare(command.arg(format!("--callgrind-out-file={}", profile.display())).arg(program));
        let running = Running::start(command, &profile.with_extension("log"));
        Ok(Self { running: running.map_err(|error| format!("valgrind is needed: {error}"))?, profile, dumps: 0 })
    }

    fn order(&self, order: &str) -> Result<()> {
        let output = Command::new("vgdb").args([&format!("--pid={}", self.running.id()), order]).output()?;
        if output.status.success() { Ok(()) } else { Err(String::from_utf8_lossy(&output.stderr).into()) }
    }

    /// Returns the instructions since the counters were last zero.
    fn dump(&mut self) -> Result<Layers> {
        self.order("dump")?;
        self.dumps += 1;
        Ok(by_layer(&std::fs::read_to_string(self.profile.with_extension(self.dumps.to_string()))?))
    }
}

/// Returns the instructions of all programs for each of the requests. What they do without requests is subtracted.
pub(super) fn count(programs: &mut [Counted], requests: u64, send: impl FnOnce() -> Result<()>) -> Result<Layers> {
    let busy = during(programs, send)?;
    let idle = during(programs, || {
        std::thread::sleep(IDLE);
        Ok(())
    })?;
    let mut layers = Layers::default();
    for ((busy, busy_for), (idle, idle_for)) in busy.into_iter().zip(idle) {
        for (at, layer) in layers.iter_mut().enumerate() {
            *layer += (busy[at] - idle[at] * busy_for.div_duration_f64(idle_for)) / requests as f64;
        }
    }
    Ok(layers)
}

/// Returns the instructions of each program during the work, and for how long they were counted.
fn during(programs: &mut [Counted], work: impl FnOnce() -> Result<()>) -> Result<Vec<(Layers, Duration)>> {
    let zeroed = programs.iter().map(|program| program.order("zero").map(|()| Instant::now()));
    let zeroed = zeroed.collect::<Result<Vec<_>>>()?;
    work()?;
    let dump = |(program, zeroed): (&mut Counted, Instant)| {
        let time = zeroed.elapsed();
        program.dump().map(|layers| (layers, time))
    };
    programs.iter_mut().zip(zeroed).map(dump).collect()
}

/// Reads a profile (<https://valgrind.org/docs/manual/cl-format.html>).
fn by_layer(profile: &str) -> Layers {
    let (mut layers, mut layer, mut lines) = (Layers::default(), 0, profile.lines());
    while let Some(line) = lines.next() {
        if let Some(function) = line.strip_prefix("fn=") {
            layer = layer_of(function);
        } else if line.starts_with("calls=") {
            // The next line has the instructions of the called function.
            lines.next();
        } else if line.starts_with(|first: char| first.is_ascii_digit() || "+-*".contains(first)) {
            layers[layer] += line.split(' ').nth(1).and_then(|count| count.parse().ok()).unwrap_or(0.0);
        }
    }
    layers
}

/// A generic function of the standard library counts for the first layer that its name mentions.
fn layer_of(function: &str) -> usize {
    let of_path = |path: &str| LAYERS.iter().position(|(_, names)| names.iter().any(|name| path.starts_with(name)));
    function.split(['<', '>', ' ', '&', ',', '(']).find_map(of_path).unwrap_or(LAYERS.len() - 1)
}

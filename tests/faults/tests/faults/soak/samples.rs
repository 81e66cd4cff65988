//! What the three nodes take, every few seconds.

use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rondo_tests::Cluster;

use crate::faults::soak::clients::Clients;

/// The columns after the time and the event, and how much the last quarter of a run may exceed the second one.
pub(super) const COLUMNS: [(&str, f64); 9] = [
    ("requests per second", f64::INFINITY),
    ("median, ms", 1.5),
    ("p99, ms", 2.0),
    ("CPU µs per request", 1.5),
    ("memory, MiB", 1.2),
    ("of the first node", 1.1),
    ("open files", 1.2),
    ("threads", 1.1),
    ("disk, MiB", 1.2),
];
/// The columns that rise while caches and levels fill.
const FILLING: [&str; 3] = ["memory, MiB", "of the first node", "disk, MiB"];
/// The column that nearly doubles for a while after each join. Its median tells how many joins there were, and a leak raises
/// its low values, so those are compared.
const SWINGING: &str = "open files";
/// Shorter runs have not reached their usual state.
const CHECKED: usize = 100;

/// A line of the file.
pub(super) struct Sample {
    pub(super) minutes: f64,
    pub(super) event: String,
    pub(super) values: [f64; COLUMNS.len()],
}

pub(super) struct Samples {
    file: PathBuf,
    began: Instant,
    last: Instant,
    /// The CPU time of the first node at the last sample. Unlike latency, it hardly depends on what else the machine does.
    cpu_seconds: f64,
}

impl Samples {
    pub(super) fn new(file: PathBuf) -> Self {
        File::create(&file).unwrap();
        Self { file, began: Instant::now(), last: Instant::now(), cpu_seconds: 0.0 }
    }

    pub(super) fn take(&mut self, cluster: &Cluster, clients: &Clients, event: &str) {
        let mut latencies = clients.latencies();
        latencies.sort_unstable();
        let at =
            |share: f64| latencies.get((latencies.len() as f64 * share) as usize).map_or(0.0, Duration::as_secs_f64);
        let nodes = &cluster.nodes()[..3];
        let sum = |of: &dyn Fn(&rondo_tests::Node) -> f64| nodes.iter().map(of).sum::<f64>();
        let mib = f64::from(1 << 20);
        let cpu_before = std::mem::replace(&mut self.cpu_seconds, nodes[0].metric("process_cpu_seconds_total"));
        let values = [
            latencies.len() as f64 / self.last.elapsed().as_secs_f64(),
            at(0.5) * 1e3,
            at(0.99) * 1e3,
            (self.cpu_seconds - cpu_before) * 1e6 / latencies.len().max(1) as f64,
            sum(&|node| node.resident_bytes() as f64) / mib,
            nodes[0].resident_bytes() as f64 / mib,
            sum(&|node| node.metric("process_open_fds")),
            sum(&|node| node.threads() as f64),
            sum(&|node| node.metric("rondo_disk_used_bytes")) / mib,
        ];
        self.last = Instant::now();
        let cells: Vec<String> = values.iter().map(|value| format!("{value:.2}")).collect();
        let line = format!("{:.2},{event},{}", self.began.elapsed().as_secs_f64() / 60.0, cells.join(","));
        eprintln!("{line}");
        writeln!(File::options().append(true).open(&self.file).unwrap(), "{line}").unwrap();
    }

    /// Compares the last quarter with the second one. The first one still fills caches and disks. With the default settings
    /// that takes hours, so their sizes are only shown.
    #[track_caller]
    pub(super) fn check(&self, has_defaults: bool) {
        let samples = read(&self.file);
        assert!(samples.len() >= CHECKED, "nothing was lost, but the run was too short to see what grows");
        let quarter = samples.len() / 4;
        for (column, (name, allowed)) in COLUMNS.into_iter().enumerate() {
            let percent = if name == SWINGING { 10 } else { 50 };
            let before = percentile(&samples[quarter..2 * quarter], column, percent);
            let after = percentile(&samples[3 * quarter..], column, percent);
            eprintln!("{name}: {before:.1}, later {after:.1}");
            assert!(
                after <= before * allowed || has_defaults && FILLING.contains(&name),
                "{name} grew from {before:.1} to {after:.1}"
            );
        }
    }
}

pub(super) fn percentile(samples: &[Sample], column: usize, percent: usize) -> f64 {
    let mut values: Vec<f64> = samples.iter().map(|sample| sample.values[column]).collect();
    values.sort_by(f64::total_cmp);
    values[values.len() * percent / 100]
}

pub(super) fn read(file: &Path) -> Vec<Sample> {
    let text = fs::read_to_string(file).unwrap();
    let parsed = |line: &str| {
        let mut cells = line.split(',');
        let (minutes, event) = (cells.next()?.parse().ok()?, cells.next()?.to_string());
        let values: Vec<f64> = cells.map_while(|cell| cell.parse().ok()).collect();
        Some(Sample { minutes, event, values: values.try_into().ok()? })
    };
    text.lines().filter_map(parsed).collect()
}

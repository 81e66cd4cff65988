//! Writes new keys for minutes, at full speed. Measures how long the slowest of a thousand PUTs waits while
//! memtables are flushed and tables are compacted. Meanwhile a thread appends to a file on the same disk, which shows
//! the latency of the disk itself.

use std::fs::File;
use std::io::Write;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use crate::bench::{self, Figures};
use crate::process::Cluster;
use crate::{Result, Sizes};

/// Interval between two appends: short enough for a thousand of them in each part, too long to slow the nodes.
const PACE: Duration = Duration::from_millis(10);
const VALUE_BYTES: usize = 1 << 10;

pub(crate) fn run(sizes: &Sizes) -> Result<String> {
    let cluster = Cluster::start(sizes, 3)?;
    let (end, ended) = mpsc::channel();
    let file = File::create(cluster.directory.path().join("bare-log"))?;
    let appending = thread::spawn(move || append(file, &ended));
    // The keys of a warm-up would be written again by the measurement.
    let sizes = &Sizes { warmup: "0s".into(), ..sizes.clone() };
    let mut parts = Vec::new();
    for part in 0..sizes.parts {
        // Every run begins with key 0, which is new because each part has its own bucket.
        let line = format!("--bucket part-{part:04} --seed {part} --distribution sequential --keys 1000000000");
        parts.push(bench::run(sizes, &cluster.endpoints(), &format!("--mix put --w 2 {line}"))?);
        eprintln!("{part}: p99.9 {:.1} ms", parts[part].p999_ms);
    }
    drop(end);
    let appends = appending.join().map_err(|_| "the thread that appends has panicked")??;
    Ok(table(&parts, appends, cluster.directory.path()))
}

/// Appends to the file until `ended` is closed. Returns how long each append took with its sync, in ms.
fn append(mut file: File, ended: &mpsc::Receiver<()>) -> std::io::Result<Vec<f64>> {
    let (value, mut took) = ([0x5a; VALUE_BYTES], Vec::new());
    while ended.recv_timeout(PACE) == Err(RecvTimeoutError::Timeout) {
        let began = Instant::now();
        file.write_all(&value)?;
        file.sync_data()?;
        took.push(began.elapsed().as_secs_f64() * 1e3);
    }
    Ok(took)
}

fn table(parts: &[Figures], mut appends: Vec<f64>, directory: &Path) -> String {
    let median = bench::median(parts);
    let worst = parts.iter().map(|part| part.p999_ms).fold(0.0, f64::max);
    appends.sort_by(f64::total_cmp);
    let of = |share: f64| appends.get((appends.len() as f64 * share) as usize).copied().unwrap_or_default();
    format!(
        "{} parts on {}\n\n\
         | | requests/s | p99.9 ms, median of the parts | worst part |\n|---|---|---|---|\n\
         | PUT W=2, new keys of 1 KiB | {:.0} | {:.1} | {worst:.1} |\n\n\
         | | p50 ms | p99 | p99.9 | longest |\n|---|---|---|---|---|\n\
         | one append of 1 KiB with its sync | {:.1} | {:.1} | {:.1} | {:.1} |",
        parts.len(),
        directory.display(),
        median.requests_per_second,
        median.p999_ms,
        of(0.5),
        of(0.99),
        of(0.999),
        appends.last().copied().unwrap_or_default(),
    )
}

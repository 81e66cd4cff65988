//! Measures the disks without a server, to show what the slow one adds and what it costs.

use std::fs::File;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use rustix::fs::OFlags;

use super::data::DataSet;
use super::disk::Disk;
use super::options::Options;
use crate::Result;
use crate::peers::load::Tally;
use crate::peers::table::{Cells, table};

const BLOCK_BYTES: usize = 4_096;
const BLOCKS: u64 = 16_384;
const DURATION: Duration = Duration::from_secs(1);
/// The numbers of threads that read, and that append and sync.
const CASES: [(u64, u64); 5] = [(1, 0), (32, 0), (64, 0), (0, 1), (32, 1)];
const COLUMNS: [&str; 5] = ["reads/s", "median read, ms", "p99 read, ms", "median sync, ms", "CPU µs of the slow disk"];

pub(super) fn run(options: &Options) -> Result<String> {
    let set = DataSet::empty(options)?;
    let mut lines = Vec::new();

    for &speed in &options.disks {
        let disk = Disk::mount(&set.image(0), speed)?;
        let blocks = disk.directory.join("blocks");
        std::fs::write(&blocks, vec![1; BLOCKS as usize * BLOCK_BYTES])?;
        File::open(&blocks)?.sync_all()?;

        for (readers, syncers) in CASES {
            let before = disk.usage()?;
            let (reads, syncs) = thread::scope(|scope| {
                let blocks = &blocks;
                let readers = Vec::from_iter((0..readers).map(|seed| scope.spawn(move || read(blocks, seed))));
                let syncers = Vec::from_iter((0..syncers).map(|_| scope.spawn(|| sync(&disk.directory.join("log")))));
                Result::Ok((join(readers)?, join(syncers)?))
            })?;
            let calls = reads.latencies.len() + syncs.latencies.len();

            let cells = Cells::new(format!("{}: {readers} reading, {syncers} syncing", speed.name()), 2)
                .plain((readers > 0).then(|| reads.latencies.len() as f64 / DURATION.as_secs_f64()))
                .plain((readers > 0).then(|| reads.quantile_ms(0.5)))
                .plain((readers > 0).then(|| reads.quantile_ms(0.99)))
                .plain((syncers > 0).then(|| syncs.quantile_ms(0.5)))
                .plain(Some(disk.usage()?.since(before).cpu_seconds * 1e6 / calls as f64));
            lines.push(cells);
        }
    }
    Ok(table("disk and threads", &COLUMNS, lines))
}

fn join(threads: Vec<thread::ScopedJoinHandle<'_, Result<Tally>>>) -> Result<Tally> {
    let tallies = threads.into_iter().map(|thread| thread.join().map_err(|_| "a thread has panicked")?);
    Ok(Tally::sum(tallies.collect::<Result<_>>()?))
}

fn read(path: &Path, seed: u64) -> Result<Tally> {
    let file = File::options().read(true).custom_flags(OFlags::DIRECT.bits() as i32).open(path)?;
    let mut random = SmallRng::seed_from_u64(seed);
    let mut buffer = vec![0_u8; 2 * BLOCK_BYTES];
    let aligned = buffer.as_ptr().align_offset(BLOCK_BYTES);
    let block = &mut buffer[aligned..aligned + BLOCK_BYTES];

    repeat(|| file.read_exact_at(block, random.random_range(0..BLOCKS) * BLOCK_BYTES as u64))
}

fn sync(path: &Path) -> Result<Tally> {
    let mut file = File::create(path)?;
    repeat(|| {
        std::io::Write::write_all(&mut file, &[1; BLOCK_BYTES])?;
        file.sync_data()
    })
}

fn repeat(mut call: impl FnMut() -> std::io::Result<()>) -> Result<Tally> {
    let end = Instant::now() + DURATION;
    let mut tally = Tally::default();
    while Instant::now() < end {
        let began = Instant::now();
        call()?;
        tally.latencies.push(began.elapsed());
    }
    Ok(tally)
}

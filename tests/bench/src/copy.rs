//! Copies a file on the disk of the nodes. This shows how fast data can move without a database.

use std::fs::File;
use std::io::{Read, Seek, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;
use std::time::Instant;

use rondo_metrics::cpu_time;
use rondo_platform::use_first_core;
use tempfile::tempfile_in;

use crate::{Result, Sizes};

const BLOCK_BYTES: usize = 1 << 20;

/// Data that was copied, and what that took.
pub(crate) struct Copied {
    pub(crate) bytes: u64,
    pub(crate) seconds: f64,
    /// CPU time of all processes that took part. `None` if they did other things too.
    pub(crate) cpu_seconds: Option<f64>,
}

impl Copied {
    /// Returns four cells of a table: GiB, seconds, MiB/s, and CPU seconds per GiB.
    pub(crate) fn cells(&self) -> String {
        let gib = self.bytes as f64 / f64::from(1 << 30);
        let cpu = self.cpu_seconds.map_or_else(|| "–".to_string(), |seconds| format!("{:.1}", seconds / gib));
        format!("{gib:.2} | {:.1} | {:.0} | {cpu}", self.seconds, self.mib_per_second())
    }

    pub(crate) fn mib_per_second(&self) -> f64 {
        self.bytes as f64 / f64::from(1 << 20) / self.seconds
    }
}

/// Copies a file as large as the data of `join` with one thread. A second thread only waits for the disk, so the copy
/// is as fast as the slower of core and disk.
pub(crate) fn copy_file(sizes: &Sizes) -> Result<Copied> {
    measure(sizes, |from, blocks| take(sizes, from, blocks))
}

/// The same, but the data goes through a connection, as between two nodes, and both ends share one core.
pub(crate) fn stream_file(sizes: &Sizes) -> Result<Copied> {
    measure(sizes, |mut from, blocks| {
        let port = TcpListener::bind("127.0.0.1:0")?;
        let mut to = TcpStream::connect(port.local_addr()?)?;
        let received = port.accept()?.0;
        let sending = move || {
            use_first_core()?;
            let mut block = vec![0; BLOCK_BYTES];
            (0..blocks).try_for_each(|_| from.read_exact(&mut block).and_then(|()| to.write_all(&block)))
        };
        thread::scope(|scope| {
            let sent = scope.spawn(sending);
            let taken =
                scope.spawn(|| use_first_core().map_err(Into::into).and_then(|()| take(sizes, received, blocks)));
            sent.join().map_err(|_| "the thread that sends has panicked")??;
            taken.join().map_err(|_| "the thread that receives has panicked")?
        })
    })
}

/// Makes a file, and measures what copies it.
fn measure(sizes: &Sizes, copy: impl FnOnce(File, usize) -> Result<()>) -> Result<Copied> {
    let mut from = tempfile_in(&sizes.directory)?;
    let blocks = (sizes.join_bytes() as usize).div_ceil(BLOCK_BYTES);
    // Some file systems compress what is not random.
    let mut block = vec![0; BLOCK_BYTES];
    File::open("/dev/urandom")?.read_exact(&mut block)?;
    (0..blocks).try_for_each(|_| from.write_all(&block))?;
    from.sync_all()?;
    from.rewind()?;
    let (began, cpu_before) = (Instant::now(), cpu_time());
    copy(from, blocks)?;
    Ok(Copied {
        bytes: (blocks * BLOCK_BYTES) as u64,
        seconds: began.elapsed().as_secs_f64(),
        cpu_seconds: Some((cpu_time() - cpu_before).as_secs_f64()),
    })
}

/// Writes all blocks to a new file, durably.
fn take(sizes: &Sizes, mut from: impl Read, blocks: usize) -> Result<()> {
    let mut to = tempfile_in(&sizes.directory)?;
    let (disk, mut block) = (to.try_clone()?, vec![0; BLOCK_BYTES]);
    let (written, due) = mpsc::sync_channel(1);
    let syncing = thread::spawn(move || due.iter().try_for_each(|()| disk.sync_data()));
    for _ in 0..blocks {
        from.read_exact(&mut block)?;
        to.write_all(&block)?;
        // The channel is full if a sync is due and has not begun. That one includes this block.
        let _ = written.try_send(());
    }
    drop(written);
    Ok(syncing.join().map_err(|_| "the thread that syncs has panicked")??)
}

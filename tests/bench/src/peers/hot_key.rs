//! Jobs that must count exactly once: each transaction creates a key for each of its jobs, and adds to a counter that all share.
//!
//! Only Rondo is measured, because etcd cannot add.

use std::cell::Cell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use rondo_client::{BatchLine, Client, ErrorKind, Json};
use tokio::task::JoinSet;

use super::load::block_on;
use super::table::{Cells, table};
use super::transfers::median;
use crate::process::Cluster;
use crate::sizes::duration;
use crate::{Result, Sizes};

const BUCKET: &str = "jobs";
const COUNTER: &str = "count";
/// Each has a row.
const JOBS_PER_TRANSACTION: [u64; 2] = [1, 20];

/// What all clients share, over all runs.
struct Jobs {
    db: Client,
    begun: Cell<u64>,
    /// The jobs of transactions that have failed.
    failed: Cell<u64>,
}

/// Returns the table. It fails if the counter does not agree with the answers.
pub(super) fn run(sizes: &Sizes) -> Result<String> {
    let (warmup, time) = (duration(&sizes.warmup)?, duration(&sizes.duration)?);
    let cluster = Cluster::start(sizes, 3)?;
    cluster.rondo(&["bucket", "set", BUCKET, "mode=linearizable"])?;
    block_on(async {
        let db = Client::new(&cluster.endpoints())?;
        let jobs = Rc::new(Jobs { db, begun: Cell::new(0), failed: Cell::new(0) });
        let mut lines = Vec::new();
        for width in JOBS_PER_TRANSACTION {
            let mut rates = Vec::new();
            for round in 1..=sizes.rounds {
                eprintln!("one hot key, {width} in each transaction, round {round} of {}", sizes.rounds);
                load(&jobs, sizes.connections, width, warmup).await?;
                rates.push(load(&jobs, sizes.connections, width, time).await? as f64 / time.as_secs_f64());
            }
            lines.push(Cells::new(format!("jobs/s, {width} in each transaction"), 0).plain(Some(median(rates))));
        }
        jobs.check_counter().await?;
        lines.push(Cells::new("failed jobs, in all runs", 0).plain(Some(jobs.failed.get() as f64)));
        Ok(table("a new key for each job, and an addition to one hot key", &["Rondo"], lines))
    })
}

/// Returns the number of jobs that were completed within the time. Each transaction has `width` jobs.
async fn load(jobs: &Rc<Jobs>, connections: u16, width: u64, time: Duration) -> Result<u64> {
    let (end, mut clients) = (Instant::now() + time, JoinSet::new());
    for _ in 0..connections {
        clients.spawn_local(jobs.clone().work_until(end, width));
    }
    clients.join_all().await.into_iter().sum()
}

impl Jobs {
    async fn work_until(self: Rc<Self>, end: Instant, width: u64) -> Result<u64> {
        let mut completed = 0;
        while Instant::now() < end {
            let first = self.begun.replace(self.begun.get() + width);
            let create = |job| BatchLine::from(self.db.put(BUCKET, &format!("job-{job:012}"), Json(true)).if_absent());
            let count = self.db.add(BUCKET, COUNTER, width as i64).into();
            match self.db.transaction((first..first + width).map(create).chain([count])).await {
                Ok(_) if Instant::now() <= end => completed += width,
                Ok(_) => {}
                // A timeout behind the busy key is a result of the measurement, and must not end it.
                Err(error) if error.kind() == ErrorKind::Unavailable => {
                    eprintln!("job {first} has failed: {error}");
                    self.failed.set(self.failed.get() + width);
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(completed)
    }

    /// A job that has failed may have counted.
    async fn check_counter(&self) -> Result<()> {
        let counted: u64 = self.db.get(BUCKET, COUNTER).await?.json()?.unwrap_or(0);
        let (begun, failed) = (self.begun.get(), self.failed.get());
        if (begun - failed..=begun).contains(&counted) {
            return Ok(());
        }
        Err(format!("the counter is {counted} after {begun} jobs, of which {failed} have failed").into())
    }
}

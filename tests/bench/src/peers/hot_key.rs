//! Jobs that must count exactly once: each transaction creates a key for its job, and adds 1 to a counter that all share.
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

/// What all clients share, over all runs.
struct Jobs {
    db: Client,
    begun: Cell<u64>,
    failed: Cell<u64>,
}

/// Returns the table. It fails if the counter does not agree with the answers.
pub(super) fn run(sizes: &Sizes) -> Result<String> {
    let (warmup, time) = (duration(&sizes.warmup)?, duration(&sizes.duration)?);
    let cluster = Cluster::start(sizes, 3)?;
    cluster.rondo(&["bucket", "set", BUCKET, "mode=linearizable"])?;
    block_on(async {
        let db = Client::new(&cluster.endpoints())?;
        let (jobs, mut rates) = (Rc::new(Jobs { db, begun: Cell::new(0), failed: Cell::new(0) }), Vec::new());
        for round in 1..=sizes.rounds {
            eprintln!("one hot key, round {round} of {}", sizes.rounds);
            load(&jobs, sizes.connections, warmup).await?;
            rates.push(f64::from(load(&jobs, sizes.connections, time).await?) / time.as_secs_f64());
        }
        jobs.check_counter().await?;
        let lines = [("completed/s", median(rates)), ("failed, in all runs", jobs.failed.get() as f64)];
        let lines = lines.map(|(name, figure)| Cells::new(name, 0).plain(Some(figure)));
        Ok(table("a new key, and an addition to one hot key", &["Rondo"], lines))
    })
}

/// Returns the number of jobs that were completed within the time.
async fn load(jobs: &Rc<Jobs>, connections: u16, time: Duration) -> Result<u32> {
    let (end, mut clients) = (Instant::now() + time, JoinSet::new());
    for _ in 0..connections {
        clients.spawn_local(jobs.clone().work_until(end));
    }
    clients.join_all().await.into_iter().sum()
}

impl Jobs {
    async fn work_until(self: Rc<Self>, end: Instant) -> Result<u32> {
        let mut completed = 0;
        while Instant::now() < end {
            let job = format!("job-{:012}", self.begun.replace(self.begun.get() + 1));
            let lines: [BatchLine; 2] =
                [self.db.put(BUCKET, &job, Json(true)).if_absent().into(), self.db.add(BUCKET, COUNTER, 1).into()];
            match self.db.transaction(lines).await {
                Ok(_) => completed += u32::from(Instant::now() <= end),
                // A timeout behind the busy key is a result of the measurement, and must not end it.
                Err(error) if error.kind() == ErrorKind::Unavailable => {
                    eprintln!("{job} has failed: {error}");
                    self.failed.set(self.failed.get() + 1);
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

//! The load generator of `rondo bench`: starts the threads of one *run*, and collects their results.
//!
//! Each thread has its own runtime and a share of the *clients* (`client.rs`), each of which sends one request at a
//! time. In a *closed loop*, a client sends its next request as soon as it has a response. In an *open loop*
//! (`--rate`), one more thread releases the requests at fixed times.
//!
//! The clock starts only when all threads have opened their connections, so that connecting is not measured.

mod client;

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rondo_client::Endpoint;
use tokio::sync::{oneshot, watch};
use tokio::task::LocalSet;

use self::client::Client;
use super::mix::Operation;
use super::open_loop::OpenLoop;
use super::requests::{IdleSeries, Workload};
use super::tally::Tally;
use crate::terminal::failure::Failure;

/// The lower bound on a run's duration when its progress is computed. It avoids a division by 0.
const PROGRESS_SECONDS_MIN: f64 = 1e-3;

/// When a run ends.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Until {
    Elapsed(Duration),
    Requests(u64),
}

/// The parameters of a run.
#[derive(Debug)]
pub(crate) struct RunPlan {
    /// Which requests to send.
    pub(crate) workload: Arc<Workload>,

    /// The nodes over which the clients are spread, unless the workload routes each request to a replica.
    pub(crate) targets: Vec<Target>,

    /// The number of clients.
    pub(crate) connections: usize,

    pub(crate) threads: usize,
    pub(crate) timeout: Duration,
    pub(crate) until: Until,

    /// The requests per second of an open loop. `None` for a closed loop.
    pub(crate) rate: Option<u32>,

    pub(crate) seed: u64,
    pub(crate) expected: ExpectedStatuses,

    /// The number of retries in the whole run, for requests without a response or with status 429 or 503.
    pub(crate) retries: i64,
}

impl RunPlan {
    /// Returns the schedule of the requests, or `None` for a closed loop.
    fn open_loop(&self) -> Option<Arc<OpenLoop>> {
        let rate = self.rate?;
        let count = match self.until {
            Until::Elapsed(time) => (time.as_secs_f64() * f64::from(rate)) as u64,
            Until::Requests(count) => count,
        };

        Some(OpenLoop::new(rate, count.max(1)))
    }
}

/// A node that receives requests.
#[derive(Clone, Debug)]
pub(crate) struct Target {
    pub(crate) endpoint: Endpoint,
    pub(crate) address: SocketAddr,
}

/// The statuses that are expected in addition to success.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExpectedStatuses {
    /// A GET may find no value (404), because not all keys were written.
    pub(crate) missing_keys: bool,

    /// A GET may find siblings (409), because clients write the same keys concurrently.
    pub(crate) siblings: bool,
}

impl ExpectedStatuses {
    pub(crate) fn includes(self, operation: Operation, status: u16) -> bool {
        match (operation, status) {
            (Operation::Put | Operation::Patch, 200 | 201 | 204) => true,
            (Operation::Get | Operation::Add | Operation::List, 200) => true,
            (Operation::Get, 404) => self.missing_keys,
            (Operation::Get, 409) => self.siblings,
            _ => false,
        }
    }
}

/// A run that has started.
#[derive(Debug)]
pub(crate) struct RunningLoad {
    progress: RunProgress,

    /// Each thread sends its *tally*, the counts and latencies of its requests, here when it ends.
    tallies: Vec<oneshot::Receiver<Tally>>,

    /// In an open loop, receives the number of requests that were due but never started, because no client was free.
    not_started: Option<oneshot::Receiver<u64>>,
}

/// The results of a run.
#[derive(Debug)]
pub(crate) struct FinishedRun {
    pub(crate) tally: Tally,

    /// The time from the start of the run until its last request ended.
    pub(crate) elapsed: Duration,
}

impl RunningLoad {
    /// Returns a view of the progress that can be used while `finish` waits.
    pub(crate) fn progress(&self) -> RunProgress {
        self.progress.clone()
    }

    /// Waits until all requests have finished.
    pub(crate) async fn finish(self) -> Result<FinishedRun, Failure> {
        let mut tally = Tally::new();
        for receiver in self.tallies {
            let thread_tally = receiver.await.map_err(|_| thread_failed())?;
            tally.add(thread_tally);
        }

        if let Some(receiver) = self.not_started {
            tally.not_started = receiver.await.map_err(|_| thread_failed())?;
        }

        Ok(FinishedRun { tally, elapsed: self.progress.begin.elapsed() })
    }
}

/// A view of the progress of a run.
#[derive(Clone, Debug)]
pub(crate) struct RunProgress {
    shared: Arc<SharedRun>,
    begin: Instant,
}

impl RunProgress {
    pub(crate) fn finished_requests(&self) -> u64 {
        self.shared.finished_requests.load(Ordering::Relaxed)
    }

    /// Returns the finished part of the run, from 0 to 1.
    pub(crate) fn finished_fraction(&self) -> f64 {
        match self.shared.plan.until {
            Until::Elapsed(time) => {
                let total_seconds = time.as_secs_f64().max(PROGRESS_SECONDS_MIN);
                (self.begin.elapsed().as_secs_f64() / total_seconds).min(1.0)
            }
            Until::Requests(count) => self.finished_requests() as f64 / count as f64,
        }
    }
}

/// The state that the threads of a run share.
#[derive(Debug)]
struct SharedRun {
    plan: RunPlan,
    open_loop: Option<Arc<OpenLoop>>,

    /// The number of the next request in a closed loop.
    next_number: AtomicU64,

    finished_requests: AtomicU64,

    /// Every failed attempt subtracts 1, so this can become negative.
    retries_left: AtomicI64,

    /// The sources of idempotency keys (*series*) that no write is using. A client borrows one for each request.
    idle_series: IdleSeries,
}

/// A request that a client should send now.
struct NextRequest {
    /// The number of the request in the run, counted from 0.
    number: u64,

    /// When the request was due. Only in an open loop.
    due: Option<Instant>,
}

impl SharedRun {
    fn new(plan: RunPlan) -> Self {
        Self {
            open_loop: plan.open_loop(),
            next_number: AtomicU64::new(0),
            finished_requests: AtomicU64::new(0),
            retries_left: AtomicI64::new(plan.retries),
            idle_series: IdleSeries::new(),
            plan,
        }
    }

    /// Assigns the next request to the calling client, in an open loop once it is due. Returns `None` at the end of the
    /// run, which started at `begin`.
    async fn next_request(&self, begin: Instant) -> Option<NextRequest> {
        if let Some(open_loop) = &self.open_loop {
            let number = open_loop.next().await?;
            return Some(NextRequest { number, due: Some(begin + open_loop.offset(number)) });
        }

        if let Until::Elapsed(time) = self.plan.until
            && begin.elapsed() >= time
        {
            return None;
        }

        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        if let Until::Requests(count) = self.plan.until
            && number >= count
        {
            return None;
        }

        Some(NextRequest { number, due: None })
    }

    /// Uses up one of the run's retries. Returns false if none is left.
    fn take_retry(&self) -> bool {
        self.retries_left.fetch_sub(1, Ordering::Relaxed) > 0
    }

    /// Returns true if a request that ends this long after the start of the run counts for the throughput.
    fn is_in_time(&self, elapsed: Duration) -> bool {
        match self.plan.until {
            Until::Elapsed(time) => elapsed <= time,
            Until::Requests(_) => true,
        }
    }
}

/// Opens all connections and starts the run.
pub(crate) async fn start(plan: RunPlan) -> Result<RunningLoad, Failure> {
    let shared = Arc::new(SharedRun::new(plan));
    let (begin_sender, begin_receiver) = watch::channel(None);

    let mut connected = Vec::new();
    let mut tallies = Vec::new();
    for thread in 0..shared.plan.threads {
        let (connected_sender, connected_receiver) = oneshot::channel();
        let load_thread =
            LoadThread { shared: shared.clone(), thread, connected: connected_sender, begin: begin_receiver.clone() };

        tallies.push(load_thread.spawn()?);
        connected.push(connected_receiver);
    }

    // If a thread has failed, `finish` reports it.
    for receiver in connected {
        let _ = receiver.await;
    }

    let begin = Instant::now();
    begin_sender.send_replace(Some(begin));

    let not_started = match &shared.open_loop {
        Some(open_loop) => Some(spawn_schedule(open_loop.clone(), begin, shared.plan.timeout)?),
        None => None,
    };
    Ok(RunningLoad { progress: RunProgress { shared, begin }, tallies, not_started })
}

/// Starts the thread that releases the requests of an open loop. It sends the number of those that never started.
fn spawn_schedule(
    open_loop: Arc<OpenLoop>,
    begin: Instant,
    timeout: Duration,
) -> Result<oneshot::Receiver<u64>, Failure> {
    let (sender, receiver) = oneshot::channel();

    let spawned = std::thread::Builder::new().name("pace".into()).spawn(move || {
        let not_started = open_loop.run_schedule(begin, timeout);

        // This fails only if the run has already failed, and then the number is not needed.
        let _ = sender.send(not_started);
    });

    spawned.map_err(cannot_start_thread)?;
    Ok(receiver)
}

/// A thread that runs some of the clients.
struct LoadThread {
    shared: Arc<SharedRun>,

    /// The number of the thread, counted from 0. The clients are dealt out to the threads in turn.
    thread: usize,

    /// Tells `start` that this thread has opened its connections.
    connected: oneshot::Sender<()>,

    /// Receives the start time of the run, once all threads are connected.
    begin: watch::Receiver<Option<Instant>>,
}

impl LoadThread {
    /// Starts the thread, and returns the receiver of its results.
    fn spawn(self) -> Result<oneshot::Receiver<Tally>, Failure> {
        let (sender, receiver) = oneshot::channel();
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(cannot_start_thread)?;

        let thread = self.thread;
        let spawned = std::thread::Builder::new().name(format!("load-{thread}")).spawn(move || {
            let tasks = LocalSet::new();
            let tally = tasks.block_on(&runtime, self.run());

            // This fails only if the run has already failed, and then the result is not needed.
            let _ = sender.send(tally);
        });

        spawned.map_err(cannot_start_thread)?;
        Ok(receiver)
    }

    async fn run(mut self) -> Tally {
        let plan = &self.shared.plan;
        let tally = Rc::new(RefCell::new(Tally::new()));

        let mut clients = Vec::new();
        for number in (self.thread..plan.connections).step_by(plan.threads) {
            let mut client = Client::new(self.shared.clone(), number, tally.clone());
            client.connect().await;
            clients.push(client);
        }
        let _ = self.connected.send(());

        // No start time arrives if `start` has failed.
        let begin = self.begin.wait_for(Option::is_some).await.ok().and_then(|begin| *begin);
        let Some(begin) = begin else { return Tally::new() };

        let tasks: Vec<_> = clients.into_iter().map(|client| tokio::task::spawn_local(client.run(begin))).collect();
        for task in tasks {
            let _ = task.await;
        }

        tally.replace(Tally::new())
    }
}

fn thread_failed() -> Failure {
    Failure::Failed("a load generator thread failed".into())
}

fn cannot_start_thread(error: std::io::Error) -> Failure {
    Failure::Failed(format!("a load generator thread cannot be started: {error}"))
}

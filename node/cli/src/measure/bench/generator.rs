//! Sends requests over many connections, one at a time on each: in a closed loop, or in an open loop at a fixed rate.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use rand::SeedableRng;
use rand::rngs::SmallRng;
use rondo_client::Endpoint;
use tokio::sync::{oneshot, watch};
use tokio::task::LocalSet;

use super::connection::{Connection, NoAnswer, ReadResponse};
use super::mix::Operation;
use super::open_loop::OpenLoop;
use super::requests::{IdleSeries, Recipe, Requests};
use super::tally::{Done, Tally};
use crate::terminal::failure::Failure;

/// Pause before a failed connection is opened again, so that a dead node does not take CPU time from the others.
const RECONNECT: Duration = Duration::from_millis(10);

/// Pause before a request is repeated. A node with a short failure is back by then, or known to be down.
const REPEAT: Duration = Duration::from_millis(200);

/// The end of a run.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Until {
    Elapsed(Duration),
    Requests(u64),
}

/// Parameters of a run.
#[derive(Debug)]
pub(crate) struct Run {
    pub(crate) recipe: Arc<Recipe>,
    pub(crate) targets: Vec<Target>,
    pub(crate) connections: usize,
    pub(crate) threads: usize,
    pub(crate) timeout: Duration,
    pub(crate) until: Until,
    /// Requests per second of an open loop. `None` is a closed loop, in which each connection waits for its response.
    pub(crate) rate: Option<u32>,
    pub(crate) seed: u64,
    pub(crate) expected: Expected,
    /// Number of repeats in the whole run, for requests without a response or with status 429 or 503.
    pub(crate) repeats: i64,
}

impl Run {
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

/// Statuses that are expected in addition to success.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expected {
    /// A GET may find no value, because not all keys were written.
    pub(crate) missing: bool,
    /// A GET may find siblings, because connections write the same keys concurrently.
    pub(crate) siblings: bool,
}

impl Expected {
    pub(crate) fn has(self, operation: Operation, status: u16) -> bool {
        match (operation, status) {
            (Operation::Put | Operation::Patch, 200 | 201 | 204)
            | (Operation::Get | Operation::Add | Operation::List, 200) => true,
            (Operation::Get, 404) => self.missing,
            (Operation::Get, 409) => self.siblings,
            _ => false,
        }
    }
}

/// A run that has started.
#[derive(Debug)]
pub(crate) struct Running {
    view: View,
    ends: Vec<oneshot::Receiver<Tally>>,
    /// Receives the number of requests that were due and never started.
    not_begun: Option<oneshot::Receiver<u64>>,
}

/// The progress of a run.
#[derive(Clone, Debug)]
pub(crate) struct View {
    shared: Arc<Shared>,
    begin: Instant,
}

/// State that the threads of a run share.
#[derive(Debug)]
struct Shared {
    run: Run,
    open_loop: Option<Arc<OpenLoop>>,
    issued: AtomicU64,
    done: AtomicU64,
    /// Number of repeats that are left.
    repeats: AtomicI64,
    series: IdleSeries,
}

impl View {
    /// Returns the number of finished requests.
    pub(crate) fn done(&self) -> u64 {
        self.shared.done.load(Ordering::Relaxed)
    }

    /// Returns the finished part of the run, from 0 to 1.
    pub(crate) fn share(&self) -> f64 {
        match self.shared.run.until {
            Until::Elapsed(time) => (self.begin.elapsed().as_secs_f64() / time.as_secs_f64().max(1e-3)).min(1.0),
            Until::Requests(count) => self.done() as f64 / count as f64,
        }
    }
}

impl Running {
    /// Returns a view of the progress that can be used while `finish` waits.
    pub(crate) fn view(&self) -> View {
        self.view.clone()
    }

    /// Waits until all requests have finished. Returns the results and the time since the start.
    pub(crate) async fn finish(self) -> Result<(Tally, Duration), Failure> {
        let mut all = Tally::new();
        for end in self.ends {
            all.add(end.await.map_err(|_| gone())?);
        }
        if let Some(not_begun) = self.not_begun {
            all.not_begun = not_begun.await.map_err(|_| gone())?;
        }
        Ok((all, self.view.begin.elapsed()))
    }
}

fn gone() -> Failure {
    Failure::Failed("a load generator thread failed".into())
}

fn not_started(error: std::io::Error) -> Failure {
    Failure::Failed(format!("a load generator thread cannot be started: {error}"))
}

/// Opens all connections and starts the run.
pub(crate) async fn start(run: Run) -> Result<Running, Failure> {
    let open_loop = run.open_loop();
    let (issued, done, repeats) = (AtomicU64::new(0), AtomicU64::new(0), AtomicI64::new(run.repeats));
    let shared = Arc::new(Shared { run, open_loop, issued, done, repeats, series: IdleSeries::new() });
    let (begin_sender, begin) = watch::channel(None);
    let (mut opened, mut ends) = (Vec::new(), Vec::new());
    for thread in 0..shared.run.threads {
        let (opened_sender, opened_receiver) = oneshot::channel();
        let (end_sender, end) = oneshot::channel();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(not_started)?;
        let (shared, begin) = (shared.clone(), begin.clone());
        let work = move || {
            let tasks = LocalSet::new();
            let tally = tasks.block_on(&runtime, work(shared, thread, opened_sender, begin));
            // This fails only if the run has already failed, and then the result is not needed.
            let _ = end_sender.send(tally);
        };
        std::thread::Builder::new().name(format!("load-{thread}")).spawn(work).map_err(not_started)?;
        opened.push(opened_receiver);
        ends.push(end);
    }
    for opened in opened {
        let _ = opened.await;
    }
    let begin = Instant::now();
    begin_sender.send_replace(Some(begin));
    let not_begun =
        shared.open_loop.clone().map(|open_loop| start_open_loop(open_loop, begin, shared.run.timeout)).transpose()?;
    Ok(Running { view: View { shared, begin }, ends, not_begun })
}

fn start_open_loop(
    open_loop: Arc<OpenLoop>,
    begin: Instant,
    patience: Duration,
) -> Result<oneshot::Receiver<u64>, Failure> {
    let (sender, not_begun) = oneshot::channel();
    let keep = move || {
        // This fails only if the run has already failed, and then the number is not needed.
        let _ = sender.send(open_loop.keep(begin, patience));
    };
    std::thread::Builder::new().name("pace".into()).spawn(keep).map_err(not_started)?;
    Ok(not_begun)
}

/// Runs one thread, which has every `threads`-th connection.
async fn work(
    shared: Arc<Shared>,
    thread: usize,
    opened: oneshot::Sender<()>,
    mut begin: watch::Receiver<Option<Instant>>,
) -> Tally {
    let tally = Rc::new(RefCell::new(Tally::new()));
    let mut clients = Vec::new();
    for number in (thread..shared.run.connections).step_by(shared.run.threads) {
        let mut client = Client::new(shared.clone(), number, tally.clone());
        // The first request opens a failed connection again, and counts the failure if it persists.
        for way in &mut client.ways {
            let _ = way.connection.open().await;
        }
        clients.push(client);
    }
    let _ = opened.send(());
    let Some(begin) = begin.wait_for(Option::is_some).await.ok().and_then(|begin| *begin) else { return Tally::new() };
    let tasks: Vec<_> = clients.into_iter().map(|client| tokio::task::spawn_local(client.work(begin))).collect();
    for task in tasks {
        let _ = task.await;
    }
    tally.replace(Tally::new())
}

/// A connection with the requests for its node.
struct Way {
    endpoint: Endpoint,
    requests: Requests,
    built_at: Instant,
    connection: Connection,
}

impl Way {
    /// Builds the constant parts of the requests again from time to time, because the token file may have been replaced.
    fn refresh(&mut self, recipe: &Recipe, now: Instant) {
        if now - self.built_at >= Duration::from_secs(1) {
            (self.requests, self.built_at) = (Requests::new(recipe, &self.endpoint), now);
        }
    }
}

/// Sends one request at a time.
struct Client {
    shared: Arc<Shared>,
    /// One for each target of the routes, or a single one without routes.
    ways: Vec<Way>,
    random: SmallRng,
    tally: Rc<RefCell<Tally>>,
}

impl Client {
    fn new(shared: Arc<Shared>, number: usize, tally: Rc<RefCell<Tally>>) -> Self {
        let run = &shared.run;
        let own = std::slice::from_ref(&run.targets[number % run.targets.len()]);
        let way = |target: &Target| Way {
            endpoint: target.endpoint.clone(),
            requests: Requests::new(&run.recipe, &target.endpoint),
            built_at: Instant::now(),
            connection: Connection::new(&target.endpoint, target.address, run.timeout),
        };
        Self {
            ways: run.recipe.routes.as_ref().map_or(own, |routes| &routes.targets).iter().map(way).collect(),
            random: SmallRng::seed_from_u64(run.seed.wrapping_add(number as u64)),
            shared,
            tally,
        }
    }

    async fn work(mut self, begin: Instant) {
        let (mut key, mut request) = (Vec::new(), Vec::new());
        while let Some((number, due)) = self.shared.next(begin).await {
            let recipe = &self.shared.run.recipe;
            key.clear();
            recipe.keys.write(recipe.keys.pick(number, &mut self.random), &mut key);
            let way = recipe.routes.as_ref().map_or(0, |routes| routes.target_of(&recipe.bucket, &key));
            let mut series = recipe.has_idempotency_keys.then(|| self.shared.series.take(&key));
            let operation =
                self.ways[way].requests.write(recipe, &key, series.as_mut(), &mut self.random, &mut request);
            let started = Instant::now();
            let due = due.unwrap_or(started);
            let result = self.exchange(way, &request).await;
            let ended = Instant::now();
            series.into_iter().for_each(|series| self.shared.series.give_back(&key, series));
            self.ways[way].refresh(&self.shared.run.recipe, ended);
            let done = Done {
                operation,
                sent_bytes: request.len(),
                result,
                latency: ended - due,
                lag: started - due,
                in_time: self.shared.in_time(ended - begin),
            };
            self.record(way, done);
            if result == Err(NoAnswer::Connect) {
                tokio::time::sleep(RECONNECT).await;
            }
        }
    }

    async fn exchange(&mut self, way: usize, request: &[u8]) -> Result<ReadResponse, NoAnswer> {
        loop {
            let result = self.ways[way].connection.exchange(request).await;
            let stands = result.is_ok_and(|taken| !matches!(taken.status, 429 | 503));
            if stands || self.shared.repeats.fetch_sub(1, Ordering::Relaxed) <= 0 {
                return result;
            }
            tokio::time::sleep(REPEAT).await;
        }
    }

    fn record(&mut self, way: usize, done: Done) {
        self.shared.done.fetch_add(1, Ordering::Relaxed);
        let mut tally = self.tally.borrow_mut();
        tally.record(done);
        let Ok(taken) = done.result else { return };
        if tally.complaint.is_none() && !self.shared.run.expected.has(done.operation, taken.status) {
            let (operation, body) = (done.operation.name(), self.ways[way].connection.excerpt());
            tally.complaint = Some(format!("{operation} returned {}: {body}", taken.status));
        }
    }
}

impl Shared {
    /// Returns the number of the next request, and its due time in an open loop. Returns `None` at the end of the run.
    async fn next(&self, begin: Instant) -> Option<(u64, Option<Instant>)> {
        if let Some(open_loop) = &self.open_loop {
            let number = open_loop.next().await?;
            return Some((number, Some(begin + open_loop.offset(number))));
        }
        let over = matches!(self.run.until, Until::Elapsed(time) if begin.elapsed() >= time);
        let number = (!over).then(|| self.issued.fetch_add(1, Ordering::Relaxed))?;
        let left = !matches!(self.run.until, Until::Requests(count) if number >= count);
        left.then_some((number, None))
    }

    fn in_time(&self, elapsed: Duration) -> bool {
        match self.run.until {
            Until::Elapsed(time) => elapsed <= time,
            Until::Requests(_) => true,
        }
    }
}

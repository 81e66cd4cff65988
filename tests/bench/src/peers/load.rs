//! The load generator for other systems. It does what `rondo bench` does: one thread, as many requests in flight, the
//! same keys and values.

use std::marker::PhantomData;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::rc::Rc;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};
use rand_distr::Zipf;
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::task::{JoinSet, LocalSet};

use crate::bench::Figures;
use crate::process::Running;
use crate::sizes::duration;
use crate::{Result, Sizes};

pub(crate) const VALUE_BYTES: usize = 1024;
/// Values are parts of this many random bytes.
const POOL_BYTES: usize = 1 << 20;
/// A system that has not finished a run after this time hangs.
const OVERTIME_MAX: Duration = Duration::from_secs(60);
/// A preload may take as long as it would at this many keys a second.
const PRELOAD_RATE_MIN: u64 = 500;

/// Which copy may answer a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Read {
    AnyCopy,
    /// One that has every acknowledged write, at least while nothing fails.
    Latest,
}

/// What a run does.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Workload {
    pub(crate) put_percent: u32,
    pub(crate) read: Read,
    /// The exponent of the keys' popularity. `None`: all are used equally.
    pub(crate) zipf: Option<f64>,
}

impl Workload {
    pub(crate) const GET: Self = Self { put_percent: 0, read: Read::Latest, zipf: None };
    pub(crate) const PUT: Self = Self { put_percent: 100, ..Self::GET };
}

/// How a run sends its workload.
#[derive(Clone, Copy)]
pub(crate) struct Plan {
    pub(crate) workload: Workload,
    pub(crate) keys: u64,
    pub(crate) connections: u16,
    /// `None`: each key is used once.
    pub(crate) duration: Option<Duration>,
    /// Requests a second on a fixed schedule, with latencies that count from when they were due. `None`: at full speed.
    pub(crate) rate: Option<u32>,
    /// Runs with the same seed use the same keys in the same order.
    pub(crate) seed: u64,
    /// How many requests of one connection may fail before the run does.
    pub(crate) failures_max: u64,
}

impl Plan {
    /// Uses each key once, at full speed.
    pub(crate) fn new(workload: Workload, keys: u64, connections: u16) -> Self {
        Self { workload, keys, connections, duration: None, rate: None, seed: 0, failures_max: 0 }
    }
}

/// The requests of a run.
#[derive(Default)]
pub(crate) struct Tally {
    /// Those of the successful requests. In the result of a run, they are sorted.
    pub(crate) latencies: Vec<Duration>,
    pub(crate) failures: u64,
}

impl Tally {
    pub(crate) fn sum(parts: Vec<Self>) -> Self {
        let failures = parts.iter().map(|part| part.failures).sum();
        let mut latencies = Vec::from_iter(parts.into_iter().flat_map(|part| part.latencies));
        latencies.sort_unstable();
        Self { latencies, failures }
    }

    pub(crate) fn quantile_ms(&self, share: f64) -> f64 {
        self.latencies.get((self.latencies.len() as f64 * share) as usize).map_or(0.0, Duration::as_secs_f64) * 1e3
    }
}

/// A connection to one system, in its own protocol.
pub(crate) trait Protocol: Sized + 'static {
    /// The program of a server.
    const PROGRAM: &str;

    /// Starts three servers and waits until they take writes. Returns them, and the addresses for clients.
    fn start(sizes: &Sizes, directory: &Path) -> Result<(Vec<Running>, Vec<SocketAddr>)>;

    async fn open(stream: TcpStream) -> Result<Self>;

    /// Another handle of this connection, if the system's clients send concurrent requests on one.
    fn share(&self) -> Option<Self> {
        None
    }

    /// Fails unless the response is large enough to hold a value.
    async fn get(&mut self, key: &str, read: Read) -> Result<()>;

    /// Returns once two servers have synced the value.
    async fn put(&mut self, key: &str, value: &[u8]) -> Result<()>;
}

/// The running servers of one system. They end when this is dropped.
pub(crate) struct Servers<P> {
    pub(crate) version: String,
    running: Vec<Running>,
    clients: Vec<SocketAddr>,
    protocol: PhantomData<P>,
}

impl<P: Protocol> Servers<P> {
    /// Starts the servers and stores every key once.
    pub(crate) fn start(sizes: &Sizes, directory: &Path) -> Result<Self> {
        let output = Command::new(P::PROGRAM).arg("--version").output();
        let output = output.map_err(|error| format!("{} must be installed and in PATH: {error}", P::PROGRAM))?;
        let version = String::from_utf8_lossy(&output.stdout).lines().next().unwrap_or_default().to_owned();
        let (running, clients) = P::start(sizes, directory).map_err(|error| format!("{version}: {error}"))?;
        let servers = Self { version, running, clients, protocol: PhantomData };
        servers.load(Plan::new(Workload::PUT, sizes.keys, sizes.connections))?;
        Ok(servers)
    }

    /// The addresses for clients.
    pub(crate) fn clients(&self) -> &[SocketAddr] {
        &self.clients
    }

    /// Returns the CPU time that all servers have used since their start, in seconds.
    pub(crate) fn cpu_seconds(&self) -> Result<f64> {
        self.running.iter().map(Running::cpu_seconds).sum()
    }

    pub(crate) fn run(&self, sizes: &Sizes, workload: Workload) -> Result<Figures> {
        let lasting = |time| Plan { duration: Some(time), ..Plan::new(workload, sizes.keys, sizes.connections) };
        self.load(lasting(duration(&sizes.warmup)?))?;
        let (cpu, begin) = (self.cpu_seconds()?, Instant::now());
        let tally = self.load(lasting(duration(&sizes.duration)?))?;
        let (elapsed, cpu) = (begin.elapsed().as_secs_f64(), self.cpu_seconds()? - cpu);
        let count = tally.latencies.len().max(1) as f64;
        Ok(Figures {
            requests_per_second: count / elapsed,
            cpu_us: cpu * 1e6 / count,
            p99_ms: tally.quantile_ms(0.99),
            p999_ms: tally.quantile_ms(0.999),
        })
    }

    pub(crate) fn load(&self, plan: Plan) -> Result<Tally> {
        let mut pool = vec![0; POOL_BYTES];
        SmallRng::seed_from_u64(1).fill_bytes(&mut pool);
        let run = Rc::new(Run { plan, pool });
        let all = async {
            let (mut opened, mut connections) = (Vec::<P>::new(), JoinSet::new());
            for (number, address) in self.clients.iter().cycle().take(plan.connections.into()).enumerate() {
                let shared = opened.get(number % self.clients.len()).and_then(P::share);
                opened.push(if let Some(shared) = shared { shared } else { connect(*address).await? });
            }
            for (number, connection) in (0..).zip(opened) {
                connections.spawn_local(run.clone().send(number, connection));
            }
            let limit = plan.duration.unwrap_or(Duration::from_secs(plan.keys / PRELOAD_RATE_MIN)) + OVERTIME_MAX;
            tokio::time::timeout(limit, connections.join_all()).await?.into_iter().collect::<Result<Vec<_>>>()
        };
        Ok(Tally::sum(block_on(all).map_err(|error| format!("{}: {error}", P::PROGRAM))?))
    }
}

/// What the connections of a run share.
struct Run {
    plan: Plan,
    pool: Vec<u8>,
}

impl Run {
    async fn send<P: Protocol>(self: Rc<Self>, number: u64, mut connection: P) -> Result<Tally> {
        let Plan { workload, keys, connections, duration, rate, seed, failures_max } = self.plan;
        let zipf = workload.zipf.map(|exponent| Zipf::new(keys as f64, exponent)).transpose()?;
        let mut random = SmallRng::seed_from_u64((seed << u16::BITS) + number);
        let (mut tally, begin) = (Tally::default(), Instant::now());
        for next in (number..).step_by(connections.into()) {
            let due = rate.map_or_else(Instant::now, |rate| begin + Duration::from_secs(next) / rate);
            let key = match (duration, zipf) {
                (None, _) if next >= keys => break,
                (None, _) => next,
                (Some(duration), _) if due.max(Instant::now()) - begin >= duration => break,
                (Some(_), Some(zipf)) => (random.sample(zipf) as u64).clamp(1, keys) - 1,
                (Some(_), None) => random.random_range(0..keys),
            };
            if rate.is_some() {
                tokio::time::sleep_until(due.into()).await;
            }
            match self.request(&mut connection, &format!("{key:016}"), &mut random).await {
                Ok(()) => tally.latencies.push(due.elapsed()),
                Err(_) if tally.failures < failures_max => tally.failures += 1,
                Err(error) => return Err(error),
            }
        }
        Ok(tally)
    }

    async fn request<P: Protocol>(&self, connection: &mut P, key: &str, random: &mut SmallRng) -> Result<()> {
        if random.random_range(0..100) < self.plan.workload.put_percent {
            let start = random.random_range(0..POOL_BYTES - VALUE_BYTES);
            connection.put(key, &self.pool[start..start + VALUE_BYTES]).await
        } else {
            connection.get(key, self.plan.workload.read).await
        }
    }
}

pub(crate) async fn connect<P: Protocol>(address: SocketAddr) -> Result<P> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    P::open(stream).await
}

pub(crate) fn block_on<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    LocalSet::new().block_on(&tokio::runtime::Builder::new_current_thread().enable_all().build()?, work)
}

/// Reads a line of a text protocol, and returns it without its end.
pub(crate) async fn line(stream: &mut BufReader<TcpStream>) -> Result<String> {
    let mut line = String::new();
    if tokio::io::AsyncBufReadExt::read_line(stream, &mut line).await? == 0 {
        return Err("the server has closed the connection".into());
    }
    line.truncate(line.trim_end().len());
    Ok(line)
}

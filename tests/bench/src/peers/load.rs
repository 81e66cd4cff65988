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
use crate::{Result, Sizes};

pub(crate) const VALUE_BYTES: usize = 1024;
/// Values are parts of this many random bytes.
const POOL_BYTES: usize = 1 << 20;
/// A system that has not finished a run after this time hangs.
const OVERTIME_MAX: Duration = Duration::from_secs(60);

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
        servers.load(sizes, Workload::PUT, None)?;
        Ok(servers)
    }

    /// The addresses for clients.
    pub(crate) fn clients(&self) -> &[SocketAddr] {
        &self.clients
    }

    pub(crate) fn run(&self, sizes: &Sizes, workload: Workload) -> Result<Figures> {
        let duration = |text| rondo_text::duration(text).ok_or("a duration is not valid");
        let cpu_seconds = || self.running.iter().map(Running::cpu_seconds).sum::<Result<f64>>();
        self.load(sizes, workload, Some(duration(&sizes.warmup)?))?;
        let (cpu, begin) = (cpu_seconds()?, Instant::now());
        let mut latencies = self.load(sizes, workload, Some(duration(&sizes.duration)?))?;
        let (elapsed, cpu) = (begin.elapsed().as_secs_f64(), cpu_seconds()? - cpu);
        latencies.sort_unstable();
        let count = latencies.len().max(1) as f64;
        let quantile = |share: f64| latencies.get((count * share) as usize).map_or(0.0, Duration::as_secs_f64) * 1e3;
        Ok(Figures {
            requests_per_second: count / elapsed,
            cpu_us: cpu * 1e6 / count,
            p99_ms: quantile(0.99),
            p999_ms: quantile(0.999),
        })
    }

    /// Returns the latency of each request. Without a duration, each key is used once.
    fn load(&self, sizes: &Sizes, workload: Workload, duration: Option<Duration>) -> Result<Vec<Duration>> {
        let mut pool = vec![0; POOL_BYTES];
        SmallRng::seed_from_u64(1).fill_bytes(&mut pool);
        let run = Rc::new(Run { workload, duration, keys: sizes.keys, connections: sizes.connections.into(), pool });
        let all = async {
            let (mut opened, mut connections) = (Vec::<P>::new(), JoinSet::new());
            for (number, address) in self.clients.iter().cycle().take(sizes.connections.into()).enumerate() {
                let shared = opened.get(number % self.clients.len()).and_then(P::share);
                opened.push(if let Some(shared) = shared { shared } else { connect(*address).await? });
            }
            for (number, connection) in (0..).zip(opened) {
                connections.spawn_local(run.clone().send(number, connection));
            }
            let limit = duration.unwrap_or_default() + OVERTIME_MAX;
            tokio::time::timeout(limit, connections.join_all()).await?.into_iter().collect::<Result<Vec<_>>>()
        };
        Ok(block_on(all).map_err(|error| format!("{}: {error}", P::PROGRAM))?.concat())
    }
}

/// What the connections of a run share.
struct Run {
    workload: Workload,
    duration: Option<Duration>,
    keys: u64,
    connections: u64,
    pool: Vec<u8>,
}

impl Run {
    async fn send<P: Protocol>(self: Rc<Self>, number: u64, mut connection: P) -> Result<Vec<Duration>> {
        let zipf = self.workload.zipf.map(|exponent| Zipf::new(self.keys as f64, exponent)).transpose()?;
        let (mut random, mut latencies, begin) = (SmallRng::seed_from_u64(number), Vec::new(), Instant::now());
        loop {
            let (sent, next) = (Instant::now(), number + self.connections * latencies.len() as u64);
            let key = match (self.duration, zipf) {
                (None, _) if next >= self.keys => return Ok(latencies),
                (None, _) => next,
                (Some(duration), _) if sent - begin >= duration => return Ok(latencies),
                (Some(_), Some(zipf)) => (random.sample(zipf) as u64).clamp(1, self.keys) - 1,
                (Some(_), None) => random.random_range(0..self.keys),
            };
            let key = format!("{key:016}");
            if random.random_range(0..100) < self.workload.put_percent {
                let start = random.random_range(0..POOL_BYTES - VALUE_BYTES);
                connection.put(&key, &self.pool[start..start + VALUE_BYTES]).await?;
            } else {
                connection.get(&key, self.workload.read).await?;
            }
            latencies.push(sent.elapsed());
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

//! The load generator. It is the same for both systems: one thread, with one request in flight on each connection.

use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};
use tokio::io::BufReader;
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::data::{GROUP_KEYS, Shape, group_prefix, key};
use super::options::Options;
use super::servers::Servers;
use crate::Result;
use crate::peers::load::{Tally, block_on};

/// YCSB E scans between one key and this many.
const SCAN_KEYS_MAX: u64 = 100;
/// No inserted value expires while its data set is in use, so that no row pays for the inserts of an earlier one.
const LONG_TTL: Duration = Duration::from_secs(365 * 86_400);
const REQUEST_TIME_MAX: Duration = Duration::from_secs(30);
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(20);
const READ_BUFFER_BYTES: usize = 64 << 10;

/// A connection to one system. Writes return once two servers have synced them, and reads see all such writes.
pub(super) trait Connection: Sized + 'static {
    fn new(stream: BufReader<TcpStream>) -> Self;

    /// Fails unless the response has a value of this size.
    async fn get(&mut self, key: &str, value_bytes: usize) -> Result<()>;

    async fn update(&mut self, key: &str, value: &[u8]) -> Result<()>;

    async fn insert(&mut self, key: &str, value: &[u8], ttl: Option<Duration>) -> Result<()>;

    /// Reads the keys of a group that follow `after`, with their values. Fails unless the response has that many.
    async fn scan(&mut self, prefix: &str, after: &str, count: usize, value_bytes: usize) -> Result<()>;
}

pub(super) async fn connect<C: Connection>(address: SocketAddr) -> Result<C> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(C::new(BufReader::with_capacity(READ_BUFFER_BYTES, stream)))
}

/// The requests of a run. Their keys are uniform.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Mix {
    YcsbA,
    YcsbB,
    YcsbC,
    YcsbE,
    TtlInserts,
}

enum Operation {
    Get,
    Update,
    Scan,
    Insert,
    InsertWithTtl,
}

impl Mix {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::YcsbA => "YCSB A",
            Self::YcsbB => "YCSB B",
            Self::YcsbC => "YCSB C",
            Self::YcsbE => "YCSB E",
            Self::TtlInserts => "inserts with a TTL",
        }
    }

    fn choose(self, random: &mut SmallRng) -> Operation {
        match (self, random.random_range(0..100)) {
            (Self::YcsbA, 0..50) | (Self::YcsbB, 0..5) => Operation::Update,
            (Self::YcsbA | Self::YcsbB | Self::YcsbC, _) => Operation::Get,
            (Self::YcsbE, 0..5) => Operation::Insert,
            (Self::YcsbE, _) => Operation::Scan,
            (Self::TtlInserts, _) => Operation::InsertWithTtl,
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Plan {
    pub(super) mix: Mix,
    pub(super) shape: Shape,
    pub(super) connections: u16,
    pub(super) warmup: Duration,
    pub(super) duration: Duration,
    pub(super) ttl: Duration,
    /// Requests a second on a fixed schedule, with latencies that count from when they were due. `None`: at full speed.
    pub(super) rate: Option<u32>,
}

impl Plan {
    pub(super) fn new(options: &Options, shape: Shape, mix: Mix) -> Self {
        let Options { connections, warmup, duration, .. } = *options;
        Self { mix, shape, connections, warmup, duration, ttl: LONG_TTL, rate: None }
    }
}

/// The results of a run. CPU time and disk reads are those of all servers, for each successful request.
#[derive(Clone, Copy)]
pub(super) struct Figures {
    pub(super) rate: f64,
    pub(super) median_ms: f64,
    pub(super) p99_ms: f64,
    pub(super) cpu_us: f64,
    pub(super) disk_reads: f64,
    pub(super) read_kib: f64,
    /// The CPU time of the processes that make the disks slow.
    pub(super) slow_disk_cpu_us: f64,
    pub(super) failures: f64,
}

/// Sends a plan's requests to these addresses, and measures the servers after the warm-up.
pub(super) fn measure<C: Connection>(servers: &mut Servers, addresses: &[SocketAddr], plan: Plan) -> Result<Figures> {
    let (tally, (seconds, count, cpu_seconds, disks)) = observe::<C, _>(addresses, plan, |succeeded| {
        thread::sleep(plan.warmup);
        let began = Instant::now();
        let count_before = succeeded.load(Ordering::Relaxed);
        let cpu_before = servers.cpu_seconds()?;
        let disks_before = servers.disk_usage()?;

        thread::sleep(plan.duration);
        let count = (succeeded.load(Ordering::Relaxed) - count_before) as f64;
        let seconds = began.elapsed().as_secs_f64();
        Ok((seconds, count, servers.cpu_seconds()? - cpu_before, servers.disk_usage()?.since(disks_before)))
    })?;
    servers.check()?;

    Ok(Figures {
        rate: count / seconds,
        median_ms: tally.quantile_ms(0.5),
        p99_ms: tally.quantile_ms(0.99),
        cpu_us: cpu_seconds * 1e6 / count,
        disk_reads: disks.reads / count,
        read_kib: disks.read_bytes / 1_024.0 / count,
        slow_disk_cpu_us: disks.cpu_seconds * 1e6 / count,
        failures: tally.failures as f64,
    })
}

/// Sends a plan's requests while `observer` runs. The observer gets the counter of successful requests.
pub(super) fn observe<C: Connection, T>(
    addresses: &[SocketAddr],
    plan: Plan,
    observer: impl FnOnce(&AtomicU64) -> Result<T>,
) -> Result<(Tally, T)> {
    let succeeded = Arc::new(AtomicU64::new(0));
    let run = Run { plan, began: Instant::now(), succeeded: succeeded.clone() };

    thread::scope(|scope| {
        let sender = scope.spawn(|| block_on(run.send_all::<C>(addresses)));
        let observed = observer(&succeeded);
        let tally = sender.join().map_err(|_| "the load generator has panicked")??;
        Ok((tally, observed?))
    })
}

/// What the connections of a run share.
struct Run {
    plan: Plan,
    began: Instant,
    succeeded: Arc<AtomicU64>,
}

impl Run {
    async fn send_all<C: Connection>(self, addresses: &[SocketAddr]) -> Result<Tally> {
        let mut seeds = fresh_random()?;
        let run = Rc::new(self);
        let mut senders = JoinSet::new();
        for (number, address) in (0..run.plan.connections).zip(addresses.iter().cycle()) {
            senders.spawn_local(run.clone().send::<C>(number, *address, SmallRng::from_rng(&mut seeds)));
        }

        let (tallies, errors): (Vec<_>, Vec<_>) = senders.join_all().await.into_iter().unzip();
        if let Some(error) = errors.into_iter().flatten().next() {
            eprintln!("a request of {} has failed: {error}", run.plan.mix.name());
        }
        Ok(Tally::sum(tallies))
    }

    /// Returns the requests that have ended after the warm-up, and the last error. Those still in flight at the end are waited for, so
    /// that a stall shows in the latencies.
    async fn send<C: Connection>(
        self: Rc<Self>,
        number: u16,
        address: SocketAddr,
        mut random: SmallRng,
    ) -> (Tally, Option<String>) {
        let Plan { connections, warmup, duration, rate, .. } = self.plan;
        let mut tally = Tally::default();
        let mut last_error = None;
        let mut connection = None;

        for turn in (u64::from(number)..).step_by(connections.into()) {
            let due = rate.map_or_else(Instant::now, |rate| self.began + Duration::from_secs(turn) / rate);
            if due.max(Instant::now()) >= self.began + warmup + duration {
                break;
            }
            if rate.is_some() {
                tokio::time::sleep_until(due.into()).await;
            }

            let request = self.request::<C>(connection.take(), address, &mut random);
            let outcome = tokio::time::timeout(REQUEST_TIME_MAX, request).await;
            let is_measured = self.began.elapsed() >= warmup;
            match outcome.unwrap_or_else(|elapsed| Err(elapsed.into())) {
                Ok(usable) => {
                    connection = Some(usable);
                    self.succeeded.fetch_add(1, Ordering::Relaxed);
                    tally.latencies.extend(is_measured.then(|| due.elapsed()));
                }
                Err(error) => {
                    last_error = Some(error.to_string());
                    tally.failures += u64::from(is_measured);
                    tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
                }
            }
        }
        (tally, last_error)
    }

    /// Returns the connection only after a success: a failure may leave part of a response in it.
    async fn request<C: Connection>(&self, open: Option<C>, address: SocketAddr, random: &mut SmallRng) -> Result<C> {
        let mut connection = match open {
            Some(connection) => connection,
            None => connect(address).await?,
        };
        let Plan { mix, shape, ttl, .. } = self.plan;
        let number = random.random_range(0..shape.keys());

        match mix.choose(random) {
            Operation::Get => connection.get(&key(number), shape.value_bytes).await?,
            Operation::Update => connection.update(&key(number), &value(shape, random)).await?,
            Operation::Insert => connection.insert(&new_key(number, random), &value(shape, random), None).await?,
            Operation::InsertWithTtl => {
                connection.insert(&new_key(number, random), &value(shape, random), Some(ttl)).await?;
            }
            Operation::Scan => {
                let count = random.random_range(1..=SCAN_KEYS_MAX);
                let after = key(number - number % GROUP_KEYS + random.random_range(0..GROUP_KEYS - count));
                connection.scan(&group_prefix(number), &after, count as usize, shape.value_bytes).await?;
            }
        }
        Ok(connection)
    }
}

/// Seeds a generator with the time. A repeated seed would find its keys in the caches, and would insert keys that exist.
pub(super) fn fresh_random() -> Result<SmallRng> {
    Ok(SmallRng::seed_from_u64(SystemTime::UNIX_EPOCH.elapsed()?.as_nanos() as u64))
}

/// Returns a key that sorts right after a loaded one.
fn new_key(number: u64, random: &mut SmallRng) -> String {
    format!("{}-{:012x}", key(number), random.next_u64() >> 16)
}

/// Returns a value that cannot be compressed.
pub(super) fn value(shape: Shape, random: &mut SmallRng) -> Vec<u8> {
    let mut value = vec![0; shape.value_bytes];
    random.fill_bytes(&mut value);
    value
}

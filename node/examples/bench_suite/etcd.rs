//! Three members of etcd, and a load generator for them.
//!
//! The generator speaks gRPC, because etcd's JSON gateway costs more than its own protocol.

use std::net::SocketAddr;
use std::process::Command;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use http::Request;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http2::{SendRequest, handshake};
use hyper_util::rt::{TokioExecutor, TokioIo};
use rand::rngs::SmallRng;
use rand::{Rng, RngExt, SeedableRng};
use tokio::net::TcpStream;

use crate::bench::Figures;
use crate::process::{Running, local, metric, wait};
use crate::{Result, Sizes};

const VALUE_BYTES: usize = 1024;
/// Values are parts of this many random bytes, as with `rondo bench`.
const POOL_BYTES: usize = 1 << 20;

/// What a run does.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Operation {
    /// A linearizable read.
    Get,
    Put,
}

/// The running members. They end when this is dropped.
pub(crate) struct Etcd {
    _members: Vec<Running>,
    clients: Vec<SocketAddr>,
}

impl Etcd {
    /// Starts the members. Returns `None` if etcd is not installed.
    pub(crate) fn start(sizes: &Sizes, directory: &std::path::Path) -> Result<Option<Self>> {
        if Command::new("etcd").arg("--version").output().is_err() {
            return Ok(None);
        }
        let url = |port: u16| format!("http://{}", local(port));
        let port = |member: u16| sizes.port + 600 + 10 * member;
        let cluster = [0, 1, 2].map(|member| format!("e{member}={}", url(port(member) + 1))).join(",");
        let mut members = Vec::new();
        for member in 0..3 {
            let (client, peer) = (url(port(member)), url(port(member) + 1));
            let mut command = Command::new("etcd");
            command.args(["--name", &format!("e{member}"), "--initial-cluster", &cluster, "--log-level", "error"]);
            command.args(["--listen-client-urls", &client, "--advertise-client-urls", &client]);
            command.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
            command.args(["--quota-backend-bytes", "8589934592", "--data-dir"]);
            command.arg(directory.join(format!("etcd-{member}")));
            members.push(Running::start(command, &directory.join(format!("etcd-{member}.log")))?);
        }
        let clients: Vec<_> = (0..3).map(|member| local(port(member))).collect();
        let has_leader = |client| metric(client, "etcd_server_has_leader").is_ok_and(|leader| leader == 1.0);
        wait(|| clients.iter().all(|client| has_leader(*client)), "etcd has no leader")?;
        Ok(Some(Self { _members: members, clients }))
    }

    fn cpu_seconds(&self) -> Result<f64> {
        self.clients.iter().map(|client| metric(*client, "process_cpu_seconds_total")).sum()
    }

    /// Stores every key once.
    pub(crate) fn preload(&self, sizes: &Sizes) -> Result<()> {
        self.load(sizes, Operation::Put, Load::Keys).map(drop)
    }

    pub(crate) fn run(&self, sizes: &Sizes, operation: Operation) -> Result<Figures> {
        let duration = |text| rondo_text::duration(text).ok_or("a duration is not valid");
        self.load(sizes, operation, Load::For(duration(&sizes.warmup)?))?;
        let cpu = self.cpu_seconds()?;
        let begin = Instant::now();
        let mut latencies = self.load(sizes, operation, Load::For(duration(&sizes.duration)?))?;
        let elapsed = begin.elapsed().as_secs_f64();
        latencies.sort_unstable();
        let count = latencies.len().max(1);
        let quantile = |share: f64| {
            let place = (count as f64 * share) as usize;
            latencies.get(place).map_or(0.0, |latency| latency.as_secs_f64() * 1e3)
        };
        Ok(Figures {
            requests_per_second: count as f64 / elapsed,
            cpu_us: (self.cpu_seconds()? - cpu) * 1e6 / count as f64,
            p99_ms: quantile(0.99),
            p999_ms: quantile(0.999),
        })
    }

    /// Returns the latency of each request.
    fn load(&self, sizes: &Sizes, operation: Operation, load: Load) -> Result<Vec<Duration>> {
        let mut pool = vec![0; POOL_BYTES];
        SmallRng::seed_from_u64(1).fill_bytes(&mut pool);
        let pool = Arc::new(pool);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let connections = u64::from(sizes.connections);
            let runs = (0..connections).map(|number| {
                let connection = Connection {
                    number,
                    connections,
                    keys: sizes.keys,
                    address: self.clients[number as usize % self.clients.len()],
                    pool: Arc::clone(&pool),
                };
                tokio::spawn(connection.run(operation, load))
            });
            let mut latencies = Vec::new();
            for run in runs.collect::<Vec<_>>() {
                latencies.extend(run.await??);
            }
            Ok(latencies)
        })
    }
}

/// When a connection stops.
#[derive(Clone, Copy, Debug)]
enum Load {
    /// After its share of all keys, in order.
    Keys,
    /// After this time, with random keys.
    For(Duration),
}

struct Connection {
    number: u64,
    connections: u64,
    keys: u64,
    address: SocketAddr,
    pool: Arc<Vec<u8>>,
}

impl Connection {
    async fn run(self, operation: Operation, load: Load) -> Result<Vec<Duration>> {
        let stream = TcpStream::connect(self.address).await?;
        stream.set_nodelay(true)?;
        let (mut sender, connection) = handshake(TokioExecutor::new(), TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        let mut random = SmallRng::seed_from_u64(self.number);
        let mut latencies = Vec::new();
        let begin = Instant::now();
        let mut next = self.number;
        loop {
            let key = match load {
                Load::Keys if next >= self.keys => return Ok(latencies),
                Load::For(duration) if begin.elapsed() >= duration => return Ok(latencies),
                Load::Keys => next,
                Load::For(_) => random.random_range(0..self.keys),
            };
            next += self.connections;
            let sent = Instant::now();
            self.request(&mut sender, operation, key, &mut random).await?;
            latencies.push(sent.elapsed());
        }
    }

    async fn request(
        &self,
        sender: &mut SendRequest<Full<Bytes>>,
        operation: Operation,
        key: u64,
        random: &mut SmallRng,
    ) -> Result<()> {
        // The fields of `RangeRequest` and `PutRequest`: the key is number 1, the value number 2.
        let mut message = BytesMut::new();
        field(&mut message, 1, format!("{key:016}").as_bytes());
        let method = match operation {
            Operation::Get => "Range",
            Operation::Put => {
                let start = random.random_range(0..POOL_BYTES - VALUE_BYTES);
                field(&mut message, 2, &self.pool[start..start + VALUE_BYTES]);
                "Put"
            }
        };
        // gRPC puts a flag and the length before each message.
        let mut body = BytesMut::with_capacity(5 + message.len());
        body.put_u8(0);
        body.put_u32(message.len() as u32);
        body.put(message);
        let request = Request::post(format!("http://{}/etcdserverpb.KV/{method}", self.address))
            .header("content-type", "application/grpc")
            .header("te", "trailers")
            .body(Full::new(body.freeze()))?;
        sender.ready().await?;
        let answer = sender.send_request(request).await?.into_body().collect().await?;
        let status = answer.trailers().and_then(|trailers| trailers.get("grpc-status")).cloned();
        if status.as_ref().is_some_and(|status| status == "0") {
            Ok(())
        } else {
            Err(format!("etcd refused a request with the gRPC status {status:?}").into())
        }
    }
}

/// Appends a field of bytes in the format of Protocol Buffers.
fn field(message: &mut BytesMut, number: u8, value: &[u8]) {
    message.put_u8(number << 3 | 2);
    let mut length = value.len();
    while length >= 0x80 {
        message.put_u8(length as u8 | 0x80);
        length >>= 7;
    }
    message.put_u8(length as u8);
    message.put_slice(value);
}

//! What the latest 50 messages of a room cost with their values: on 3 and on 12 nodes, and in a small and a very large group.

use std::time::{Duration, Instant};

use rondo_client::{Builder, Client};
use tokio::task::JoinSet;

use crate::memory::become_quiet;
use crate::process::Cluster;
use crate::routing::totals;
use crate::{Result, Sizes};

const LATEST: u64 = 50;
/// Requests in flight, in a cluster of any size.
const WORKERS: usize = 24;
const MESSAGE: &str = r#"{"by":"ann","text":"The train is late again, so begin without me. I will bring the cake."}"#;

/// A bucket with rooms of one size.
#[derive(Clone, Copy)]
struct Chat {
    bucket: &'static str,
    rooms: u64,
    messages: u64,
}

/// A row of the table.
struct Case<'a> {
    cluster: &'a Cluster,
    chat: Chat,
    /// Whether the client sends each request to a replica.
    is_routed: bool,
}

pub(crate) fn run(sizes: &Sizes) -> Result<String> {
    tokio::runtime::Builder::new_multi_thread().enable_all().build()?.block_on(compare(sizes))
}

async fn compare(sizes: &Sizes) -> Result<String> {
    let time = |text: &str| rondo_text::duration(text).ok_or_else(|| format!("{text:?} is no duration"));
    let (warmup, duration) = (time(&sizes.warmup)?, time(&sizes.duration)?);
    let usual = Chat { bucket: "chat~grouped", rooms: sizes.groups, messages: sizes.group_keys };
    let (plain, small) = (Chat { bucket: "chat", ..usual }, Chat { bucket: "small~grouped", rooms: 1, ..usual });
    let large = Chat { bucket: "large~grouped", messages: sizes.objects, ..small };
    let few = start(sizes, 3, &[usual, plain, small, large]).await?;
    let many = start(sizes, 12, &[usual, plain]).await?;
    let case = |cluster, chat, is_routed| Case { cluster, chat, is_routed };
    let pairs = [
        ("12 nodes against 3, at any node", [case(&few, usual, false), case(&many, usual, false)]),
        ("12 nodes against 3, at an owner", [case(&few, usual, true), case(&many, usual, true)]),
        ("12 nodes against 3, without groups", [case(&few, plain, false), case(&many, plain, false)]),
        ("the large group against a small one", [case(&few, small, false), case(&few, large, false)]),
    ];
    let mut table = "| latest 50 with values | CPU µs | against | ratio | operations sent to peers | against |\n|---|---|---|---|---|---|".to_owned();
    for (title, cases) in pairs {
        let mut runs = [Vec::new(), Vec::new()];
        for round in 1..=sizes.rounds {
            eprintln!("{title}, round {round} of {}", sizes.rounds);
            for (case, runs) in cases.iter().zip(&mut runs) {
                runs.push(case.measure(warmup, duration).await?);
            }
        }
        let [(base_us, base_sent), (cpu_us, sent)] = [median(&mut runs[0])?, median(&mut runs[1])?];
        let ratio = cpu_us / base_us;
        table
            .push_str(&format!("\n| {title} | {cpu_us:.0} | {base_us:.0} | {ratio:.2} | {sent:.1} | {base_sent:.1} |"));
    }
    Ok(format!("{table}\n\nA group has {} keys, and the large one {}.", usual.messages, large.messages))
}

fn median(runs: &mut [(f64, f64)]) -> Result<(f64, f64)> {
    runs.sort_by(|one, other| one.0.total_cmp(&other.0));
    Ok(*runs.get(runs.len() / 2).ok_or("BENCH_ROUNDS is 0")?)
}

async fn start(sizes: &Sizes, nodes: u16, chats: &[Chat]) -> Result<Cluster> {
    let cluster = Cluster::start(&Sizes { port: sizes.port + 20 * nodes, ..sizes.clone() }, nodes)?;
    let client = Builder::parse(&cluster.endpoints())?.build()?;
    for &Chat { bucket, rooms, messages } in chats {
        eprintln!("storing {} keys in {bucket} on {nodes} nodes", rooms * messages);
        let keys = Vec::from_iter((0..rooms * messages).map(|at| format!("room{}/{:08}", at % rooms, at / rooms)));
        for part in keys.chunks(1_000) {
            let results = client.batch(part.iter().map(|key| client.put(bucket, key, MESSAGE).w("all"))).await?;
            results.into_iter().try_for_each(|result| result.map(drop))?;
        }
    }
    become_quiet(&cluster)?;
    Ok(cluster)
}

impl Case<'_> {
    /// Returns what a request costs all nodes together: CPU time in µs, and operations sent to peers.
    async fn measure(&self, warmup: Duration, duration: Duration) -> Result<(f64, f64)> {
        let builder = Builder::parse(&self.cluster.endpoints())?;
        let client = if self.is_routed { builder } else { builder.without_routing() }.build()?;
        self.read_for(&client, warmup).await?;
        let before = totals(self.cluster)?;
        let done = f64::from(self.read_for(&client, duration).await?);
        let after = totals(self.cluster)?;
        Ok(((after[0] - before[0]) / done, (after[1] - before[1]) / done))
    }

    /// Returns the number of requests.
    async fn read_for(&self, client: &Client, time: Duration) -> Result<u32> {
        let (began, chat, mut workers) = (Instant::now(), self.chat, JoinSet::new());
        for worker in 0..WORKERS {
            let client = client.via(worker);
            workers.spawn(async move {
                let mut done = 0;
                while began.elapsed() < time {
                    chat.read_latest(&client, (worker as u64 + u64::from(done)) % chat.rooms).await?;
                    done += 1;
                }
                Result::<u32>::Ok(done)
            });
        }
        workers.join_all().await.into_iter().sum()
    }
}

impl Chat {
    async fn read_latest(self, client: &Client, room: u64) -> Result<()> {
        let mut dump = client.list(self.bucket, &format!("room{room}/")).reverse().limit(LATEST).dump();
        let mut lines = 0;
        while dump.next().await?.is_some() {
            lines += 1;
        }
        if lines == LATEST.min(self.messages) { Ok(()) } else { Err(format!("room{room} has {lines} lines").into()) }
    }
}

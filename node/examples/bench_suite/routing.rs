//! What a request costs 3, 6 and 12 nodes if the Rust client sends it to any node, and if it sends it to an owner.

use std::time::{Duration, Instant};

use bytes::Bytes;
use rondo_client::{Builder, Client};
use tokio::task::JoinSet;

use crate::process::Cluster;
use crate::{Result, Sizes};

/// Requests in flight for each node.
const WORKERS_PER_NODE: usize = 21;
const VALUE: &[u8] = &[b'x'; 1_024];

#[derive(Clone, Copy)]
enum Kind {
    Put,
    Get,
}

pub(crate) fn run(sizes: &Sizes) -> Result<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let mut table =
        "| nodes | PUT, any node | PUT, routed | GET, any node | GET, routed | idle |\n|---|---|---|---|---|---|"
            .to_owned();
    let mut routed = Vec::new();
    for nodes in [3, 6, 12] {
        eprintln!("{nodes} nodes");
        let cluster = Cluster::start(sizes, nodes)?;
        let (costs, idle) = runtime.block_on(compare(sizes, &cluster))?;
        let cells: String = costs.iter().map(|(cpu_us, rate)| format!(" {cpu_us:.0} µs at {rate:.0}/s |")).collect();
        table.push_str(&format!("\n| {nodes} |{cells} {idle:.0} ms/s |"));
        routed.push([costs[1].0, costs[3].0]);
    }
    let [put, get] = [0, 1].map(|kind| routed[2][kind] / routed[0][kind]);
    Ok(format!(
        "{table}\n\nCPU time of all nodes. Routed, 12 nodes cost {put:.2} times what 3 do for a PUT, and {get:.2} times for a GET."
    ))
}

/// Returns the medians of the columns, and the CPU time of the cluster without requests.
async fn compare(sizes: &Sizes, cluster: &Cluster) -> Result<(Vec<(f64, f64)>, f64)> {
    let time = |text: &str| rondo_text::duration(text).ok_or_else(|| format!("{text:?} is no duration"));
    let (warmup, duration) = (time(&sizes.warmup)?, time(&sizes.duration)?);
    let builder = || Builder::parse(&cluster.endpoints());
    let clients = [builder()?.without_routing().build()?, builder()?.build()?];
    let keys: Vec<_> = (0..sizes.keys).map(|key| key.to_string()).collect();
    for part in keys.chunks(1_000) {
        let results = clients[0].batch(part.iter().map(|key| clients[0].put("bench", key, VALUE).w("all"))).await?;
        results.into_iter().try_for_each(|result| result.map(drop))?;
    }
    let mut columns = Vec::new();
    for kind in [Kind::Put, Kind::Get] {
        let mut rounds = [Vec::new(), Vec::new()];
        for round in 0..=sizes.rounds {
            for (client, costs) in clients.iter().zip(&mut rounds) {
                let cost =
                    measure(cluster, client, kind, sizes.keys, if round == 0 { warmup } else { duration }).await?;
                costs.extend((round > 0).then_some(cost));
            }
        }
        for mut costs in rounds {
            costs.sort_by(|one, other| one.0.total_cmp(&other.0));
            columns.push(*costs.get(costs.len() / 2).ok_or("BENCH_ROUNDS is 0")?);
        }
    }
    let before = cluster.cpu_seconds()?;
    tokio::time::sleep(duration).await;
    Ok((columns, (cluster.cpu_seconds()? - before) * 1e3 / duration.as_secs_f64()))
}

/// Returns the CPU time of a request in µs, and the requests per second.
async fn measure(cluster: &Cluster, client: &Client, kind: Kind, keys: u64, duration: Duration) -> Result<(f64, f64)> {
    let (count, before, began) = (WORKERS_PER_NODE * cluster.clients.len(), cluster.cpu_seconds()?, Instant::now());
    let mut workers = JoinSet::new();
    for worker in 0..count {
        // No two workers share a key, so there are no siblings.
        let (client, own) = (client.via(worker), (worker as u64..keys).step_by(count).cycle());
        workers.spawn(async move {
            let mut done = 0;
            for key in own.take_while(|_| began.elapsed() < duration) {
                match kind {
                    Kind::Put => drop(client.put("bench", &key.to_string(), Bytes::from_static(VALUE)).await?),
                    Kind::Get => drop(client.get("bench", &key.to_string()).await?),
                }
                done += 1;
            }
            rondo_client::Result::Ok(done)
        });
    }
    let done = f64::from(workers.join_all().await.into_iter().sum::<rondo_client::Result<u32>>()?);
    let rate = done / began.elapsed().as_secs_f64();
    Ok(((cluster.cpu_seconds()? - before) * 1e6 / done, rate))
}

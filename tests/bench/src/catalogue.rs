//! Times changes of bucket properties among few buckets and among 10,000.

use std::time::Instant;

use crate::process::{Cluster, request};
use crate::{Result, Sizes};

const BUCKETS: [usize; 2] = [64, 10_000];
/// The threads that create the buckets. Their changes are decided together.
const CREATORS: usize = 64;
const CHANGES_PER_ROUND: usize = 20;

pub(crate) fn run(sizes: &Sizes) -> Result<String> {
    let clusters = [Cluster::start(sizes, 3)?, Cluster::start(&Sizes { port: sizes.port + 100, ..sizes.clone() }, 3)?];
    clusters.iter().zip(BUCKETS).try_for_each(|(cluster, buckets)| create(cluster, buckets))?;
    let mut times = [(); 2].map(|()| (Vec::new(), Vec::new()));
    for round in 0..sizes.rounds {
        for (cluster, (changes, additions)) in clusters.iter().zip(&mut times) {
            for change in round * CHANGES_PER_ROUND..(round + 1) * CHANGES_PER_ROUND {
                changes.push(set(cluster, "b0", 2_000 + change)?);
                additions.push(set(cluster, &format!("new{change}"), 1_000)?);
            }
        }
    }
    let mut table = "| buckets | a change, median and slowest, ms | a new bucket |\n|---|---|---|".to_string();
    for (buckets, (changes, additions)) in BUCKETS.into_iter().zip(times) {
        table += &format!("\n| {buckets} | {} | {} |", median_and_slowest(changes), median_and_slowest(additions));
    }
    Ok(table)
}

fn create(cluster: &Cluster, buckets: usize) -> Result<()> {
    let share = |first| {
        (first..buckets).step_by(CREATORS).try_for_each(|bucket| set(cluster, &format!("b{bucket}"), 1_000).map(drop))
    };
    std::thread::scope(|scope| {
        let creators: Vec<_> = (0..CREATORS).map(|first| scope.spawn(move || share(first))).collect();
        creators.into_iter().try_for_each(|creator| creator.join().map_err(|_| "a thread has panicked")?)
    })
}

/// Gives a bucket a TTL. Returns how long that took, in ms.
fn set(cluster: &Cluster, bucket: &str, ttl: usize) -> Result<f64> {
    let began = Instant::now();
    let answer = request(cluster.clients[0], "PUT", &format!("/v1/buckets/{bucket}"), &format!(r#"{{"ttl":{ttl}}}"#));
    match answer.unwrap_or_default() {
        answer if answer.starts_with("HTTP/1.1 200") => Ok(began.elapsed().as_secs_f64() * 1e3),
        answer => Err(format!("{bucket} was not changed: {answer}").into()),
    }
}

fn median_and_slowest(mut times: Vec<f64>) -> String {
    times.sort_by(f64::total_cmp);
    format!("{:.0}, {:.0}", times[times.len() / 2], times[times.len() - 1])
}

//! `rondo top`: what all members do, live.

use std::io::IsTerminal;
use std::time::Duration;

use clap::Args;
use rondo_api::nodes::{Activity, HotKey, HotToken, Job, Nodes, Traffic, Work};
use rondo_api::{Cluster, Member};
use serde_json::Value;

use crate::arguments::Target;
use crate::connection::client::fetch;
use crate::measure::bench::duration;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, print, print_raw, table};

/// Moves the cursor to the top left corner.
const HOME: &str = "\x1b[H";
/// Erases the rest of a line. A screen that is overwritten like this does not flicker.
const ERASE_LINE: &str = "\x1b[K";
/// Erases the rest of the screen.
const ERASE_BELOW: &str = "\x1b[J";
/// Long lines are cut between these two, and do not wrap.
const NO_WRAP: &str = "\x1b[?7l";
const WRAP: &str = "\x1b[?7h";
/// Nodes take a sample each second, so a shorter interval shows nothing new.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
/// The number of keys and of tokens on a screen, and the characters that are shown of a key.
const HOT_MAX: usize = 5;
const KEY_CHARS_MAX: usize = 60;
const HEADER: [&str; 11] =
    ["node", "state", "reads/s", "writes/s", "errors/s", "p50", "p99", "cpu", "memory", "disk", "hints"];

/// `rondo top`.
#[derive(Clone, Debug, Args)]
pub(crate) struct TopArgs {
    /// Refresh interval, at least 1s
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = duration)]
    interval: Duration,
    /// Exit after this many updates [default: unlimited on a terminal, otherwise 1]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    count: Option<u32>,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn run(args: &TopArgs) -> Result<(), Failure> {
    let is_live = std::io::stdout().is_terminal() && args.target.output == Output::Table;
    let count = args.count.unwrap_or(if is_live { u32::MAX } else { 1 });
    for number in 0..count {
        if number > 0 {
            tokio::time::sleep(args.interval.max(INTERVAL_MIN)).await;
        }
        match ask(&args.target).await {
            Ok(text) if is_live => redraw(&text)?,
            Ok(text) => print(&text)?,
            // People watch this screen while they restart nodes.
            Err(failure) if is_live && number > 0 => redraw(&format!("{}\nretrying", failure.message()))?,
            Err(failure) => return Err(failure),
        }
    }
    Ok(())
}

async fn ask(target: &Target) -> Result<String, Failure> {
    let nodes = fetch(&target.endpoint, "/v1/nodes").await?;
    match target.output {
        Output::Table => Ok(screen(&fetch(&target.endpoint, "/v1/cluster").await?.json()?, &nodes.json()?)),
        Output::Json => Ok(nodes.json::<Value>()?.to_string()),
    }
}

/// Replaces what the terminal shows. What does not fit is left out.
fn redraw(text: &str) -> Result<(), Failure> {
    let rows = rustix::termios::tcgetwinsize(std::io::stdout()).map_or(0, |size| usize::from(size.ws_row));
    let text = rondo_text::printable_lines(text);
    let shown = text.lines().take(rows.checked_sub(1).unwrap_or(usize::MAX));
    let lines: String = shown.flat_map(|line| [line, ERASE_LINE, "\n"]).collect();
    print_raw([HOME, NO_WRAP, &lines, ERASE_BELOW, WRAP].concat().as_bytes())
}

/// The members come last, because a large cluster has more of them than a terminal has lines.
fn screen(cluster: &Cluster, nodes: &Nodes) -> String {
    let problems: String = cluster.advice.iter().map(|advice| format!("\n- {}", advice.problem)).collect();
    let report = |name: &str| nodes.nodes.iter().find(|node| node.name == name)?.report.as_ref();
    let rows: Vec<_> = cluster.members.iter().map(|member| row(member, report(&member.name))).collect();
    let (totals, work) = (totals(&nodes.traffic), work(&nodes.work, cluster));
    let tables = [Some(hot_buckets(nodes)), hot_keys(&nodes.hot_keys), hot_tokens(&nodes.hot_tokens)];
    let tables = Vec::from_iter(tables.into_iter().flatten().chain([table(&HEADER, &rows)]));
    format!("{}{problems}\n{totals}\n{work}\n\n{}", cluster.verdict, tables.join("\n\n"))
}

fn totals(Traffic { all, errors_per_second, .. }: &Traffic) -> String {
    let (p50, p99) = (latency(all.p50_ms), latency(all.p99_ms));
    format!("{} requests/s, {} errors/s, p50 {p50}, p99 {p99}", rate(all.per_second), rate(*errors_per_second))
}

fn work(work: &Work, cluster: &Cluster) -> String {
    let jobs = [
        (work.hints, "hints to deliver"),
        (work.refill, "partitions to refill"),
        (work.repair, "replicas to compare"),
        (work.backup.unwrap_or_default(), "partitions to back up"),
    ];
    let shown = |(job, what): (Job, &str)| {
        let eta = job.eta_seconds.map(|seconds| format!(" ({seconds} s)")).unwrap_or_default();
        (job.left > 0).then(|| format!("{} {what}{eta}", job.left))
    };
    let moves = cluster.moving.then(|| "partitions are moving".to_owned());
    let parts: Vec<String> = jobs.into_iter().filter_map(shown).chain(moves).collect();
    format!("in the background: {}", if parts.is_empty() { "nothing".into() } else { parts.join(", ") })
}

fn hot_buckets(nodes: &Nodes) -> String {
    let rows = nodes.hot_buckets.iter().map(|bucket| vec![bucket.name.clone(), rate(bucket.operations_per_second)]);
    let rows: Vec<_> = rows.collect();
    if rows.is_empty() { "no bucket is in use".into() } else { table(&["hot bucket", "operations/s"], &rows) }
}

fn hot_keys(keys: &[HotKey]) -> Option<String> {
    let row = |HotKey { bucket, key, operations_per_second }: &HotKey| {
        let cut = key.char_indices().nth(KEY_CHARS_MAX).map(|(end, _)| format!("{}…", &key[..end]));
        vec![format!("{bucket}/{}", cut.as_ref().unwrap_or(key)), rate(*operations_per_second)]
    };
    let rows = Vec::from_iter(keys.iter().take(HOT_MAX).map(row));
    (!rows.is_empty()).then(|| table(&["hot key", "operations/s"], &rows))
}

fn hot_tokens(tokens: &[HotToken]) -> Option<String> {
    let row = |token: &HotToken| vec![token.name.clone(), rate(token.operations_per_second)];
    let rows = Vec::from_iter(tokens.iter().take(HOT_MAX).map(row));
    (!rows.is_empty()).then(|| table(&["hot token", "operations/s"], &rows))
}

fn row(member: &Member, report: Option<&Activity>) -> Vec<String> {
    let (name, disk) = (member.name.clone(), bytes(member.disk.used_bytes));
    let Some(Activity { traffic, cpu, memory_bytes, drained, hints, .. }) = report else {
        let state = if member.state == "up" { "silent".into() } else { member.state.clone() };
        return [vec![name, state], vec!["-".into(); 7], vec![disk, "-".into()]].concat();
    };
    vec![
        name,
        if *drained { "drained".into() } else { member.state.clone() },
        rate(traffic.reads.per_second),
        rate(traffic.writes.per_second),
        rate(traffic.errors_per_second),
        latency(traffic.all.p50_ms),
        latency(traffic.all.p99_ms),
        format!("{:.0} %", 100.0 * cpu),
        memory_bytes.map_or_else(|| "-".into(), bytes),
        disk,
        hints.to_string(),
    ]
}

fn rate(per_second: f64) -> String {
    if per_second > 0.0 && per_second < 10.0 { format!("{per_second:.1}") } else { format!("{per_second:.0}") }
}

fn latency(ms: Option<f64>) -> String {
    ms.map_or_else(|| "-".into(), |ms| format!("{ms:.1} ms"))
}

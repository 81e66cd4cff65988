//! `rondo top`: a live view of the traffic, the background work and the busiest keys of all members.
//!
//! On a terminal, it redraws the screen at each interval. Otherwise it prints one snapshot, or `--count` of them.

use std::io::IsTerminal;
use std::time::Duration;

use clap::Args;
use rondo_api::nodes::{Activity, HotKey, HotToken, Nodes, Traffic, Work};
use rondo_api::{Cluster, Member};
use serde_json::Value;

use crate::arguments::Target;
use crate::connection::client::fetch;
use crate::measure::bench::duration;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, print, print_raw, table};

/// Moves the cursor to the top left corner.
const HOME: &str = "\x1b[H";

/// Erases the rest of a line. Overwriting the screen line by line does not flicker, as clearing it would.
const ERASE_LINE: &str = "\x1b[K";

/// Erases the rest of the screen.
const ERASE_BELOW: &str = "\x1b[J";

/// Makes the terminal cut long lines off.
const NO_WRAP: &str = "\x1b[?7l";

/// Makes the terminal wrap long lines again.
const WRAP: &str = "\x1b[?7h";

/// Nodes take a sample each second, so a shorter interval shows nothing new.
const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// The number of rows in the tables of the busiest keys and of the busiest access tokens.
const HOT_ROWS_MAX: usize = 5;

/// The number of characters that are shown of a key.
const KEY_CHARS_MAX: usize = 60;

const MEMBERS_HEADER: [&str; 11] =
    ["node", "state", "reads/s", "writes/s", "errors/s", "p50", "p99", "cpu", "memory", "disk", "hints"];

/// The number of columns from `reads/s` to `memory`.
const ACTIVITY_COLUMNS: usize = 7;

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
    let default_count = if is_live { u32::MAX } else { 1 };
    let count = args.count.unwrap_or(default_count);

    for update in 0..count {
        let is_first = update == 0;
        if !is_first {
            tokio::time::sleep(args.interval.max(INTERVAL_MIN)).await;
        }

        match fetch_snapshot(&args.target).await {
            Ok(text) if is_live => redraw(&text)?,
            Ok(text) => print(&text)?,
            // People watch this screen while they restart nodes, so a later failure does not end it.
            Err(failure) if is_live && !is_first => redraw(&format!("{}\nretrying", failure.message()))?,
            Err(failure) => return Err(failure),
        }
    }
    Ok(())
}

/// Returns one update: the text of a screen, or a line of JSON.
async fn fetch_snapshot(target: &Target) -> Result<String, Failure> {
    let nodes_response = fetch(&target.endpoint, "/v1/nodes").await?;

    match target.output {
        Output::Table => {
            let cluster: Cluster = fetch(&target.endpoint, "/v1/cluster").await?.json()?;
            let nodes: Nodes = nodes_response.json()?;
            Ok(screen(&cluster, &nodes))
        }
        Output::Json => Ok(nodes_response.json::<Value>()?.to_string()),
    }
}

/// Replaces the contents of the terminal. Lines and columns that do not fit are left out.
fn redraw(text: &str) -> Result<(), Failure> {
    // The last row stays empty, because a line break there would scroll the screen.
    let lines_max = match rustix::termios::tcgetwinsize(std::io::stdout()) {
        Ok(size) if size.ws_row > 0 => usize::from(size.ws_row) - 1,
        _ => usize::MAX,
    };

    let mut frame = [HOME, NO_WRAP].concat();
    for line in rondo_text::printable_lines(text).lines().take(lines_max) {
        frame.extend([line, ERASE_LINE, "\n"]);
    }
    frame.extend([ERASE_BELOW, WRAP]);

    print_raw(frame.as_bytes())
}

fn screen(cluster: &Cluster, nodes: &Nodes) -> String {
    let problems: String = cluster.advice.iter().map(|advice| format!("\n- {}", advice.problem)).collect();
    let totals = describe_traffic(&nodes.traffic);
    let work = describe_background_work(&nodes.work, cluster);

    let mut tables = vec![hot_buckets_table(nodes)];
    if !nodes.hot_keys.is_empty() {
        tables.push(hot_keys_table(&nodes.hot_keys));
    }
    if !nodes.hot_tokens.is_empty() {
        tables.push(hot_tokens_table(&nodes.hot_tokens));
    }

    // The members come last, because a large cluster has more of them than a terminal has lines.
    tables.push(members_table(cluster, nodes));

    format!("{}{problems}\n{totals}\n{work}\n\n{}", cluster.verdict, tables.join("\n\n"))
}

fn describe_traffic(traffic: &Traffic) -> String {
    let p50 = latency(traffic.all.p50_ms);
    let p99 = latency(traffic.all.p99_ms);
    format!(
        "{} requests/s, {} errors/s, p50 {p50}, p99 {p99}",
        rate(traffic.all.per_second),
        rate(traffic.errors_per_second)
    )
}

fn describe_background_work(work: &Work, cluster: &Cluster) -> String {
    let jobs = [
        (work.hints, "hints to deliver"),
        (work.refill, "partitions to refill"),
        (work.repair, "replicas to compare"),
        (work.backup.unwrap_or_default(), "partitions to back up"),
    ];

    let mut parts = Vec::new();
    for (job, what) in jobs {
        if job.left > 0 {
            let eta = job.eta_seconds.map(|seconds| format!(" ({seconds} s)")).unwrap_or_default();
            parts.push(format!("{} {what}{eta}", job.left));
        }
    }
    if cluster.moving {
        parts.push("partitions are moving".to_owned());
    }

    let list = if parts.is_empty() { "nothing".into() } else { parts.join(", ") };
    format!("in the background: {list}")
}

fn hot_buckets_table(nodes: &Nodes) -> String {
    if nodes.hot_buckets.is_empty() {
        return "no bucket is in use".into();
    }

    let mut rows = Vec::new();
    for bucket in &nodes.hot_buckets {
        rows.push(vec![bucket.name.clone(), rate(bucket.operations_per_second)]);
    }
    table(&["hot bucket", "operations/s"], &rows)
}

fn hot_keys_table(keys: &[HotKey]) -> String {
    let mut rows = Vec::new();
    for HotKey { bucket, key, operations_per_second } in keys.iter().take(HOT_ROWS_MAX) {
        rows.push(vec![format!("{bucket}/{}", truncate_key(key)), rate(*operations_per_second)]);
    }
    table(&["hot key", "operations/s"], &rows)
}

fn truncate_key(key: &str) -> String {
    match key.char_indices().nth(KEY_CHARS_MAX) {
        Some((end, _)) => format!("{}…", &key[..end]),
        None => key.to_owned(),
    }
}

fn hot_tokens_table(tokens: &[HotToken]) -> String {
    let mut rows = Vec::new();
    for token in tokens.iter().take(HOT_ROWS_MAX) {
        rows.push(vec![token.name.clone(), rate(token.operations_per_second)]);
    }
    table(&["hot token", "operations/s"], &rows)
}

fn members_table(cluster: &Cluster, nodes: &Nodes) -> String {
    let mut rows = Vec::new();
    for member in &cluster.members {
        let node = nodes.nodes.iter().find(|node| node.name == member.name);
        let row = match node.and_then(|node| node.report.as_ref()) {
            Some(activity) => member_row(member, activity),
            None => silent_member_row(member),
        };
        rows.push(row);
    }
    table(&MEMBERS_HEADER, &rows)
}

fn member_row(member: &Member, activity: &Activity) -> Vec<String> {
    let Activity { traffic, cpu, memory_bytes, drained, hints, .. } = activity;
    let state = if *drained { "drained".into() } else { member.state.clone() };

    vec![
        member.name.clone(),
        state,
        rate(traffic.reads.per_second),
        rate(traffic.writes.per_second),
        rate(traffic.errors_per_second),
        latency(traffic.all.p50_ms),
        latency(traffic.all.p99_ms),
        format!("{:.0} %", 100.0 * cpu),
        memory_bytes.map_or_else(|| "-".into(), bytes),
        bytes(member.disk.used_bytes),
        hints.to_string(),
    ]
}

/// Returns the row of a member that has not reported its activity. Only its state and its disk usage are known.
fn silent_member_row(member: &Member) -> Vec<String> {
    let state = if member.state == "up" { "silent".into() } else { member.state.clone() };

    let mut row = vec![member.name.clone(), state];
    row.extend(vec!["-".to_owned(); ACTIVITY_COLUMNS]);
    row.push(bytes(member.disk.used_bytes));
    row.push("-".into());
    row
}

/// Formats a rate. Only a small one gets a decimal place.
fn rate(per_second: f64) -> String {
    let is_small = per_second > 0.0 && per_second < 10.0;
    if is_small { format!("{per_second:.1}") } else { format!("{per_second:.0}") }
}

fn latency(ms: Option<f64>) -> String {
    match ms {
        Some(ms) => format!("{ms:.1} ms"),
        None => "-".into(),
    }
}

//! `rondo transfers`: shows the partitions that move between members after a membership change.
//!
//! This file formats each member's progress, as a table row or as one line. `wait.rs` polls until the moves are done,
//! and `progress.rs` displays the lines meanwhile.

mod progress;
pub(crate) mod wait;

use std::time::Duration;

use indicatif::HumanDuration;
use rondo_api::Member;
use rondo_api::transfers::{MemberObstacle, MemberProgress, Transfers};
use rondo_text::counted;

use crate::connection::client::fetch;
use crate::operate::cluster::show;
use crate::operate::members::arguments::TransfersArgs;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, print, say, table};

pub(crate) async fn run(args: &TransfersArgs) -> Result<(), Failure> {
    let endpoints = &args.target.endpoint;

    if args.wait {
        if wait::observe(endpoints).await?.is_idle() {
            say("no transfers yet. A change can take up to 10 s to start");
        }
        wait::until(endpoints, wait::Goal::Idle).await?;
    }

    if args.target.output == Output::Json {
        let response = fetch(endpoints, "/v1/transfers").await?;
        return show(&args.target, &response, String::new);
    }

    let observation = wait::observe(endpoints).await?;
    match describe(&observation.transfers, &observation.cluster.members) {
        Some(text) => print(&text),
        None => print("no transfers in progress"),
    }
}

/// Returns a table of the members that receive or send partitions, and a line for each member that did not respond.
/// Returns `None` if there are neither.
pub(crate) fn describe(transfers: &Transfers, members: &[Member]) -> Option<String> {
    let mut silent_members = String::new();
    for name in &transfers.silent {
        silent_members.push_str(&format!("\n{name} is not responding: its transfers are not shown"));
    }

    if transfers.members.is_empty() {
        if silent_members.is_empty() {
            return None;
        }
        return Some(silent_members.trim_start().into());
    }

    let header = ["name", "change", "partitions", "copied", "rate", "time left", "held up by"];
    let rows: Vec<_> = transfers.members.iter().map(|progress| table_row(progress, members)).collect();
    Some(table(&header, &rows) + &silent_members)
}

/// The progress of one member as text. A field that does not apply is empty.
struct ProgressText {
    name: String,

    /// `joins` or `leaves`.
    change: String,

    partitions: String,
    copied: String,
    rate: String,
    time_left: String,
    obstacles: String,
}

impl ProgressText {
    fn new(progress: &MemberProgress, members: &[Member]) -> Self {
        let member = members.iter().find(|member| member.name == progress.name);
        let change = match member.map(|member| member.state.as_str()) {
            Some("joining") => "joins",
            Some("leaving") => "leaves",
            _ => "",
        };

        let rate = match progress.bytes_per_second {
            0 => String::new(),
            per_second => format!("{}/s", bytes(per_second)),
        };
        let time_left = match progress.eta_seconds {
            Some(seconds) => format!("{:#}", HumanDuration(Duration::from_secs(seconds))),
            None => String::new(),
        };
        let obstacles: Vec<String> =
            progress.obstacles.iter().map(|obstacle| describe_obstacle(obstacle, &progress.name)).collect();

        Self {
            name: progress.name.clone(),
            change: change.into(),
            partitions: describe_partitions(progress),
            copied: describe_bytes_copied(progress),
            rate,
            time_left,
            obstacles: obstacles.join("; "),
        }
    }
}

fn table_row(progress: &MemberProgress, members: &[Member]) -> Vec<String> {
    let text = ProgressText::new(progress, members);
    let cells = [text.name, text.change, text.partitions, text.copied, text.rate, text.time_left, text.obstacles];
    cells.into_iter().map(|cell| if cell.is_empty() { "-".into() } else { cell }).collect()
}

/// Returns a member's progress in one line, such as `n4 joins: received 4 of 12, 512 B/s, 3m left`.
fn progress_line(progress: &MemberProgress, members: &[Member]) -> String {
    let ProgressText { name, change, partitions, copied, rate, time_left, obstacles } =
        ProgressText::new(progress, members);

    let subject = format!("{name} {change}");
    let time_left = if time_left.is_empty() { time_left } else { format!("{time_left} left") };
    let mut parts = vec![partitions, copied, rate, time_left, obstacles];
    parts.retain(|part| !part.is_empty());

    format!("{}: {}", subject.trim_end(), parts.join(", "))
}

fn describe_partitions(progress: &MemberProgress) -> String {
    let mut parts = Vec::new();
    if progress.receives > 0 {
        parts.push(format!("received {} of {}", progress.received, progress.receives));
    }
    if progress.gives > 0 {
        parts.push(format!("sent {} of {}", progress.given, progress.gives));
    }
    if progress.removing > 0 {
        parts.push(format!("deleting {}", progress.removing));
    }
    parts.join(", ")
}

fn describe_bytes_copied(progress: &MemberProgress) -> String {
    // Bytes are counted only where they arrive.
    if progress.receives == 0 {
        return String::new();
    }

    match progress.bytes_total {
        Some(total) => format!("{} of {}", bytes(progress.bytes_done), bytes(total)),
        None => bytes(progress.bytes_done),
    }
}

/// Returns a member's progress from 0 to 1: by bytes if it receives a known amount, and otherwise by partitions.
fn fraction_done(progress: &MemberProgress) -> f64 {
    if let Some(bytes_total) = progress.bytes_total
        && bytes_total > 0
        && progress.receives > 0
    {
        return fraction(progress.bytes_done, bytes_total);
    }

    let partitions_done = progress.received + progress.given;
    let partitions_total = progress.receives + progress.gives;
    fraction(partitions_done as u64, partitions_total as u64)
}

fn fraction(done: u64, total: u64) -> f64 {
    if total == 0 {
        return 0.0;
    }

    // A total in bytes is an estimate, so `done` can exceed it.
    (done as f64 / total as f64).min(1.0)
}

/// Says why some transfers of `member` make no progress.
fn describe_obstacle(obstacle: &MemberObstacle, member: &str) -> String {
    let other = obstacle.node.as_deref().unwrap_or("the other member");
    let why = match obstacle.obstacle.as_str() {
        "member-down" => format!("{other} is down"),
        "no-answer" => format!("{other} is not responding"),
        "not-installed" => format!("{other} does not know about the move yet"),
        "recovering" => format!("{other} is itself being refilled"),
        "disk" => format!("the disk of {member} is too full or failing"),
        // A node of a later release may report other obstacles.
        unknown => format!("{unknown} ({other})"),
    };
    format!("{why} ({})", counted(obstacle.partitions, "partition", "partitions"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// `n4` joins, and gets partitions that `n1` and `n2` give up.
    pub(crate) fn joining() -> (Transfers, Vec<Member>) {
        let transfers = json!({"active": [], "queued": 3, "silent": [], "members": [
            {"id": "0d", "name": "n4", "receives": 12, "received": 4, "gives": 0, "given": 0, "copying": 2, "queued": 6,
                "removing": 0, "bytes_done": 1024, "bytes_total": 4096, "bytes_per_second": 512, "eta_seconds": 180,
                "obstacles": [{"obstacle": "no-answer", "node": "n2", "partitions": 1}]},
            {"id": "0a", "name": "n1", "receives": 0, "received": 0, "gives": 6, "given": 3, "copying": 0, "queued": 0,
                "removing": 1, "bytes_done": 0, "bytes_total": null, "bytes_per_second": 0, "eta_seconds": null,
                "obstacles": []}]});
        let members = [("n1", "up"), ("n2", "down"), ("n4", "joining")].map(|(name, state)| {
            let member = json!({"id": name, "name": name, "zone": "a", "weight": 1, "state": state,
                "client_addr": "h:1", "peer_addr": "", "owned_partitions": 1, "share": 1.0, "version": "0.1.0",
                "disk": {"used_bytes": 0, "available_bytes": 0}});
            serde_json::from_value(member).unwrap()
        });
        (serde_json::from_value(transfers).unwrap(), members.into())
    }

    #[test]
    fn a_table_says_how_far_each_member_is_and_what_holds_it_up() {
        let (mut transfers, members) = joining();
        let table = describe(&transfers, &members).unwrap();
        let lines: Vec<&str> = table.lines().collect();
        let expected = "n4    joins   received 4 of 12         1.00 KiB of 4.00 KiB  512 B/s  3m         n2 is \
                        not responding (1 partition)";
        assert_eq!(lines[1], expected);
        assert!(lines[2].starts_with("n1    -       sent 3 of 6, deleting 1  -  "), "{table}");
        transfers.silent = vec!["n2".into()];
        assert!(
            describe(&transfers, &members).unwrap().ends_with("\nn2 is not responding: its transfers are not shown")
        );
    }

    #[test]
    fn a_line_has_what_applies() {
        let (transfers, members) = joining();
        let lines: Vec<String> = transfers.members.iter().map(|moves| progress_line(moves, &members)).collect();
        let expected = "n4 joins: received 4 of 12, 1.00 KiB of 4.00 KiB, 512 B/s, 3m left, n2 is not responding \
                        (1 partition)";
        assert_eq!(lines, [expected, "n1: sent 3 of 6, deleting 1"]);
        let shares: Vec<f64> = transfers.members.iter().map(fraction_done).collect();
        assert_eq!(shares, [0.25, 0.5]);
    }

    #[test]
    fn nothing_is_no_table() {
        assert_eq!(describe(&Transfers::default(), &[]), None);
    }

    #[test]
    fn an_obstacle_of_a_newer_node_is_shown_as_it_is() {
        let obstacle = |obstacle: &str, node: Option<&str>| MemberObstacle {
            obstacle: obstacle.into(),
            node: node.map(Into::into),
            partitions: 2,
        };
        assert_eq!(
            describe_obstacle(&obstacle("disk", Some("n2")), "n4"),
            "the disk of n4 is too full or failing (2 partitions)"
        );
        assert_eq!(describe_obstacle(&obstacle("moon", None), "n4"), "moon (the other member) (2 partitions)");
    }
}

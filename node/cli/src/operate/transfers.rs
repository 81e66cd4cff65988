//! `rondo transfers`: the partitions that move between members.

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
    let endpoint = &args.target.endpoint;
    if args.wait {
        if wait::observe(endpoint).await?.rests() {
            say("no transfers yet. A change can take up to 10 s to start");
        }
        wait::until(endpoint, wait::Goal::Rest).await?;
    }
    if args.target.output == Output::Json {
        let answer = fetch(endpoint, "/v1/transfers").await?;
        return show(&args.target, &answer, String::new);
    }
    let now = wait::observe(endpoint).await?;
    let moves = text(&now.transfers, &now.cluster.members);
    print(&moves.unwrap_or_else(|| "no transfers in progress".into()))
}

/// Returns a table of the members that change, or `None` if nothing moves.
pub(crate) fn text(transfers: &Transfers, members: &[Member]) -> Option<String> {
    let silent = transfers.silent.iter().map(|name| format!("\n{name} is not responding: its transfers are not shown"));
    let silent: String = silent.collect();
    if transfers.members.is_empty() {
        return (!silent.is_empty()).then(|| silent.trim_start().into());
    }
    let header = ["name", "change", "partitions", "copied", "rate", "time left", "held up by"];
    let cell = |text: String| if text.is_empty() { "-".into() } else { text };
    let rows = transfers.members.iter().map(|moves| cells(moves, members).map(cell).to_vec());
    Some(table(&header, &rows.collect::<Vec<_>>()) + &silent)
}

/// Name, change, partitions, bytes, rate, time left, and obstacles. What does not apply is empty.
fn cells(moves: &MemberProgress, members: &[Member]) -> [String; 7] {
    let state = members.iter().find(|member| member.name == moves.name).map_or("", |member| &member.state);
    let change = match state {
        "joining" => "joins",
        "leaving" => "leaves",
        _ => "",
    };
    let copied = match moves.bytes_total {
        _ if moves.receives == 0 => String::new(),
        Some(total) => format!("{} of {}", bytes(moves.bytes_done), bytes(total)),
        None => bytes(moves.bytes_done),
    };
    let rate = if moves.bytes_per_second == 0 { String::new() } else { format!("{}/s", bytes(moves.bytes_per_second)) };
    let time_left = moves.eta_seconds.map(|seconds| format!("{:#}", HumanDuration(Duration::from_secs(seconds))));
    let obstacles: Vec<String> = moves.obstacles.iter().map(|obstacle| in_words(obstacle, &moves.name)).collect();
    [
        moves.name.clone(),
        change.into(),
        partitions(moves),
        copied,
        rate,
        time_left.unwrap_or_default(),
        obstacles.join("; "),
    ]
}

fn partitions(moves: &MemberProgress) -> String {
    let received = (moves.receives > 0).then(|| format!("received {} of {}", moves.received, moves.receives));
    let given = (moves.gives > 0).then(|| format!("sent {} of {}", moves.given, moves.gives));
    let removing = (moves.removing > 0).then(|| format!("deleting {}", moves.removing));
    received.into_iter().chain(given).chain(removing).collect::<Vec<_>>().join(", ")
}

/// The part that is done, 0 to 1.
fn share(moves: &MemberProgress) -> f64 {
    let part = |done: u64, all: u64| if all == 0 { 0.0 } else { (done as f64 / all as f64).min(1.0) };
    match moves.bytes_total {
        Some(total) if total > 0 && moves.receives > 0 => part(moves.bytes_done, total),
        _ => part((moves.received + moves.given) as u64, (moves.receives + moves.gives) as u64),
    }
}

/// The same as the cells, in one line.
fn line(moves: &MemberProgress, members: &[Member]) -> String {
    let [name, change, partitions, copied, rate, time_left, obstacles] = cells(moves, members);
    let time_left = if time_left.is_empty() { time_left } else { format!("{time_left} left") };
    let parts = [partitions, copied, rate, time_left, obstacles];
    let parts: Vec<String> = parts.into_iter().filter(|part| !part.is_empty()).collect();
    format!("{}: {}", format!("{name} {change}").trim_end(), parts.join(", "))
}

/// `member` is the one that is held up.
fn in_words(obstacle: &MemberObstacle, member: &str) -> String {
    let other = obstacle.node.as_deref().unwrap_or("the other member");
    let why = match &*obstacle.obstacle {
        "member-down" => format!("{other} is down"),
        "no-answer" => format!("{other} is not responding"),
        "not-installed" => format!("{other} does not know about the move yet"),
        "recovering" => format!("{other} is itself being refilled"),
        "disk" => format!("the disk of {member} is too full or failing"),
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
        let table = text(&transfers, &members).unwrap();
        let lines: Vec<&str> = table.lines().collect();
        let expected = "n4    joins   received 4 of 12         1.00 KiB of 4.00 KiB  512 B/s  3m         n2 is \
                        not responding (1 partition)";
        assert_eq!(lines[1], expected);
        assert!(lines[2].starts_with("n1    -       sent 3 of 6, deleting 1  -  "), "{table}");
        transfers.silent = vec!["n2".into()];
        assert!(text(&transfers, &members).unwrap().ends_with("\nn2 is not responding: its transfers are not shown"));
    }

    #[test]
    fn a_line_has_what_applies() {
        let (transfers, members) = joining();
        let lines: Vec<String> = transfers.members.iter().map(|moves| line(moves, &members)).collect();
        let expected = "n4 joins: received 4 of 12, 1.00 KiB of 4.00 KiB, 512 B/s, 3m left, n2 is not responding \
                        (1 partition)";
        assert_eq!(lines, [expected, "n1: sent 3 of 6, deleting 1"]);
        let shares: Vec<f64> = transfers.members.iter().map(share).collect();
        assert_eq!(shares, [0.25, 0.5]);
    }

    #[test]
    fn nothing_is_no_table() {
        assert_eq!(text(&Transfers::default(), &[]), None);
    }

    #[test]
    fn an_obstacle_of_a_newer_node_is_shown_as_it_is() {
        let obstacle = |obstacle: &str, node: Option<&str>| MemberObstacle {
            obstacle: obstacle.into(),
            node: node.map(Into::into),
            partitions: 2,
        };
        assert_eq!(
            in_words(&obstacle("disk", Some("n2")), "n4"),
            "the disk of n4 is too full or failing (2 partitions)"
        );
        assert_eq!(in_words(&obstacle("moon", None), "n4"), "moon (the other member) (2 partitions)");
    }
}

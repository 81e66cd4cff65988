//! `rondo leave | stay | remove | replace | weight | zone | regions`: changes the membership. `rondo plan` previews
//! these changes.
//!
//! A change has three stages. A node *accepts* the request, the voters *decide* on it, and then partitions move. A
//! command returns after the first stage, or with `--wait` after the last.

pub(crate) mod arguments;
pub(crate) mod drain;
pub(crate) mod recover;
pub(crate) mod regions;
pub(crate) mod upgrade;

use std::time::Duration;

use clap::Args;
use http::Method;
use indicatif::HumanDuration;
use rondo_api::admin::{AcceptedChange, PlannedChange, PlannedMember};
use rondo_api::{Cluster, Drained, Member};
use rondo_client::{Answer, Request};
use rondo_text::counted;
use serde_json::{Value, json};

use self::arguments::{ChangeCommand, ChangeOptions, PlanCommand};
use crate::arguments::Target;
use crate::connection::client::{ATTEMPT_TIMEOUT, call, call_unchecked};
use crate::operate::cluster::show;
use crate::operate::transfers::wait::{self, Goal};
use crate::terminal::failure::Failure;
use crate::terminal::output::{bytes, say, table};

/// The longest user name that a node records as the sender of a request.
const SENDER_CHARS_MAX: usize = 100;

/// Requests a change. With `--wait`, returns when it is complete.
pub(crate) async fn change(command: &ChangeCommand<ChangeOptions>) -> Result<(), Failure> {
    let ChangeOptions { target, wait, space } = command.options();

    if let ChangeCommand::Regions { regions, .. } = command {
        // Without arguments, `rondo regions` changes nothing.
        if regions.is_empty() {
            return regions::list(target).await;
        }
        regions::check_all_named(target, regions).await?;
    }

    // `space` is the flag `--ignore-space`.
    let request = space.applied_to(command.request());
    let response = match command {
        // Without a name, the node that receives the request leaves. `send` first checks the node, and turns to another
        // endpoint if it is slow or cut off. That would make the wrong node leave, so the check is skipped.
        ChangeCommand::Leave { member: None, .. } => {
            call_unchecked(&target.endpoint, request, None).await?.successful()?
        }
        _ => send(target, request).await?,
    };

    let accepted: AcceptedChange = response.json()?;
    let what = format!("{} {}", accepted.change, command.subject(&accepted.node));
    if !wait {
        return show(target, &response, || {
            format!("{what}: accepted. The change starts within seconds; `rondo transfers --wait` shows its progress")
        });
    }

    say(&format!("{what}: accepted. The change starts within seconds"));
    wait_until_complete(command, &accepted, target).await?;
    show(target, &response, || format!("{what}: complete"))
}

/// Waits until the voters have decided on the change, and its partitions have moved.
async fn wait_until_complete(
    command: &ChangeCommand<ChangeOptions>,
    accepted: &AcceptedChange,
    target: &Target,
) -> Result<(), Failure> {
    if let ChangeCommand::Regions { regions, .. } = command {
        let is_as_requested = |cluster: &Cluster| regions::are_reflected_in(regions, cluster);
        return wait::until(&target.endpoint, Goal::Cluster(&is_as_requested)).await;
    }

    let is_as_requested = |member: Option<&Member>| command.is_reflected_in(member);
    let goal = Goal::Member { member: &accepted.id, is_as_requested: &is_as_requested };
    wait::until(&target.endpoint, goal).await
}

/// `rondo plan`: shows what a change would move. Changes nothing.
pub(crate) async fn plan(command: &PlanCommand) -> Result<(), Failure> {
    match command {
        PlanCommand::Join { name, region, zone, weight, target } => {
            let mut body = json!({"node": name, "zone": zone, "weight": weight});

            // Releases without regions reject this field, so it is sent only if it is set.
            if let Some(region) = region {
                body["region"] = json!(region);
            }

            let response = send_as_plan(target, admin_request("join", &body)).await?;
            let planned: PlannedChange = response.json()?;
            show(target, &response, || describe_plan(&planned))
        }
        PlanCommand::Drain { member, target } => plan_drain(member.as_deref(), target).await,
        PlanCommand::Change(change) => plan_change(change).await,
    }
}

async fn plan_change(change: &ChangeCommand<Target>) -> Result<(), Failure> {
    let target = change.options();
    if let ChangeCommand::Regions { regions, .. } = change {
        regions::check_all_named(target, regions).await?;
    }

    let response = send_as_plan(target, change.request()).await?;
    let mut planned: PlannedChange = response.json()?;
    planned.node = change.subject(&planned.node);
    show(target, &response, || describe_plan(&planned))
}

/// Says whether a member may stop now. If it may not, the node refuses the request with the reason.
async fn plan_drain(member: Option<&str>, target: &Target) -> Result<(), Failure> {
    let request = admin_request("drain", &json!({"node": member, "if_safe": true}));
    let response = send_as_plan(target, request).await?;

    // `if_stopped` counts the partitions by how many replicas they would have left without the member.
    let Drained { node, if_stopped, .. } = response.json()?;
    show(target, &response, || match if_stopped.below_quorum {
        0 => format!(
            "{node} can stop now. Every partition keeps its quorum without it. Before you replace its disk, run \
             rondo drain {node} --wait"
        ),
        lost => format!(
            "{node} can stop now. While it is stopped, {lost} will have no quorum in at least one bucket. Waiting \
             would not change that",
            lost = counted(lost, "partition", "partitions")
        ),
    })
}

/// Sends the request for a change as a dry run.
async fn send_as_plan(target: &Target, mut request: Request) -> Result<Answer, Failure> {
    request.path.push_str("?plan=true");
    send(target, request.only_reading()).await
}

/// Sends a request to the first endpoint that responds and sees most members. Fails unless it succeeds there.
async fn send(target: &Target, request: Request) -> Result<Answer, Failure> {
    Ok(call(&target.endpoint, request, ATTEMPT_TIMEOUT).await?.successful()?)
}

/// Creates a POST to `/v1/admin/{command}`. It names the local user, whom `rondo events` then shows as the sender.
pub(crate) fn admin_request(command: &str, body: &Value) -> Request {
    Request::new(Method::POST, format!("/v1/admin/{command}"))
        .optional("Rondo-By", user_name().as_deref())
        .header("Content-Type", "application/json")
        .body(body.to_string())
}

/// Returns the login name of the user, if a node would record it.
fn user_name() -> Option<String> {
    let name = std::env::var("USER").or_else(|_| std::env::var("LOGNAME")).ok()?;

    let has_valid_length = (1..=SENDER_CHARS_MAX).contains(&name.len());
    let is_printable = name.bytes().all(|byte| byte.is_ascii_graphic());
    if has_valid_length && is_printable { Some(name) } else { None }
}

impl<O: Args> ChangeCommand<O> {
    fn options(&self) -> &O {
        match self {
            Self::Leave { options, .. }
            | Self::Stay { options, .. }
            | Self::Remove { options, .. }
            | Self::Replace { options, .. }
            | Self::Weight { options, .. }
            | Self::Zone { options, .. }
            | Self::Regions { options, .. } => options,
        }
    }

    /// Returns what the change applies to, for messages: regions such as `eu=3 us=3`, or else `member`, the name from
    /// the node's response.
    fn subject(&self, member: &str) -> String {
        match self {
            Self::Regions { regions, .. } => Vec::from_iter(regions.iter().map(ToString::to_string)).join(" "),
            _ => member.into(),
        }
    }

    fn request(&self) -> Request {
        match self {
            Self::Leave { member: None, .. } => admin_request("leave", &json!({})),
            Self::Leave { member: Some(member), .. } => admin_request("leave", &json!({"node": member})),
            Self::Stay { member, .. } => admin_request("stay", &json!({"node": member})),
            Self::Remove { member, .. } => admin_request("remove", &json!({"node": member})),
            Self::Replace { lost, new, .. } => admin_request("replace", &json!({"old": lost, "new": new})),
            Self::Weight { member, weight, .. } => admin_request("weight", &json!({"node": member, "weight": weight})),
            Self::Zone { member, zone, .. } => admin_request("zone", &json!({"node": member, "zone": zone})),
            Self::Regions { regions, .. } => admin_request("regions", &json!({ "regions": regions })),
        }
    }

    /// Whether the affected member shows that the voters have decided on the change. `member` is `None` if that node is
    /// not in the list of members.
    fn is_reflected_in(&self, member: Option<&Member>) -> bool {
        match self {
            Self::Leave { .. } => member.is_none_or(|member| member.state == "leaving"),
            Self::Stay { .. } => member.is_some_and(|member| member.state != "leaving"),
            Self::Remove { .. } | Self::Replace { .. } => member.is_none(),
            Self::Weight { weight, .. } => member.is_some_and(|member| member.weight == *weight),
            Self::Zone { zone, .. } => member.is_some_and(|member| member.zone == *zone),
            // This change affects no single member. `regions::are_reflected_in` checks it.
            Self::Regions { .. } => false,
        }
    }
}

fn describe_plan(planned: &PlannedChange) -> String {
    let PlannedChange { change, node, partitions, .. } = planned;
    let size = bytes(planned.bytes);
    let time = HumanDuration(Duration::from_secs(planned.eta_seconds));
    let outcome = match planned.bytes_missing {
        0 => format!("taking about {time} on an idle cluster"),
        missing => format!("but they do not fit: the disks lack about {}", bytes(missing)),
    };
    let summary = format!(
        "{change} {node}: {partitions} would move, about {size}, {outcome}. Nothing has changed",
        partitions = counted(partitions, "partition replica", "partition replicas")
    );

    let mut rows: Vec<_> = planned.members.iter().map(plan_row).collect();
    rows.sort_unstable();
    format!("{summary}\n\n{}", table(&["name", "receives", "sends", "would own", "room", "lacks"], &rows))
}

fn plan_row(member: &PlannedMember) -> Vec<String> {
    let free_space = match member.bytes_room {
        Some(room) => bytes(room),
        None => "unknown".into(),
    };
    let missing_space = if member.bytes_missing == 0 { "-".into() } else { bytes(member.bytes_missing) };

    vec![
        member.name.clone(),
        partitions_with_size(member.receives, member.bytes_received),
        partitions_with_size(member.gives, member.bytes_given),
        member.owns.to_string(),
        free_space,
        missing_space,
    ]
}

/// Returns a cell such as `12 (3.00 MiB)`.
fn partitions_with_size(count: usize, size: u64) -> String {
    if count == 0 { "-".into() } else { format!("{count} ({})", bytes(size)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(subcommand)]
        command: ChangeCommand<ChangeOptions>,
    }

    fn command(line: &str) -> ChangeCommand<ChangeOptions> {
        Line::parse_from(["rondo"].into_iter().chain(line.split(' '))).command
    }

    fn member(state: &str, weight: u32, zone: &str) -> Member {
        let member = json!({"id": "0a", "name": "n2", "zone": zone, "weight": weight, "state": state, "client_addr": "",
            "peer_addr": "", "owned_partitions": 1, "share": 1.0, "version": "0.1.0",
            "disk": {"used_bytes": 0, "available_bytes": 0}});
        serde_json::from_value(member).unwrap()
    }

    #[test]
    fn every_command_has_its_route_and_body() {
        for (line, path, body) in [
            ("leave", "leave", json!({})),
            ("leave n2", "leave", json!({"node": "n2"})),
            ("stay n2 --wait", "stay", json!({"node": "n2"})),
            ("remove n2", "remove", json!({"node": "n2"})),
            ("replace n2 n4", "replace", json!({"old": "n2", "new": "n4"})),
            ("weight n2 3", "weight", json!({"node": "n2", "weight": 3})),
            ("zone n2 b", "zone", json!({"node": "n2", "zone": "b"})),
        ] {
            let request = command(line).request();
            assert_eq!((request.method, request.path), (Method::POST, format!("/v1/admin/{path}")), "{line}");
            assert_eq!(serde_json::from_slice::<Value>(&request.body).unwrap(), body, "{line}");
        }
        assert!(Line::try_parse_from(["rondo", "weight", "n2", "0"]).is_err());
    }

    #[test]
    fn the_member_shows_whether_the_change_is_decided() {
        let (up, leaving, other) = (member("up", 1, "a"), member("leaving", 1, "a"), member("up", 3, "b"));
        for (line, before, after) in [
            ("leave n2", Some(&up), Some(&leaving)),
            ("leave n2", Some(&up), None),
            ("stay n2", Some(&leaving), Some(&up)),
            ("remove n2", Some(&up), None),
            ("replace n2 n4", Some(&up), None),
            ("weight n2 3", Some(&up), Some(&other)),
            ("weight n2 3", None, Some(&other)),
            ("zone n2 b", Some(&up), Some(&other)),
        ] {
            let command = command(line);
            assert!(
                !command.is_reflected_in(before) && command.is_reflected_in(after),
                "{line}: {before:?}, {after:?}"
            );
        }
    }

    #[test]
    fn a_plan_says_what_each_member_would_get_and_give() {
        let member = |name: &str, receives, gives| {
            json!({"id": "0a", "name": name, "receives": receives, "gives": gives, "owns": 16,
                "bytes_received": 1024 * receives, "bytes_given": 1024 * gives})
        };
        let planned = json!({"change": "leave", "node": "n2", "id": "0a", "partitions": 12, "bytes": 12288, "eta_seconds": 90,
            "members": [member("n2", 0, 12), member("n1", 12, 0)]});
        let text = describe_plan(&serde_json::from_value(planned).unwrap());
        let lines: Vec<&str> = text.lines().collect();
        let sum = "leave n2: 12 partition replicas would move, about 12.00 KiB, taking about 2 minutes on an idle \
             cluster. Nothing";
        assert!(lines[0].starts_with(sum), "{}", lines[0]);
        assert_eq!(lines[3], "n1    12 (12.00 KiB)  -               16         unknown  -");
        assert_eq!(lines[4], "n2    -               12 (12.00 KiB)  16         unknown  -");
    }

    #[test]
    fn a_plan_that_does_not_fit_says_so_instead_of_a_time() {
        let member = json!({"id": "0a", "name": "n1", "receives": 4, "gives": 0, "owns": 16, "bytes_received": 4096,
            "bytes_given": 0, "bytes_room": 1024, "bytes_missing": 3072});
        let planned = json!({"change": "leave", "node": "n2", "id": "0b", "partitions": 4, "bytes": 4096,
            "eta_seconds": 1, "bytes_missing": 3072, "members": [member]});
        let text = describe_plan(&serde_json::from_value(planned).unwrap());
        assert!(text.contains("do not fit: the disks lack about 3.00 KiB") && !text.contains("second"), "{text}");
        assert!(text.ends_with("1.00 KiB  3.00 KiB"), "{text}");
    }
}

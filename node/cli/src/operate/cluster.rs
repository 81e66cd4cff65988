//! `rondo status | members | ring`: shows the cluster's health, its members, and where keys are placed.
//!
//! Many other commands also use [`report`] and [`show`], which print a response as text or as JSON.

use http::StatusCode;
use jiff::Timestamp;
use rondo_api::{Advice, Cluster, KeyPlacement, Member, Node, Partitions, Readiness};
use rondo_client::{Answer, Endpoint, Request, encoded};
use rondo_text::counted;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::arguments::{RingArgs, Target};
use crate::bulk::backup::LastBackup;
use crate::connection::client::{ATTEMPT_TIMEOUT, call, call_unchecked, fetch};
use crate::operate::members::{regions, upgrade};
use crate::operate::transfers;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, print, print_json, say, shell_word, table};

/// `rondo status`. The exit code tells a script whether the cluster is healthy.
pub(crate) async fn status(target: &Target) -> Result<(), Failure> {
    let response = call(&target.endpoint, Request::get("/v1/cluster"), ATTEMPT_TIMEOUT).await?;
    if response.status == StatusCode::SERVICE_UNAVAILABLE {
        say(&format!("rondo: {}", response.error()));
        return Err(Failure::Degraded);
    }
    let response = response.successful()?;
    let cluster: Cluster = response.json()?;

    let transfers = match target.output {
        Output::Table => fetch_transfers_table(target, &cluster.members).await,
        Output::Json => None,
    };
    let last_backup = LastBackup::read(&target.endpoint).await;

    match target.output {
        Output::Table => print(&describe_status(&cluster, last_backup, transfers))?,
        Output::Json => {
            let mut status: Value = response.json()?;
            status["last_backup"] = json!(last_backup);
            print_json(&status)?;
        }
    }

    if cluster.health != "healthy" || cluster.advice.iter().any(Advice::is_critical) {
        return Err(Failure::Degraded);
    }
    Ok(())
}

/// Returns a table of the transfers between members, if there are any. Errors are ignored, because the rest of the
/// status matters more.
async fn fetch_transfers_table(target: &Target, members: &[Member]) -> Option<String> {
    let response = fetch(&target.endpoint, "/v1/transfers").await.ok()?;
    let transfers = response.json().ok()?;
    transfers::describe(&transfers, members)
}

/// Returns the text of `rondo status`: the verdict, the overview, and the tables of regions, members and transfers.
fn describe_status(cluster: &Cluster, last_backup: Option<LastBackup>, transfers: Option<String>) -> String {
    let mut overview = vec![summary(cluster)];
    if let Some(backup) = last_backup {
        overview.push(backup.text(Timestamp::now()));
    }
    if let Some(upgrade) = &cluster.upgrade {
        overview.push(upgrade::describe(upgrade));
    }

    let workers = Vec::from_iter(cluster.workers.iter().map(ToString::to_string)).join(", ");
    if !workers.is_empty() {
        overview.push(format!("workers of this node: {workers}"));
    }

    let mut sections = vec![verdict_with_advice(cluster), overview.join("\n")];
    sections.extend(regions::regions_table(&cluster.regions));
    sections.push(status_table(&cluster.members));
    sections.extend(transfers);
    sections.join("\n\n")
}

/// `rondo status --ready`: shows whether one node accepts requests. Container health checks use it.
pub(crate) async fn ready(target: &Target) -> Result<(), Failure> {
    let mut response = call_unchecked(&target.endpoint, Request::get("/readyz?verbose"), None).await?;

    // A node that is not ready responds with 503, and the body says why.
    if response.status != StatusCode::SERVICE_UNAVAILABLE {
        response = response.successful()?;
    }

    let readiness: Readiness = response.json()?;
    show(target, &response, || describe_readiness(&readiness))?;

    if !readiness.ready {
        return Err(Failure::Degraded);
    }
    Ok(())
}

fn describe_readiness(readiness: &Readiness) -> String {
    if readiness.ready {
        return "ready".into();
    }
    if readiness.draining {
        return "draining".into();
    }

    match &readiness.waiting_for {
        Some(what) => format!("waiting for {what}"),
        None => "not ready".into(),
    }
}

/// `rondo config show --cluster`: prints the settings that apply to the whole cluster.
pub(crate) async fn settings(endpoints: &[Endpoint], output: Output) -> Result<(), Failure> {
    let cluster: Cluster = fetch(endpoints, "/v1/cluster").await?.json()?;
    let settings = [("n", u32::from(cluster.n)), ("partitions", cluster.partitions.total)];

    match output {
        Output::Table => {
            let rows = settings.map(|(key, value)| vec![key.to_owned(), value.to_string()]);
            print(&table(&["setting", "value"], &rows))
        }
        Output::Json => {
            let items = settings.map(|(key, value)| json!({"key": key, "value": value}));
            print_json(&Value::from_iter(items))
        }
    }
}

/// `rondo members`.
pub(crate) async fn members(target: &Target) -> Result<(), Failure> {
    report(target, "/v1/cluster", |cluster: &Cluster| members_table(&cluster.members)).await
}

/// `rondo ring`: shows the replicas of one key, or without a key each member's share of the ring.
pub(crate) async fn ring(args: &RingArgs) -> Result<(), Failure> {
    let Some(key) = &args.key else {
        return report(&args.target, "/v1/cluster", describe_ring).await;
    };

    // Other commands take BUCKET/KEY, so the user may have meant that. It is only a hint, because scripts rely on this
    // command treating a slash as part of the key.
    if args.bucket.is_none()
        && let Some((first, rest)) = key.split_once('/')
    {
        let line = format!("rondo ring {} --bucket {}", shell_word(rest), shell_word(first));
        say(&format!("rondo: treating {key:?} as a key in the default bucket; for the bucket {first:?}, use: {line}"));
    }

    let bucket = args.bucket.as_deref().unwrap_or("default");
    let path = format!("/v1/ring?bucket={}&key={}", encoded(bucket), encoded(key));
    report(&args.target, &path, |placement| describe_placement(placement, bucket)).await
}

/// Sends a GET, and prints the response as `--output` says: as JSON, or as the text that `describe` makes of it.
pub(crate) async fn report<T: DeserializeOwned>(
    target: &Target,
    path: &str,
    describe: impl FnOnce(&T) -> String,
) -> Result<(), Failure> {
    let response = fetch(&target.endpoint, path).await?;
    match target.output {
        Output::Table => print(&describe(&response.json()?)),
        Output::Json => print_json(&response.json()?),
    }
}

/// Prints a response as `--output` says: as JSON, or as the text from `describe`.
pub(crate) fn show(target: &Target, response: &Answer, describe: impl FnOnce() -> String) -> Result<(), Failure> {
    match target.output {
        Output::Table => print(&describe()),
        Output::Json => print_json(&response.json::<Value>()?),
    }
}

/// Returns the node's one-line assessment of the cluster, and a line for each problem with its remedy.
fn verdict_with_advice(cluster: &Cluster) -> String {
    let mut text = cluster.verdict.clone();
    for advice in &cluster.advice {
        text.push_str(&format!("\n- {}. {}.", advice.problem, advice.remedy));
    }
    text
}

/// Returns the cluster's identity and how well its partitions are replicated, with a warning if the node is insecure.
fn summary(cluster: &Cluster) -> String {
    let Partitions { total, all_owners, quorum, below_quorum } = cluster.partitions;

    // `insecure` lists the protections that the node lacks.
    let without = cluster.insecure.join(", ");
    let warning = if without.is_empty() {
        String::new()
    } else {
        format!("\ninsecure: other machines can reach this node without {without}")
    };

    format!(
        "cluster {}: {}, epoch {}, voters: {}\n{total}: {all_owners} fully replicated, {quorum} with a quorum, \
         {below_quorum} below quorum{}",
        cluster.cluster_id,
        cluster.health,
        cluster.epoch,
        cluster.voters.join(", "),
        warning,
        total = counted(total, "partition", "partitions")
    )
}

/// Returns the short table of members for `rondo status`.
fn status_table(members: &[Member]) -> String {
    let header = ["name", "state", "zone", "weight", "share", "used", "free", "client address"];

    let mut rows = Vec::new();
    for member in members {
        rows.push(vec![
            member.name.clone(),
            member.state.clone(),
            qualified_zone(member.region.as_deref(), &member.zone),
            member.weight.to_string(),
            percent(member.share),
            bytes(member.disk.used_bytes),
            bytes(member.disk.available_bytes),
            member.client_addr.clone(),
        ]);
    }
    table(&header, &rows)
}

/// Returns the full table for `rondo members`.
fn members_table(members: &[Member]) -> String {
    let header =
        ["name", "id", "state", "zone", "weight", "client address", "peer address", "share", "used", "free", "version"];

    let mut rows = Vec::new();
    for member in members {
        rows.push(vec![
            member.name.clone(),
            member.id.clone(),
            member.state.clone(),
            qualified_zone(member.region.as_deref(), &member.zone),
            member.weight.to_string(),
            member.client_addr.clone(),
            member.peer_addr.clone(),
            percent(member.share),
            bytes(member.disk.used_bytes),
            bytes(member.disk.available_bytes),
            member.version.clone(),
        ]);
    }
    table(&header, &rows)
}

fn describe_ring(cluster: &Cluster) -> String {
    let mut rows = Vec::new();
    for member in &cluster.members {
        rows.push(vec![
            member.name.clone(),
            qualified_zone(member.region.as_deref(), &member.zone),
            member.owned_partitions.to_string(),
            percent(member.share),
        ]);
    }

    let members = table(&["name", "zone", "partition replicas", "share"], &rows);
    let partitions = counted(cluster.partitions.total, "partition", "partitions");
    format!("{}, epoch {}\n\n{members}", partitions, cluster.epoch)
}

/// Returns a key's position on the ring, and its preference list: the replicas, then the fallbacks.
fn describe_placement(placement: &KeyPlacement, bucket: &str) -> String {
    let mut rows = Vec::new();
    for (index, replica) in placement.owners.iter().enumerate() {
        rows.push(placement_row(&format!("replica {}", index + 1), replica));
    }
    for fallback in &placement.fallbacks {
        rows.push(placement_row("fallback", fallback));
    }

    let nodes = table(&["role", "name", "zone", "id"], &rows);
    let KeyPlacement { token, partition, n, epoch, .. } = placement;
    format!("token {token}, partition {partition}, N {n}, epoch {epoch} (bucket {bucket})\n\n{nodes}")
}

fn placement_row(role: &str, node: &Node) -> Vec<String> {
    let name = node.name.as_deref().unwrap_or("(unknown)");
    let zone = node.zone.as_deref().unwrap_or("(unknown)");
    vec![role.to_string(), name.to_string(), qualified_zone(node.region.as_deref(), zone), node.id.clone()]
}

/// Returns `region/zone`, or only the zone if there is no region.
fn qualified_zone(region: Option<&str>, zone: &str) -> String {
    match region {
        Some(region) => format!("{region}/{zone}"),
        None => zone.into(),
    }
}

fn percent(share: f64) -> String {
    format!("{:.1} %", 100.0 * share)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn cluster() -> Cluster {
        let member = |name: &str, state: &str| {
            json!({"id": "00ff", "name": name, "zone": "a", "weight": 1, "state": state, "client_addr": "127.0.0.1:7700",
                "peer_addr": "127.0.0.1:7701", "owned_partitions": 256, "share": 0.3333, "version": "0.1.0",
                "disk": {"used_bytes": 2048, "available_bytes": 1048576}, "later": true})
        };
        let cluster = json!({"cluster_id": "c1", "health": "degraded", "reasons": ["n2 is down"], "epoch": 1, "voters": ["n1", "n2"], "n": 3,
            "members": [member("n1", "up"), member("n2", "down")],
            "partitions": {"total": 256, "all_owners": 0, "quorum": 256, "below_quorum": 0}});
        serde_json::from_value(cluster).unwrap()
    }

    #[test]
    fn the_summary_says_what_is_missing() {
        let text = summary(&cluster());
        assert!(text.starts_with(
            "cluster c1: degraded, epoch 1, voters: n1, n2\n256 partitions: 0 fully replicated, 256 with a quorum"
        ));
        assert!(text.ends_with(" below quorum"), "{text}");
        let members = status_table(&cluster().members);
        let expected = "n2    down   a     1       33.3 %  2.00 KiB  1.00 MiB  127.0.0.1:7700";
        assert_eq!(members.lines().nth(2), Some(expected), "{members}");
    }

    #[test]
    fn a_node_that_is_not_ready_says_why() {
        let words = |ready, draining, what: Option<&str>| {
            describe_readiness(&Readiness {
                ready,
                draining,
                waiting_for: what.map(Into::into),
                ..Readiness::default()
            })
        };
        assert_eq!(words(true, false, None), "ready");
        assert_eq!(words(false, true, None), "draining");
        assert_eq!(words(false, false, Some("its peers")), "waiting for its peers");
    }

    #[test]
    fn members_show_their_disks() {
        let text = members_table(&cluster().members);
        assert!(text.contains("2.00 KiB") && text.contains("1.00 MiB"), "{text}");
        assert!(describe_ring(&cluster()).contains("256                 33.3 %"), "{}", describe_ring(&cluster()));
    }

    #[test]
    fn a_key_has_replicas_in_order() {
        let node = |name: &str| json!({"id": "00", "name": name, "zone": "a"});
        let place = json!({"token": "ab", "partition": 7, "epoch": 1, "n": 2, "owners": [node("n2"), node("n1")],
            "fallbacks": [node("n3")]});
        let text = describe_placement(&serde_json::from_value(place).unwrap(), "b");
        let roles: Vec<_> = text.lines().skip(3).map(|line| line.split("  ").next().unwrap()).collect();
        assert_eq!(roles, ["replica 1", "replica 2", "fallback"]);
    }
}

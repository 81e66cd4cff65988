//! `rondo status | members | ring`.

use http::StatusCode;
use jiff::Timestamp;
use rondo_api::{Advice, Cluster, KeyPlacement, Member, Node, Partitions, Readiness};
use rondo_client::{Answer, Endpoint, Request, encoded};
use rondo_text::counted;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::arguments::{RingArgs, Target};
use crate::bulk::backup::LastBackup;
use crate::connection::client::{PATIENCE, call, call_unchecked, fetch};
use crate::operate::members::{regions, upgrade};
use crate::operate::transfers;
use crate::terminal::failure::Failure;
use crate::terminal::output::{Output, bytes, print, print_json, say, shell_word, table};

pub(crate) async fn status(target: &Target) -> Result<(), Failure> {
    let answer = call(&target.endpoint, Request::get("/v1/cluster"), PATIENCE).await?;
    if answer.status == StatusCode::SERVICE_UNAVAILABLE {
        say(&format!("rondo: {}", answer.error()));
        return Err(Failure::Degraded);
    }
    let answer = answer.successful()?;
    let cluster: Cluster = answer.json()?;
    let moves = moves(target, &cluster.members).await.map(|moves| format!("\n\n{moves}")).unwrap_or_default();
    let backup = LastBackup::read(&target.endpoint).await;
    match target.output {
        Output::Table => {
            let backup = backup.map(|last| format!("\n{}", last.text(Timestamp::now()))).unwrap_or_default();
            let version =
                cluster.upgrade.as_ref().map(|one| format!("\n{}", upgrade::in_words(one))).unwrap_or_default();
            let (verdict, summary) = (verdict(&cluster), summary(&cluster));
            let workers = Vec::from_iter(cluster.workers.iter().map(ToString::to_string)).join(", ");
            let workers = if workers.is_empty() { workers } else { format!("\nworkers of this node: {workers}") };
            let tables = Vec::from_iter(regions::text(&cluster.regions).into_iter().chain([short(&cluster.members)]));
            print(&format!("{verdict}\n\n{summary}{backup}{version}{workers}\n\n{}{moves}", tables.join("\n\n")))?;
        }
        Output::Json => {
            let mut shown: Value = answer.json()?;
            shown["last_backup"] = json!(backup);
            print_json(&shown)?;
        }
    }
    if cluster.health == "healthy" && !cluster.advice.iter().any(Advice::is_critical) {
        Ok(())
    } else {
        Err(Failure::Degraded)
    }
}

/// Returns what moves between the members. `None` if nothing does, or if the node cannot say: the rest of the status
/// matters more then.
async fn moves(target: &Target, members: &[Member]) -> Option<String> {
    if target.output == Output::Json {
        return None;
    }
    let answer = fetch(&target.endpoint, "/v1/transfers").await.ok()?;
    transfers::text(&answer.json().ok()?, members)
}

/// Shows whether one node accepts requests. Container health checks use it.
pub(crate) async fn ready(target: &Target) -> Result<(), Failure> {
    let answer = call_unchecked(&target.endpoint, Request::get("/readyz?verbose"), None).await?;
    let known = [StatusCode::OK, StatusCode::SERVICE_UNAVAILABLE].contains(&answer.status);
    let answer = if known { answer } else { answer.successful()? };
    let readiness: Readiness = answer.json()?;
    show(target, &answer, || in_words(&readiness))?;
    if readiness.ready { Ok(()) } else { Err(Failure::Degraded) }
}

fn in_words(readiness: &Readiness) -> String {
    match (&readiness.waiting_for, readiness.draining) {
        _ if readiness.ready => "ready".into(),
        (_, true) => "draining".into(),
        (Some(what), _) => format!("waiting for {what}"),
        (None, _) => "not ready".into(),
    }
}

/// Prints the settings that apply to the whole cluster.
pub(crate) async fn settings(endpoint: &[Endpoint], output: Output) -> Result<(), Failure> {
    let answer = fetch(endpoint, "/v1/cluster").await?;
    let cluster: Cluster = answer.json()?;
    let settings = [("n", u32::from(cluster.n)), ("partitions", cluster.partitions.total)];
    match output {
        Output::Table => {
            let row = |(key, value): (&str, u32)| vec![key.to_owned(), value.to_string()];
            print(&table(&["setting", "value"], &settings.map(row)))
        }
        Output::Json => {
            print_json(&settings.map(|(key, value)| json!({"key": key, "value": value})).into_iter().collect::<Value>())
        }
    }
}

pub(crate) async fn members(target: &Target) -> Result<(), Failure> {
    report(target, "/v1/cluster", |cluster: &Cluster| long(&cluster.members)).await
}

pub(crate) async fn ring(args: &RingArgs) -> Result<(), Failure> {
    let Some(key) = &args.key else { return report(&args.target, "/v1/cluster", ownership).await };
    let bucket = args.bucket.as_deref().unwrap_or("default");
    // Other commands take BUCKET/KEY. Here, scripts rely on a slash being a part of the key.
    if let (None, Some((first, rest))) = (&args.bucket, key.split_once('/')) {
        let line = format!("rondo ring {} --bucket {}", shell_word(rest), shell_word(first));
        say(&format!("rondo: treating {key:?} as a key in the default bucket; for the bucket {first:?}, use: {line}"));
    }
    let text = |place: &KeyPlacement| placement(place, bucket);
    report(&args.target, &format!("/v1/ring?bucket={}&key={}", encoded(bucket), encoded(key)), text).await
}

/// Shows the response to a GET, as text or as JSON.
pub(crate) async fn report<T: DeserializeOwned>(
    target: &Target,
    path: &str,
    text: impl FnOnce(&T) -> String,
) -> Result<(), Failure> {
    let answer = fetch(&target.endpoint, path).await?;
    if target.output == Output::Json { print_json(&answer.json()?) } else { print(&text(&answer.json()?)) }
}

pub(crate) fn show(target: &Target, answer: &Answer, text: impl FnOnce() -> String) -> Result<(), Failure> {
    match target.output {
        Output::Table => print(&text()),
        Output::Json => print_json(&answer.json::<Value>()?),
    }
}

/// Whether everything is all right, and a line for each problem.
fn verdict(cluster: &Cluster) -> String {
    let lines = cluster.advice.iter().map(|advice| format!("\n- {}. {}.", advice.problem, advice.remedy));
    lines.fold(cluster.verdict.clone(), |text, line| text + &line)
}

fn summary(cluster: &Cluster) -> String {
    let Partitions { total, all_owners, quorum, below_quorum } = cluster.partitions;
    let without = cluster.insecure.join(", ");
    let open =
        (!without.is_empty()).then(|| format!("\ninsecure: other machines can reach this node without {without}"));
    format!(
        "cluster {}: {}, epoch {}, voters: {}\n{total}: {all_owners} fully replicated, {quorum} with a quorum, \
         {below_quorum} below quorum{}",
        cluster.cluster_id,
        cluster.health,
        cluster.epoch,
        cluster.voters.join(", "),
        open.unwrap_or_default(),
        total = counted(total, "partition", "partitions")
    )
}

/// A zone, behind its region if it has one.
fn zone(region: Option<&str>, zone: &str) -> String {
    region.map_or_else(|| zone.into(), |region| format!("{region}/{zone}"))
}

fn short(members: &[Member]) -> String {
    let row = |m: &Member| {
        vec![
            m.name.clone(),
            m.state.clone(),
            zone(m.region.as_deref(), &m.zone),
            m.weight.to_string(),
            percent(m.share),
            bytes(m.disk.used_bytes),
            bytes(m.disk.available_bytes),
            m.client_addr.clone(),
        ]
    };
    let header = ["name", "state", "zone", "weight", "share", "used", "free", "client address"];
    table(&header, &members.iter().map(row).collect::<Vec<_>>())
}

fn long(members: &[Member]) -> String {
    let header =
        ["name", "id", "state", "zone", "weight", "client address", "peer address", "share", "used", "free", "version"];
    let row = |m: &Member| {
        vec![
            m.name.clone(),
            m.id.clone(),
            m.state.clone(),
            zone(m.region.as_deref(), &m.zone),
            m.weight.to_string(),
            m.client_addr.clone(),
            m.peer_addr.clone(),
            percent(m.share),
            bytes(m.disk.used_bytes),
            bytes(m.disk.available_bytes),
            m.version.clone(),
        ]
    };
    table(&header, &members.iter().map(row).collect::<Vec<_>>())
}

fn ownership(cluster: &Cluster) -> String {
    let row = |m: &Member| {
        vec![m.name.clone(), zone(m.region.as_deref(), &m.zone), m.owned_partitions.to_string(), percent(m.share)]
    };
    let rows: Vec<_> = cluster.members.iter().map(row).collect();
    let members = table(&["name", "zone", "partition replicas", "share"], &rows);
    format!("{}, epoch {}\n\n{members}", counted(cluster.partitions.total, "partition", "partitions"), cluster.epoch)
}

fn placement(place: &KeyPlacement, bucket: &str) -> String {
    let known = |text: &Option<String>| text.clone().unwrap_or_else(|| "(unknown)".into());
    let row = |role: &str, node: &Node| {
        vec![role.to_string(), known(&node.name), zone(node.region.as_deref(), &known(&node.zone)), node.id.clone()]
    };
    let replicas = place.owners.iter().enumerate().map(|(i, replica)| row(&format!("replica {}", i + 1), replica));
    let fallbacks = place.fallbacks.iter().map(|node| row("fallback", node));
    let rows: Vec<_> = replicas.chain(fallbacks).collect();
    let nodes = table(&["role", "name", "zone", "id"], &rows);
    let KeyPlacement { token, partition, n, epoch, .. } = place;
    format!("token {token}, partition {partition}, N {n}, epoch {epoch} (bucket {bucket})\n\n{nodes}")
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
        let members = short(&cluster().members);
        let expected = "n2    down   a     1       33.3 %  2.00 KiB  1.00 MiB  127.0.0.1:7700";
        assert_eq!(members.lines().nth(2), Some(expected), "{members}");
    }

    #[test]
    fn a_node_that_is_not_ready_says_why() {
        let words = |ready, draining, what: Option<&str>| {
            in_words(&Readiness { ready, draining, waiting_for: what.map(Into::into), ..Readiness::default() })
        };
        assert_eq!(words(true, false, None), "ready");
        assert_eq!(words(false, true, None), "draining");
        assert_eq!(words(false, false, Some("its peers")), "waiting for its peers");
    }

    #[test]
    fn members_show_their_disks() {
        let text = long(&cluster().members);
        assert!(text.contains("2.00 KiB") && text.contains("1.00 MiB"), "{text}");
        assert!(ownership(&cluster()).contains("256                 33.3 %"), "{}", ownership(&cluster()));
    }

    #[test]
    fn a_key_has_replicas_in_order() {
        let node = |name: &str| json!({"id": "00", "name": name, "zone": "a"});
        let place = json!({"token": "ab", "partition": 7, "epoch": 1, "n": 2, "owners": [node("n2"), node("n1")],
            "fallbacks": [node("n3")]});
        let text = placement(&serde_json::from_value(place).unwrap(), "b");
        let roles: Vec<_> = text.lines().skip(3).map(|line| line.split("  ").next().unwrap()).collect();
        assert_eq!(roles, ["replica 1", "replica 2", "fallback"]);
    }
}

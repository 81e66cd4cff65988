//! `POST /v1/admin/recover`: lets the cluster continue after it has permanently lost a majority of its voters, or of
//! the replicas of a partition.
//!
//! The operator names the lost members, and the survivors agree on a topology without them. Writes that only the lost
//! members had are gone. So the request changes nothing unless it has `"confirm":true`, and in either case the response
//! says which partitions and buckets lose data.
//!
//! For example, n1 and n2 are lost, and a partition's replicas are n1, n2 and n3:
//!
//! - With N=3 and W=2, n1 and n2 alone may have acknowledged a write. The partition counts as `without_quorum`.
//! - With N=3 and W=3, n3 has every acknowledged write, so the bucket loses nothing.
//! - With N=2, the bucket's only replicas were n1 and n2. The partition also counts as `without_survivor`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use rondo_api::admin::{BucketLoss, RecoveryLosses};
use rondo_coordinator::{Bucket, Outcome};
use rondo_gossip::decisions::RecoverRefused;
use rondo_ring::topology::{ChangeRefused, Recovery, Role};
use rondo_ring::{NodeId, Topology};
use rondo_server::health::{OwnFindings, Writes, lost_partitions};
use schemars::JsonSchema;
use serde::Deserialize;

use super::changes::Members;
use super::command::Command;
use super::{accepted, name_of, with_names};
use crate::problem::{Kind, Problem};
use crate::router::json;
use crate::routes::{Call, HandlerResult};

/// The time limit for the survivors to agree, which normally takes them seconds.
const AGREED_WITHIN: Duration = Duration::from_secs(60);
/// The example that the response to an invalid body shows. It omits `confirm`, because operators may copy it.
const ALLOWED: &str = r#"{"lost":["n1","n2"]}"#;

/// The body of a request to continue without members that are lost for good.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RecoverWanted", extend("example" = {"lost": ["n1", "n2"]}))]
pub(crate) struct Recover {
    /// Names or ids of members, or names of whole regions.
    #[schemars(length(min = 1), inner(length(min = 1)))]
    lost: Vec<String>,
    /// Without it, the response says what would be lost, and nothing changes.
    #[serde(default)]
    confirm: bool,
}

/// `POST /v1/admin/recover`: gives up members that are lost for good, together with their data.
pub(crate) async fn recover(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    // `is_plan` marks a dry run, which overrides `confirm`. `by` names the client for the event history.
    let Command { body, is_plan, by } = Command::<Recover>::read(state, parts, incoming, ALLOWED).await?;
    let view = state.view()?;
    let lost = lost_members(&body, &Members(&view))?;
    let is_confirmed = body.confirm && !is_plan;

    let service = state.service();
    // The members' health reports, from before the recovery.
    let findings = service.overview().findings(&view).await;

    let recovery = if is_confirmed {
        let agreement = service.admin().recover(lost.clone(), by);
        tokio::time::timeout(AGREED_WITHIN, agreement).await.map_err(|_| timed_out())?
    } else {
        service.admin().plan_recovery(&lost)
    };
    let recovery = recovery.map_err(|error| recovery_problem(&error, view.topology()))?;

    // The buckets, grouped by their N and W.
    let writes = Writes::of(&service.observer(), &view);
    let losses = losses(&recovery, &lost, view.topology(), &writes, &findings, |name| service.bucket(name));
    if !is_confirmed {
        return Ok(json(&losses));
    }
    Ok(accepted(&RecoveryLosses { recovered: true, ..losses }))
}

fn timed_out() -> Problem {
    let detail =
        format!("the surviving members did not agree within {} s, but may still do so", AGREED_WITHIN.as_secs());
    Problem::new(Kind::TimedOut, detail).outcome(Outcome::Unknown)
}

/// The ids of the members that the request names, either one by one or by their region.
fn lost_members(body: &Recover, members: &Members<'_>) -> Result<BTreeSet<NodeId>, Problem> {
    if body.lost.is_empty() {
        return Err(Problem::parameter("lost", "[]", "the names or ids of one or more members"));
    }

    let mut lost = BTreeSet::new();
    for given in &body.lost {
        lost.extend(members.all_named("lost", given)?);
    }
    Ok(lost)
}

/// Works out which data a recovery loses.
///
/// - `before` is the topology that the recovery replaces.
/// - `writes` groups the buckets by their N and W, which determine how many replicas have an acknowledged write.
/// - `findings` has the members' health reports, which show whether a survivor may itself lack writes.
/// - `properties` looks up a bucket by its name.
fn losses(
    recovery: &Recovery,
    lost: &BTreeSet<NodeId>,
    before: &Topology,
    writes: &Writes,
    findings: &BTreeMap<NodeId, OwnFindings>,
    properties: impl Fn(&str) -> Arc<Bucket>,
) -> RecoveryLosses {
    let after = &recovery.topology;
    let survives = |replica| after.member(replica).is_some_and(|member| member.role != Role::Lost);

    let mut bucket_losses = Vec::new();
    // A *level* is one combination of N and W. All buckets of a level lose data in the same partitions, so those are
    // counted once for each level.
    for (level, names) in &writes.buckets {
        let partitions = lost_partitions(after, [*level].into_iter(), findings, survives);
        if partitions.without_survivor + partitions.without_quorum == 0 {
            continue;
        }

        for name in names {
            let bucket = properties(name);
            bucket_losses.push(BucketLoss {
                name: name.clone(),
                without_survivor: partitions.without_survivor,
                linearizable: bucket.is_linearizable(),
                // Whether the bucket will refuse requests until it is restored, or an operator accepts the loss.
                closes: bucket.is_blocked_by_loss(after),
            });
        }
    }
    bucket_losses.sort_by(|one, other| one.name.cmp(&other.name));

    // In the totals, a partition counts if it is affected at any level. Each N is also checked with a majority as its
    // W, because a write can ask for a majority whatever its bucket's W is.
    let all_levels = writes.majorities().chain(writes.buckets.keys().copied());
    let survivors = after.members().iter().filter(|member| member.role == Role::Normal);

    RecoveryLosses {
        change: "recover".into(),
        // The caller sets this if the recovery was carried out.
        recovered: false,
        lost: lost.iter().map(|id| name_of(*id, before)).collect(),
        survivors: survivors.map(|member| member.name.clone()).collect(),
        partitions: lost_partitions(after, all_levels, findings, survives),
        buckets: bucket_losses.iter().map(|loss| loss.name.clone()).collect(),
        bucket_losses,
    }
}

fn recovery_problem(error: &RecoverRefused, topology: &Topology) -> Problem {
    let detail = with_names(error.to_string(), topology);
    match error {
        RecoverRefused::Interrupted => Problem::new(Kind::NotStored, detail).outcome(Outcome::Unknown),
        RecoverRefused::Members(ChangeRefused::NotAMember(_)) => Problem::new(Kind::NoSuchMember, detail),
        _ => Problem::new(Kind::ChangeRefused, detail),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{shown, view};
    use super::*;
    use crate::request::json_body::parse_or_empty as parse;
    use rondo_api::admin::LostPartitions;
    use rondo_ring::ReplicationFactor;
    use serde_json::json;

    /// A bucket for each N, which is its name.
    fn writes(factors: &[u8]) -> Writes {
        let factors = BTreeSet::from_iter(factors.iter().map(|&n| ReplicationFactor::new(n).unwrap()));
        let buckets = factors.iter().map(|&n| ((n.into(), Default::default()), vec![n.get().to_string()])).collect();
        Writes { factors, buckets }
    }

    #[test]
    fn a_recovery_must_be_confirmed() {
        let confirmed = |body: &str| parse::<Recover>(body.as_bytes(), ALLOWED).map(|body| body.confirm);
        assert!(confirmed(r#"{"lost":["n1"],"confirm":true}"#).unwrap());
        assert!(!confirmed(ALLOWED).unwrap() && !confirmed(r#"{"lost":["n1"],"confirm":false}"#).unwrap());
        assert_eq!(confirmed(r#"{"lost":["n1"],"confirm":"yes"}"#).unwrap_err().kind(), Kind::BadRequest);
        assert_eq!(confirmed(r#"{"confirm":true}"#).unwrap_err().kind(), Kind::BadRequest);
    }

    #[test]
    fn a_recovery_says_what_is_lost() {
        let view = view(4);
        let body: Recover = parse(br#"{"lost":["n1","n2","n3"]}"#, "").unwrap();
        let lost = lost_members(&body, &Members(&view)).unwrap();
        let recovery = view.topology().recover(&BTreeSet::from([NodeId(4)]), 7).unwrap();
        let losses = losses(&recovery, &lost, view.topology(), &writes(&[3]), &BTreeMap::new(), |_| Arc::default());
        // n4 owns 12 of the 16 partitions, each with two of the lost members.
        let expected = json!({"change": "recover", "recovered": false, "lost": ["n1", "n2", "n3"], "survivors": ["n4"],
            "partitions": {"total": 16, "without_survivor": 4, "without_quorum": 16}, "buckets": ["3"],
            "bucket_losses": [{"name": "3", "without_survivor": 4, "linearizable": false, "closes": false}]});
        assert_eq!(serde_json::to_value(losses).unwrap(), expected);
    }

    #[test]
    fn a_bucket_with_one_replica_loses_its_data_with_one_member() {
        let view = view(4);
        let recovery = view.topology().recover(&[2, 3, 4].map(NodeId).into(), 7).unwrap();
        let lost = losses(&recovery, &[NodeId(1)].into(), view.topology(), &writes(&[1, 3]), &BTreeMap::new(), |_| {
            Arc::default()
        });
        assert_eq!(lost.buckets, ["1"]);
        assert_eq!(lost.partitions, LostPartitions { total: 16, without_survivor: 4, without_quorum: 4 });
    }

    #[test]
    fn lost_members_must_exist_and_be_down() {
        let view = view(4);
        let refused = |lost: &[&str]| {
            let body = Recover { lost: lost.iter().map(ToString::to_string).collect(), confirm: true };
            shown(&lost_members(&body, &Members(&view)).unwrap_err())
        };
        assert_eq!((&refused(&[])["status"], &refused(&[])["parameter"]), (&json!(400), &json!("lost")));
        let unknown = refused(&["n1", "n9"]);
        assert_eq!((&unknown["status"], &unknown["value"]), (&json!(404), &json!("n9")));
        let alive = recovery_problem(&RecoverRefused::Alive(NodeId(2)), view.topology());
        assert_eq!(alive.kind(), Kind::ChangeRefused);
        assert!(shown(&alive)["detail"].as_str().unwrap().contains("node n2 is not down"), "{alive:?}");
        let interrupted = shown(&recovery_problem(&RecoverRefused::Interrupted, view.topology()));
        assert_eq!((&interrupted["status"], &interrupted["outcome"]), (&json!(503), &json!("unknown")));
    }
}

//! `/v1/admin/defaults` changes the default N, R, W, `strict` and `compatibility`.
//! `/v1/admin/spread` chooses N, R and W for the regions.
//!
//! The response says what the change does to each bucket. With `?plan=true` nothing changes.

mod effects;

use std::time::Duration;

use rondo_api::defaults::DefaultsChange;
use rondo_coordinator::{ConsistencyLevel, Outcome};
use rondo_ring::topology::{Change, Role};
use rondo_ring::{Places, ReplicationFactor, Topology, TopologyMember, View};
use rondo_server::health::is_serving;
use rondo_server::{Proposal, Resize, Service, SpaceCheck};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::buckets::failed;
use super::command::Command;
use super::{accepted, no_space, refused};
use crate::problem::{Kind, Problem};
use crate::router::json;
use crate::routes::{Call, HandlerResult};
use crate::state::HttpState;
use effects::Effects;

/// How long a request waits for the voters to begin the resize.
const BEGIN_MAX: Duration = Duration::from_secs(15);
const BEGIN_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NoFields {}

/// `POST /v1/admin/defaults`: changes those of `n`, `r`, `w`, `strict` and `compatibility` that are in the body.
pub(crate) async fn set(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    let allowed = r#"{"n":3,"r":"quorum","w":"quorum","strict":true,"compatibility":"0.5.0"}, or a part of it"#;
    let (command, space) = Command::read_move(state, parts, incoming, allowed).await?;
    let places = state.view()?.topology().places().clone();
    change(state, command, places, space).await
}

/// `POST /v1/admin/spread`: gives every region places, and makes all places and local quorums the defaults.
pub(crate) async fn spread(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    let (Command { body: NoFields {}, is_plan, by }, space) = Command::read_move(state, parts, incoming, "{}").await?;
    let places = state.view()?.topology().places_everywhere();
    if places.iter().len() < 2 {
        let detail = "the cluster has no second region: start that region's nodes with `--region NAME` first";
        return Err(Problem::new(Kind::ChangeRefused, detail));
    }
    let local = json!(ConsistencyLevel::LocalQuorum);
    let body = Map::from_iter([("n".into(), places.total().into()), ("r".into(), local.clone()), ("w".into(), local)]);
    change(state, Command { body, is_plan, by }, places, space).await
}

/// The resize begins before the places change. Otherwise three copies that are in three regions would first gather in one.
async fn change(
    state: &HttpState,
    command: Command<Map<String, Value>>,
    places: Places,
    space: SpaceCheck,
) -> HandlerResult {
    let (service, view) = (state.service(), state.view()?);
    let defaults = service.plan_defaults(&command.body).map_err(|error| failed(&error))?;
    let has_other_places = places != *view.topology().places();
    if has_other_places {
        check_places(&view, &places)?;
    }
    let counted = service.usage().of_cluster().await.ok_or_else(|| state.not_ready())?;
    let buckets = counted.buckets.iter().map(|(name, usage)| (name.as_str(), service.bucket(name), usage.bytes));
    let before = service.buckets().chosen();
    let mut planned =
        Effects { topology: view.topology(), before: &before, after: &defaults, places: &places }.of(buckets);
    planned.warnings.extend(absent(&view).filter(|_| defaults.bucket().n != before.bucket().n));
    planned.warnings.extend(
        counted.is_incomplete.then(|| {
            "Some members have not reported their key counts, so this list of buckets may be incomplete.".into()
        }),
    );

    let changes = Vec::from_iter(has_other_places.then(|| Change::Regions(places.clone())));
    let resize = Some(Resize::Defaults(defaults.clone()));
    if let Err(does_not_fit) = service.admin().check_space(Proposal { changes, resize }).await {
        if !command.is_plan && space == SpaceCheck::Enforce {
            return Err(no_space(&does_not_fit));
        }
        planned.warnings.push(format!("The move will stall, because {does_not_fit}."));
    }

    if command.is_plan {
        return Ok(json(&planned));
    }
    let n = service.set_defaults(command.body).await.map_err(|error| failed(&error))?.bucket().n;
    tokio::time::timeout(BEGIN_MAX, resize_is_begun(service, n)).await.map_err(|_| {
        let detail = "the defaults have changed, but the voters have not started resizing the buckets: `rondo \
             status` shows what they need. Fix that, then retry";
        Problem::new(Kind::TimedOut, detail).outcome(Outcome::Unknown)
    })?;
    if has_other_places {
        // The check above has covered both steps.
        let requested = service.admin().request_change(Change::Regions(places), command.by, SpaceCheck::Ignore).await;
        requested.map_err(|error| refused(&error, view.topology()))?;
    }
    Ok(accepted(&DefaultsChange { changed: true, ..planned }))
}

fn check_places(view: &View, places: &Places) -> Result<(), Problem> {
    let topology = view.topology();
    if topology.is_changing() {
        let detail = "the regions need more replica slots, but partitions are moving: wait for them with \
                      `rondo transfers --wait`";
        return Err(Problem::new(Kind::ChangeRefused, detail));
    }
    let down = down(view).map(|member| member.id).collect();
    topology.check_reach(places, &down).map_err(|error| refused(&error.into(), topology))
}

/// Returns once the topology shows the resize, or other moves that it follows without a pause. So a client that then waits
/// until nothing moves has waited for the resize.
async fn resize_is_begun(service: &Service, n: ReplicationFactor) {
    let shows = |view: &View| service.replication(view, Topology::DEFAULTS).after == n || view.topology().is_changing();
    while !service.view().is_some_and(|view| shows(&view)) {
        tokio::time::sleep(BEGIN_INTERVAL).await;
    }
}

fn down(view: &View) -> impl Iterator<Item = &TopologyMember> {
    view.topology().members().iter().filter(move |member| member.role != Role::Lost && !is_serving(view, member.id))
}

fn absent(view: &View) -> Option<String> {
    let names = Vec::from_iter(down(view).map(|member| member.name.as_str())).join(", ");
    (!names.is_empty()).then(|| format!("The resize cannot finish while members are down: {names}."))
}

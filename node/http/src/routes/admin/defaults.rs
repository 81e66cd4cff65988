//! The routes that change the default properties, which apply to every bucket that does not set its own.
//!
//! - `POST /v1/admin/defaults` sets the default N, R, W, `strict` and `compatibility`.
//! - `POST /v1/admin/spread` is a shortcut for a cluster with several regions. It gives every region replica slots
//!   (`places` in the code), and sets N to their total and R and W to `local-quorum`. With the slots `eu=3 us=3`, N
//!   becomes 6.
//!
//! A new default N starts a *resize*, in which the buckets that follow the default gain or lose replicas. Both routes
//! end in `change_defaults`, which takes these steps:
//!
//! 1. Describe what the change does to each bucket ([`effects`]), and check that the data will fit on the disks. With
//!    `?plan=true`, it stops here.
//! 2. Store the new defaults in the catalogue, and wait until the voters have begun the resize.
//! 3. Request the new replica slots, if they differ. The data moves after the response.
//!
//! A `strict` bucket refuses requests that are valid but probably mistakes. `compatibility` names the release whose API
//! results the cluster gives.

mod effects;

use std::time::Duration;

use rondo_api::defaults::DefaultsChange;
use rondo_coordinator::{ConsistencyLevel, Outcome};
use rondo_ring::topology::{Change, Role};
use rondo_ring::{ReplicaSlots, ReplicationFactor, Topology, TopologyMember, View};
use rondo_server::health::is_serving;
use rondo_server::{Defaults, ProposedMove, Resize, Service, SpaceCheck};
use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::buckets::failed;
use super::command::Command;
use super::{accepted, change_problem, no_space};
use crate::problem::{Kind, Problem};
use crate::router::json;
use crate::routes::{Call, HandlerResult};
use crate::state::HttpState;
use effects::Effects;

/// How long a request waits for the voters to begin the resize.
const BEGIN_MAX: Duration = Duration::from_secs(15);
/// How often it checks whether they have.
const BEGIN_INTERVAL: Duration = Duration::from_millis(50);

/// The body of a request that takes no fields.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NoFields {}

/// `POST /v1/admin/defaults`: changes those of `n`, `r`, `w`, `strict` and `compatibility` that are in the body.
pub(crate) async fn set(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    let allowed = r#"{"n":3,"r":"quorum","w":"quorum","strict":true,"compatibility":"0.5.0"}, or a part of it"#;
    let (command, space) = Command::read_move(state, parts, incoming, allowed).await?;
    // The replica slots stay as they are.
    let places = state.view()?.topology().places().clone();
    change_defaults(state, command, places, space).await
}

/// `POST /v1/admin/spread`: gives every region replica slots. By default, a bucket then uses all of them, and local
/// quorums.
pub(crate) async fn spread(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    let (Command { body: NoFields {}, is_plan, by }, space) = Command::read_move(state, parts, incoming, "{}").await?;

    let places = state.view()?.topology().propose_slots_everywhere();
    // `places` has one entry for each region.
    if places.iter().len() < 2 {
        let detail = "the cluster has no second region: start that region's nodes with `--region NAME` first";
        return Err(Problem::new(Kind::ChangeRefused, detail));
    }

    let mut body = Map::new();
    body.insert("n".into(), places.total().into());
    body.insert("r".into(), json!(ConsistencyLevel::LocalQuorum));
    body.insert("w".into(), json!(ConsistencyLevel::LocalQuorum));
    change_defaults(state, Command { body, is_plan, by }, places, space).await
}

/// Plans a change of the defaults to the fields in `command`, and of the replica slots to `places`. Carries it out
/// unless the command asks only for the plan.
///
/// `command.by` describes the sender, for the event history. `space` says whether to refuse a change whose data would
/// not fit on the disks.
async fn change_defaults(
    state: &HttpState,
    command: Command<Map<String, Value>>,
    places: ReplicaSlots,
    space: SpaceCheck,
) -> HandlerResult {
    let service = state.service();
    let view = state.view()?;

    // Validate the fields, and compute the new defaults without storing them.
    let defaults = service.plan_defaults(&command.body).map_err(|error| failed(&error))?;
    let changes_places = places != *view.topology().places();
    if changes_places {
        check_places(&view, &places)?;
    }
    let mut plan = describe_change(state, &view, &defaults, &places).await?;

    // This proposal does not go to the voters. It only describes the moves, for the forecast of disk space.
    let mut proposal = ProposedMove { changes: Vec::new(), resize: Some(Resize::Defaults(defaults.clone())) };
    if changes_places {
        proposal.changes.push(Change::Regions(places.clone()));
    }
    if let Err(does_not_fit) = service.admin().check_space(proposal).await {
        if !command.is_plan && space == SpaceCheck::Enforce {
            return Err(no_space(&does_not_fit));
        }
        plan.warnings.push(format!("The move will stall, because {does_not_fit}."));
    }

    if command.is_plan {
        return Ok(json(&plan));
    }

    // The resize must begin before the replica slots change, because a bucket uses the first N slots. If
    // `eu=1 us=1 ap=1` became `eu=3 us=3 ap=3` while N is still 3, all three copies would first move to `eu`.
    let n = service.set_defaults(command.body).await.map_err(|error| failed(&error))?.bucket().n;
    if tokio::time::timeout(BEGIN_MAX, wait_until_resize_begins(service, n)).await.is_err() {
        let detail = "the defaults have changed, but the voters have not started resizing the buckets: `rondo \
             status` shows what they need. Fix that, then retry";
        return Err(Problem::new(Kind::TimedOut, detail).outcome(Outcome::Unknown));
    }

    if changes_places {
        // The space check above has covered both the resize and this change.
        let requested = service.admin().request_change(Change::Regions(places), command.by, SpaceCheck::Ignore).await;
        requested.map_err(|error| change_problem(&error, view.topology()))?;
    }
    Ok(accepted(&DefaultsChange { changed: true, ..plan }))
}

/// Describes what the new defaults and replica slots would do to each bucket, with warnings for the operator.
async fn describe_change(
    state: &HttpState,
    view: &View,
    after: &Defaults,
    places: &ReplicaSlots,
) -> Result<DefaultsChange, Problem> {
    let service = state.service();
    let usage = service.usage().of_cluster().await.ok_or_else(|| state.not_ready())?;
    // The current defaults, as an operator has chosen them.
    let before = service.buckets().current_defaults();

    let buckets = usage.buckets.iter().map(|(name, usage)| (name.as_str(), service.bucket(name), usage.bytes));
    let effects = Effects { topology: view.topology(), before: &before, after, places };
    let mut plan = effects.describe(buckets);

    if after.bucket().n != before.bucket().n {
        plan.warnings.extend(down_members_warning(view));
    }
    if usage.is_incomplete {
        let warning = "Some members have not reported their key counts, so this list of buckets may be incomplete.";
        plan.warnings.push(warning.into());
    }
    Ok(plan)
}

/// Refuses new replica slots while partitions are moving, or while members that the change depends on are down.
fn check_places(view: &View, places: &ReplicaSlots) -> Result<(), Problem> {
    let topology = view.topology();
    if topology.is_changing() {
        let detail = "the regions need more replica slots, but partitions are moving: wait for them with \
                      `rondo transfers --wait`";
        return Err(Problem::new(Kind::ChangeRefused, detail));
    }

    let down = down_members(view).map(|member| member.id).collect();
    topology.check_needed_members_up(places, &down).map_err(|error| change_problem(&error.into(), topology))
}

/// Waits until the topology shows the resize to `n`, or shows other moves, after which the resize begins at once.
///
/// After the response, a client may wait until no partition moves. If the resize had not begun by then, that client
/// would see no moves, and take the resize for complete.
async fn wait_until_resize_begins(service: &Service, n: ReplicationFactor) {
    let has_begun = |view: &View| {
        // `DEFAULTS` stands for the buckets that follow the default N, and `after` is their N once the resize is
        // complete.
        let shows_resize = service.replication(view, Topology::DEFAULTS).after == n;
        shows_resize || view.topology().is_changing()
    };

    while !service.view().is_some_and(|view| has_begun(&view)) {
        tokio::time::sleep(BEGIN_INTERVAL).await;
    }
}

/// The members that do not serve requests, except those that the cluster has already given up as lost.
fn down_members(view: &View) -> impl Iterator<Item = &TopologyMember> {
    view.topology().members().iter().filter(move |member| member.role != Role::Lost && !is_serving(view, member.id))
}

fn down_members_warning(view: &View) -> Option<String> {
    let names: Vec<&str> = down_members(view).map(|member| member.name.as_str()).collect();
    let names = names.join(", ");
    if names.is_empty() {
        return None;
    }
    Some(format!("The resize cannot finish while members are down: {names}."))
}

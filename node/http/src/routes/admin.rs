//! The routes with which operators change the cluster.
//!
//! This file handles membership changes: `POST /v1/admin/leave`, `stay`, `remove`, `replace`, `weight`, `zone` and
//! `regions`. They share one handler, [`change`], and differ only in the type of their body (`ChangeBody`). Those types
//! are in [`changes`] and [`regions`]. The other administrative routes, such as those for backups, buckets and access
//! tokens, have a submodule each.
//!
//! The cluster carries out a change in the background, so the response to an accepted request is a 202 that links to
//! the progress. With `?plan=true` nothing changes, and the response says which data would move.

pub(crate) mod backup;
pub(crate) mod buckets;
pub(crate) mod changes;
pub(crate) mod command;
pub(crate) mod conversions;
pub(crate) mod defaults;
pub(crate) mod drain;
pub(crate) mod indexes;
pub(crate) mod log;
pub(crate) mod losses;
mod plan;
pub(crate) mod recover;
mod regions;
pub(crate) mod repair;
pub(crate) mod tokens;
pub(crate) mod upgrade;

use bytes::Bytes;
use http::header::LOCATION;
use http::{HeaderValue, Response, StatusCode};
use http_body_util::Full;
use rondo_api::admin::AcceptedChange;
use rondo_ring::topology::{Change, ChangeRefused};
use rondo_ring::{NodeId, Topology};
use rondo_server::{ChangeError, DoesNotFit};
use serde::Serialize;

use crate::problem::{Kind, Problem};
use crate::router::json;
use crate::routes::{Call, HandlerResult};
use changes::{ChangeBody, Join, Members};
pub(crate) use changes::{Leave, Remove, Replace, Stay, Weight, Zone};
use command::Command;
pub(crate) use drain::drain;
use plan::describe_plan;
pub(crate) use recover::recover;
pub(crate) use regions::Regions;

/// The route that shows the progress of a change.
const PROGRESS: &str = "/v1/transfers";

/// `POST /v1/admin/{command}`: requests a change, or with `?plan=true` computes what it would move.
pub(crate) async fn change<B: ChangeBody>(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    // `by` describes the sender, for the event history. `space` says whether to refuse a change whose data would not
    // fit on the disks, which `?ignore_space=true` turns off.
    let (Command { body, is_plan, by }, space) = Command::<B>::read_move(state, parts, incoming, B::ALLOWED).await?;
    let view = state.view()?;
    let topology = view.topology();

    // Validate the body, and look up the member that it names.
    let (member, change) = body.change(&Members(&view))?;
    // A change of the regions must not leave a bucket with fewer replicas than its R or W.
    regions::check_buckets(state.service(), &change, topology.replicas_max())?;

    let to_problem = |error| change_problem(&error, topology);
    if is_plan {
        let plan = state.service().admin().plan(&[change]).await.map_err(to_problem)?;
        return Ok(json(&describe_plan(B::COMMAND, member, &plan, topology)));
    }

    state.service().admin().request_change(change, by, space).await.map_err(to_problem)?;
    Ok(accepted(&AcceptedChange {
        change: B::COMMAND.into(),
        node: member.name.clone(),
        id: member.id.to_string(),
        transfers: PROGRESS.into(),
    }))
}

/// `POST /v1/admin/join?plan=true`: computes what would move if a new node joined. An operator can only plan a join,
/// because the new node requests the change itself when it starts.
pub(crate) async fn plan_join(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    let Command { body, is_plan, .. } = Command::<Join>::read(state, parts, incoming, Join::ALLOWED).await?;
    if !is_plan {
        return Err(Problem::parameter("plan", "", "true: a node with an empty data directory joins automatically"));
    }

    let view = state.view()?;
    let member = body.member(&Members(&view))?;

    let changes = [Change::Join(member.clone())];
    let plan = state.service().admin().plan(&changes).await;
    let plan = plan.map_err(|error| change_problem(&error, view.topology()))?;
    Ok(json(&describe_plan("join", &member, &plan, view.topology())))
}

/// A 202 response with what was accepted, and a link to the progress.
fn accepted(change: &impl Serialize) -> Response<Full<Bytes>> {
    let mut response = json(change);
    *response.status_mut() = StatusCode::ACCEPTED;
    response.headers_mut().insert(LOCATION, HeaderValue::from_static(PROGRESS));
    response
}

/// The error response for a membership change that the cluster has not accepted.
fn change_problem(error: &ChangeError, topology: &Topology) -> Problem {
    let kind = match error {
        ChangeError::NoSpace(does_not_fit) => return no_space(does_not_fit),
        ChangeError::NotServing => Kind::NotReady,
        ChangeError::Refused(ChangeRefused::NotAMember(_)) => Kind::NoSuchMember,
        ChangeError::Refused(_) | ChangeError::Alive { .. } | ChangeError::Down { .. } => Kind::ChangeRefused,
    };
    Problem::new(kind, with_names(error.to_string(), topology))
}

/// A 409 that says how much disk space a change lacks, and what the operator can do about it.
fn no_space(does_not_fit: &DoesNotFit) -> Problem {
    let detail = format!(
        "{does_not_fit}. Add a node, make the volumes larger, or delete data. To start anyway, add --ignore-space, or \
         ignore_space=true in the API"
    );
    Problem::new(Kind::ChangeRefused, detail)
}

/// The name of a member, or its id if the topology has no such member.
pub(crate) fn name_of(id: NodeId, topology: &Topology) -> String {
    topology.member(id).map_or_else(|| id.to_string(), |member| member.name.clone())
}

/// Replaces the ids of members in a message by their names.
fn with_names(mut message: String, topology: &Topology) -> String {
    for member in topology.members() {
        message = message.replace(&member.id.to_string(), &member.name);
    }
    message
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use rondo_ring::topology::Role;
    use rondo_ring::{Liveness, PartitionCount, ReplicationFactor, TopologyMember, View};

    /// A cluster of `n1`, `n2` and so on, with 16 partitions and an N of 3, as `n1` sees it.
    pub(crate) fn view(members: u128) -> View {
        let member = |id| TopologyMember {
            id: NodeId(id),
            name: format!("n{id}"),
            zone: "a".into(),
            weight: 1,
            role: Role::Normal,
        };
        let (partitions, n) = (PartitionCount::new(16).unwrap(), ReplicationFactor::new(3).unwrap());
        let topology = Topology::bootstrap((1..=members).map(member).collect(), partitions, n).unwrap();
        View::new(NodeId(1), Arc::new(topology), |_| Liveness::Up)
    }

    /// The body of an error response.
    pub(crate) fn shown(problem: &Problem) -> serde_json::Value {
        serde_json::from_slice(&problem.json("-")).unwrap()
    }

    #[test]
    fn a_refusal_says_why_by_name() {
        let view = view(3);
        let check = |change| change_problem(&view.topology().check(&change).unwrap_err().into(), view.topology());
        let too_few = check(Change::Leave(NodeId(2)));
        assert_eq!(too_few.kind(), Kind::ChangeRefused);
        assert!(shown(&too_few)["detail"].as_str().unwrap().contains("2 members would remain"), "{too_few:?}");
        assert_eq!(check(Change::Leave(NodeId(9))).kind(), Kind::NoSuchMember);
        let alive = change_problem(&ChangeError::Alive { name: "n2".into() }, view.topology());
        assert_eq!(alive.kind(), Kind::ChangeRefused);
        assert!(shown(&alive)["detail"].as_str().unwrap().starts_with("n2 is not down"), "{alive:?}");
        assert_eq!(change_problem(&ChangeError::NotServing, view.topology()).kind(), Kind::NotReady);
        let named = with_names(format!("nodes {} and {}", NodeId(1), NodeId(3)), view.topology());
        assert_eq!(named, "nodes n1 and n3");
    }

    #[test]
    fn an_accepted_change_leads_to_its_progress() {
        let response = accepted(&AcceptedChange {
            change: "leave".into(),
            node: "n2".into(),
            id: "2".into(),
            transfers: PROGRESS.into(),
        });
        assert_eq!(
            (response.status().as_u16(), &response.headers()[LOCATION]),
            (202, &HeaderValue::from_static(PROGRESS))
        );
    }
}

//! `POST /v1/admin/drain`: prepares a member to be stopped without failing any request.
//!
//! A drained member tells clients to use other nodes, but keeps its data and continues to serve. It also performs a
//! handover, in which it copies to other replicas the writes that only it may have. The request can be sent to any
//! node, and has three forms:
//!
//! - A plain drain takes effect even if the member must not stop yet. The response then gives the reason to wait.
//! - With `if_safe`, the request is refused unless the member may stop now.
//! - With `undo`, the member takes clients again.
//!
//! With `?plan=true` the request is only checked.

use http::StatusCode;
use rondo_api::nodes::Nodes;
use rondo_api::reports::Drain;
use rondo_api::{Drained, Member};
use rondo_server::Copies;
use schemars::JsonSchema;
use serde::Deserialize;

use super::changes::Members;
use super::command::Command;
use crate::auth::access::Client;
use crate::problem::{Kind, Problem};
use crate::router::json;
use crate::routes::{Call, HandlerResult};

/// Examples of a valid body, which the response to an invalid body shows.
const ALLOWED: &str = r#"{} for this node, {"node":"n2"}, {"node":"n2","if_safe":true}, or {"node":"n2","undo":true}"#;

#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(crate) struct DrainWanted {
    /// Name or id. Default: the node that receives the request.
    node: Option<String>,
    /// True if the member takes clients again.
    #[serde(default)]
    undo: bool,
    /// True to drain the member only if it may stop now. Otherwise the response is a 409 that says what it has to wait
    /// for.
    #[serde(default)]
    if_safe: bool,
}

/// The form of a drain request.
#[derive(Clone, Copy, PartialEq, Eq)]
enum DrainMode {
    Plain,
    IfSafe,
    Undo,
}

impl DrainWanted {
    fn mode(&self) -> DrainMode {
        if self.undo {
            DrainMode::Undo
        } else if self.if_safe {
            DrainMode::IfSafe
        } else {
            DrainMode::Plain
        }
    }
}

/// `POST /v1/admin/drain`
pub(crate) async fn drain(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    let Command { body, is_plan, by } = Command::<DrainWanted>::read(state, parts, incoming, ALLOWED).await?;
    let mode = body.mode();
    let drained = mode != DrainMode::Undo;

    let view = state.view()?;
    let service = state.service();
    let member = Members(&view).named_or_this(body.node.as_deref())?;
    let name = &member.name;

    // `nodes` has each member's own report, which says whether it is drained. `Client::ANYONE` hides nothing in it.
    let nodes = service.overview().nodes(&Client::ANYONE).await.ok_or_else(|| state.not_ready())?;
    let others_ready = others_ready(&nodes, &service.observer().members(&view), name);
    // This is the one case in which a plain drain of a responsive member is refused.
    if mode == DrainMode::Plain && others_ready.is_empty() {
        return Err(refusal(format!("{name} is the last member that serves clients")));
    }

    // Step 1: change the member's state, unless this is only a plan. `drain_if_safe` also waits for the handover, and
    // returns its outcome. `handover` stays `None` unless one has finished.
    let mut handover = None;
    if mode == DrainMode::IfSafe {
        let must_wait = |reason| refusal(format!("{name} must not stop yet: {reason}"));
        if is_plan {
            service.may_stop(member.id).await.map_err(must_wait)?;
        } else {
            handover = Some(service.drain_if_safe(member.id, &by).await.map_err(must_wait)?);
        }
    } else if !is_plan {
        // A plain drain, or an undo.
        let drain = Drain { node: member.id.0, is_drained: drained, by: by.clone() };
        let is_confirmed = service.overview().set_drained(&view, drain).await;
        if !is_confirmed {
            return Err(refusal(format!("{name} is not responding, or runs an earlier release")));
        }
    }

    // Step 2: report what would happen to the partitions if the member stopped now. Only a plain drain can have a
    // reason to wait here, because `if_safe` would have been refused above.
    let outlook = service.stop_outlook(&view, member.id).await;
    let mut wait_reason = None;
    if mode == DrainMode::Plain {
        wait_reason = outlook.reason_to_wait;

        // A plain drain starts the handover too. If that takes more than a few seconds, the response says what is left.
        if !is_plan && wait_reason.is_none() {
            match service.await_handover(member.id, &by).await {
                Ok(copies) => handover = Some(copies),
                Err(reason) => wait_reason = Some(reason),
            }
        }
    }

    let mut response = json(&Drained {
        node: name.clone(),
        drained,
        others_ready,
        if_stopped: outlook.partitions,
        wait_reason,
        // A finished handover can also be `Copies::Unchecked`: the member runs a release that cannot tell whether its
        // writes are stored elsewhere.
        handed_over: handover == Some(Copies::HandedOver),
    });
    *response.status_mut() = if is_plan { StatusCode::OK } else { StatusCode::ACCEPTED };
    Ok(response)
}

fn refusal(detail: String) -> Problem {
    Problem::new(Kind::ChangeRefused, detail)
}

/// The names of the members other than `name` that take clients: they are up, and report that they are not drained.
fn others_ready(nodes: &Nodes, members: &[Member], name: &str) -> Vec<String> {
    let is_up = |name: &str| members.iter().any(|member| member.name == name && member.state == "up");

    let mut ready = Vec::new();
    for node in &nodes.nodes {
        let is_undrained = node.report.as_ref().is_some_and(|report| !report.drained);
        if node.name != name && is_undrained && is_up(&node.name) {
            ready.push(node.name.clone());
        }
    }
    ready
}

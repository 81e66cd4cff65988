//! The routes for this node's background repair.
//!
//! `GET /v1/repair` reports the progress of anti-entropy with each peer, and of the *scrub*: a slow pass over the
//! node's own disk that checks all data and erases deleted values. Both run by themselves. `POST /v1/admin/repair`
//! starts them at once.

use std::time::Duration;

use http::StatusCode;
use rondo_api::{Repair, Scrub, SyncPeer};
use rondo_gossip::NodeInfo;
use rondo_ring::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::problem::Problem;
use crate::request::query::{Query, SupportedParams};
use crate::request::{body, json_body};
use crate::router::json;
use crate::routes::kv::siblings::rfc3339;
use crate::routes::{Call, HandlerResult};

/// Maximum size of the request's body: enough for `{"scrub":true}` and white space.
const BODY_BYTES_MAX: usize = 1 << 10;

/// The body of a request for a repair.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "RepairWanted")]
pub(crate) struct RepairRequest {
    /// Whether to erase deleted values and check everything on the node's disk too, at once instead of within days.
    scrub: bool,
}

/// The names of the nodes that this one is compared with.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "RepairBegun")]
pub(crate) struct StartedRepair {
    peers: Vec<String>,
}

/// `GET /v1/repair`
pub(crate) async fn read(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let service = state.service();
    let anti_entropy = service.anti_entropy().status();
    let scrub = service.scrubber().status();
    let members = service.members();

    // Anti-entropy records monotonic times, but the response has times of the wall clock.
    let now = service.now();
    let wall_us = service.wall_us();
    let wall_time = |at: Duration| {
        let age_us = now.saturating_sub(at).as_micros() as u64;
        rfc3339(wall_us.saturating_sub(age_us))
    };

    let mut peers = Vec::new();
    for (id, peer) in &anti_entropy.peers {
        peers.push(SyncPeer {
            name: name_of(*id, &members),
            in_sync: peer.in_sync,
            last_success: peer.last_success.map(wall_time),
        });
    }
    peers.sort_by(|a, b| a.name.cmp(&b.name));

    // Repair is complete as of the oldest of the peers' last successes, provided that every peer has had one.
    let successes: Option<Vec<Duration>> = anti_entropy.peers.iter().map(|(_, peer)| peer.last_success).collect();
    let last_complete = successes.and_then(|times| times.into_iter().min());

    Ok(json(&Repair {
        state: state_name(anti_entropy.running),
        last_complete: last_complete.map(wall_time),
        exchanges: anti_entropy.exchanges,
        keys_repaired: anti_entropy.keys_repaired,
        bytes_sent: anti_entropy.bytes_sent,
        bytes_received: anti_entropy.bytes_received,
        peers,
        scrub: Scrub {
            state: state_name(scrub.is_requested),
            last_complete: scrub.last_complete_us.map(rfc3339),
            erased_before: scrub.erased_before_us.map(rfc3339),
            erasure_error: scrub.erasure_error,
            checked_bytes: scrub.checked_bytes,
            left_bytes: scrub.left_bytes,
        },
    }))
}

fn state_name(is_running: bool) -> String {
    if is_running { "running".to_owned() } else { "idle".to_owned() }
}

/// `POST /v1/admin/repair`: begins a comparison with all peers at once. The response is a 202 with their names.
pub(crate) async fn begin(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let request = parse_request(&json_body::read(state, parts, incoming).await?)?;
    let service = state.service();

    if request.scrub {
        service.scrubber().request_pass();
    }

    let members = service.members();
    let peer_ids = service.anti_entropy().begin_all();
    let mut peers: Vec<String> = peer_ids.into_iter().map(|id| name_of(id, &members)).collect();
    peers.sort_unstable();

    let mut response = json(&StartedRepair { peers });
    *response.status_mut() = StatusCode::ACCEPTED;
    Ok(response)
}

fn parse_request(body: &[u8]) -> Result<RepairRequest, Problem> {
    body::check_length(body.len(), BODY_BYTES_MAX)?;
    json_body::parse_or_empty(body, r#"{} or {"scrub":true}"#)
}

/// The name of a node, or its id if this node does not know the member yet.
fn name_of(id: NodeId, members: &[NodeInfo]) -> String {
    match members.iter().find(|member| member.id == id) {
        Some(member) => member.name.clone(),
        None => id.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::problem::Kind;

    #[test]
    fn the_body_says_little_or_nothing() {
        for (body, scrub) in [(&b""[..], false), (b"{}", false), (b" { } ", false), (b"{\"scrub\":true}", true)] {
            assert_eq!(parse_request(body).unwrap(), RepairRequest { scrub });
        }
        for body in [&b"{\"node\":\"n1\"}"[..], b"{\"scrub\":1}", b"x"] {
            assert_eq!(parse_request(body).unwrap_err().kind(), Kind::BadRequest);
        }
    }
}

//! `/v1/repair`: the progress of anti-entropy, the sync status with other nodes, and the progress of the scrub.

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
    let (status, scrub, members) = (service.anti_entropy().status(), service.scrubber().status(), service.members());
    let work = |is_running| if is_running { "running" } else { "idle" }.to_owned();
    let (now, wall_us) = (service.now(), service.wall_us());
    let shown = |at: Duration| rfc3339(wall_us.saturating_sub(now.saturating_sub(at).as_micros() as u64));
    let all: Option<Vec<Duration>> = status.peers.iter().map(|(_, pair)| pair.last_success).collect();
    let peer = status.peers.iter().map(|(id, pair)| SyncPeer {
        name: name_of(*id, &members),
        in_sync: pair.in_sync,
        last_success: pair.last_success.map(shown),
    });
    let mut peers: Vec<SyncPeer> = peer.collect();
    peers.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(json(&Repair {
        state: work(status.running),
        last_complete: all.and_then(|all| all.into_iter().min()).map(shown),
        exchanges: status.exchanges,
        keys_repaired: status.keys_repaired,
        bytes_sent: status.bytes_sent,
        bytes_received: status.bytes_received,
        peers,
        scrub: Scrub {
            state: work(scrub.is_requested),
            last_complete: scrub.last_complete_us.map(rfc3339),
            erased_before: scrub.erased_before_us.map(rfc3339),
            erasure_error: scrub.erasure_error,
            checked_bytes: scrub.checked_bytes,
            left_bytes: scrub.left_bytes,
        },
    }))
}

/// `POST /v1/admin/repair`: begins a comparison with all peers at once. Answers 202 with their names.
pub(crate) async fn begin(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    if parse_request(&json_body::read(state, parts, incoming).await?)?.scrub {
        state.service().scrubber().request_pass();
    }
    let members = state.service().members();
    let mut peers: Vec<String> =
        state.service().anti_entropy().begin_all().into_iter().map(|id| name_of(id, &members)).collect();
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
    members.iter().find(|info| info.id == id).map_or_else(|| id.to_string(), |info| info.name.clone())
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

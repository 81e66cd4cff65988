//! `/v1/hints`: the hints that this node keeps for other nodes.

use rondo_api::{HintTarget, HintTotal, Hints};
use rondo_ring::NodeId;

use crate::request::query::{Query, SupportedParams};
use crate::router::json;
use crate::routes::{Call, HandlerResult};

/// `GET /v1/hints`
pub(crate) async fn read(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let service = state.service();
    let (members, now_us) = (service.members(), service.wall_us());
    let target = |(id, kept): (NodeId, rondo_storage::store::HintCount)| HintTarget {
        id: id.to_string(),
        name: members.iter().find(|member| member.id == id).map(|member| member.name.clone()),
        count: kept.count,
        bytes: kept.bytes,
        oldest_seconds: now_us.saturating_sub(kept.oldest_us) / 1_000_000,
    };
    let kept = service.hints().into_iter().filter(|(_, kept)| kept.count > 0);
    let targets: Vec<HintTarget> = kept.map(target).collect();
    let add = |sum: HintTotal, target: &HintTarget| HintTotal {
        count: sum.count + target.count,
        bytes: sum.bytes + target.bytes,
    };
    let total = targets.iter().fold(HintTotal::default(), add);
    Ok(json(&Hints { total, targets }))
}

//! `GET /v1/hints`: the number, size and age of the hints that this node keeps, for each node that has missed writes.

use rondo_api::{HintTarget, HintTotal, Hints};

use crate::request::query::{Query, SupportedParams};
use crate::router::json;
use crate::routes::{Call, HandlerResult};

/// `GET /v1/hints`
pub(crate) async fn read(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let service = state.service();
    let members = service.members();
    let now_us = service.wall_us();

    let mut total = HintTotal::default();
    let mut targets = Vec::new();
    for (id, hints) in service.hints() {
        if hints.count == 0 {
            continue;
        }

        total.count += hints.count;
        total.bytes += hints.bytes;
        targets.push(HintTarget {
            id: id.to_string(),
            name: members.iter().find(|member| member.id == id).map(|member| member.name.clone()),
            count: hints.count,
            bytes: hints.bytes,
            oldest_seconds: now_us.saturating_sub(hints.oldest_us) / 1_000_000,
        });
    }
    Ok(json(&Hints { total, targets }))
}

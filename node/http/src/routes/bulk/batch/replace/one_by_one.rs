//! A line with `siblings` before cluster version 9, where a write has only one version. The line can fail after some of them.

use rondo_coordinator::Outcome;
use rondo_storage::versions::{CausalContext, Citations, Conflict, Dot};

use super::{Found, Line, Stored};
use crate::problem::Problem;
use crate::routes::kv::objects::ObjectRequest;
use crate::routes::kv::write::{answer_citations, carry_out};
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

/// The first version is written with the context of the read, so it replaces what the key had.
pub(super) async fn write(
    state: &HttpState,
    asked: &mut ObjectRequest,
    line: &Line<'_>,
    found: &Found,
    timing: &mut RequestTiming,
) -> Result<Stored, Problem> {
    let (object, receipts) = (&found.read.object, found.read.object.receipts());
    let (is_repeated, mut replaced) = (found.has_earlier_attempt(), found.replaced());
    let own: Vec<Dot> = found.ids.iter().filter_map(|&id| Some(receipts.of(id)?.dot)).collect();
    let is_last = is_repeated && object.siblings.iter().all(|version| own.contains(&version.dot));
    let mut context = if is_last { object.seen().into_owned() } else { CausalContext::default() };
    let (mut dots, mut citations) = (Vec::new(), Citations::default());
    for index in 0..line.live.len() {
        asked.context = Some(replaced.clone());
        // The versions before this one are stored already.
        let partly = |problem: Problem| if index > 0 { problem.outcome(Outcome::Unknown) } else { problem };
        let write = line.write(state, asked, index).await.map_err(partly)?;
        let mut written = carry_out(state, write, timing).await.map_err(partly)?.answer;
        // A replica may have recognised an attempt that the read has missed. Then this write has replaced nothing that was found.
        if line.name.is_some() && !is_repeated && !asked.can_edit() {
            object.siblings.iter().for_each(|version| object.withhold(version.dot, &mut written.context));
        }
        if line.name.is_some() || asked.bucket.holds_documents() {
            replaced = CausalContext::default();
        }
        if asked.bucket.conflict != Conflict::Siblings {
            dots.clear();
        }
        dots.push(written.dot);
        context.join(&written.context);
        citations = answer_citations(state, asked, &written).with(&citations.0);
    }
    Ok(Stored { dots, context, citations, is_replayed: false })
}

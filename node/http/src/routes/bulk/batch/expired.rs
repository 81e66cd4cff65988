//! A put whose `expires` has passed. It is never stored, because it may be a line of a restore, which must not remove a live
//! value. So it succeeds only where that makes no difference: in a key without a value.

use http::HeaderMap;
use http::header::{ETAG, USER_AGENT};
use rondo_storage::store::Condition;

use crate::problem::{Kind, Problem};
use crate::routes::kv::majority::Need;
use crate::routes::kv::objects::ObjectRequest;
use crate::routes::kv::operation::{Operation, Write};
use crate::routes::kv::reply::Reply;
use crate::routes::kv::write;
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

/// `rondo load` and `rondo restore` of these releases would stop at a refusal, or leave out the other versions of the key.
const SKIPPING_AGENTS: [&str; 3] = ["rondo/0.1.", "rondo/0.2.", "rondo/0.3."];

/// What a batch does with such a put if it has no condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExpiredPuts {
    /// Refuses it if the key has a value.
    Checked,
    /// Answers 204.
    Skipped,
}

impl ExpiredPuts {
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let agent = headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default();
        if SKIPPING_AGENTS.iter().any(|known| agent.starts_with(known)) { Self::Skipped } else { Self::Checked }
    }

    /// Answers the put without storing it.
    pub(super) async fn answer(
        self,
        state: &HttpState,
        asked: &ObjectRequest,
        put: Operation,
        condition: Option<Condition>,
        timing: &mut RequestTiming,
    ) -> Result<Reply, Problem> {
        // Nothing is written whatever the fields are, and the answer could not tell whether their condition holds.
        if let Some(test) = asked.document.if_fields.first() {
            return Err(Problem::parameter("if_fields", test.pointer(), "if_fields only if expires is in the future"));
        }
        // In a linearizable bucket, a context is a condition too.
        let names_version = asked.bucket.is_linearizable() && asked.context.is_some();
        if self == Self::Skipped && condition.is_none() && !names_version {
            return Ok(Reply::default());
        }
        let may_create = !names_version && matches!(condition, None | Some(Condition::Absent));
        // This never holds. The replica says whether the key has a value, or recognises a write that has succeeded in time.
        let never = Condition::AnyOf([].into());
        match write::answer(state, Write::of_body(state, asked, put, Some(never)).await?, timing).await {
            Err(problem) if problem.kind() == Kind::ConditionFailed => {
                let detail = match problem.header_text(&ETAG) {
                    None if may_create => return Ok(Reply::default()),
                    None => "the time in expires has passed, and the key has no value",
                    Some(_) => {
                        "the time in expires has passed, so the key keeps its current value; use a delete to remove it"
                    }
                };
                Err(problem.with_detail(detail).naming("expires", ""))
            }
            answer => answer.map_err(|problem| Need::ExpiredPut.explain(state, asked, problem)),
        }
    }
}

//! Handles a put line of a batch whose `expires` time has already passed.
//!
//! Such a put is never stored. It may be a line of a restore, and storing an expired value would remove the live value
//! of its key. So the put succeeds only where storing it would make no difference, which is in a key without a value.
//! A retry of a put that was stored before it expired succeeds too.

use http::HeaderMap;
use http::header::{ETAG, USER_AGENT};
use rondo_storage::store::Condition;

use crate::problem::{Kind, Problem};
use crate::routes::kv::majority::MajorityReason;
use crate::routes::kv::objects::ObjectRequest;
use crate::routes::kv::operation::{Operation, Write};
use crate::routes::kv::reply::Reply;
use crate::routes::kv::write;
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

/// The user agents of the releases whose `rondo load` and `rondo restore` cannot cope with the refusal of an expired
/// put. They would stop, or leave out the other versions of the key.
const SKIPPING_AGENTS: [&str; 3] = ["rondo/0.1.", "rondo/0.2.", "rondo/0.3."];

/// What a batch does with an expired put that has no condition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExpiredPuts {
    /// Refuses it if the key has a value.
    Checked,
    /// Responds with 204, without looking at the key.
    Skipped,
}

impl ExpiredPuts {
    pub(super) fn of(headers: &HeaderMap) -> Self {
        let agent = headers.get(USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default();
        let is_old_release = SKIPPING_AGENTS.iter().any(|prefix| agent.starts_with(prefix));
        if is_old_release { Self::Skipped } else { Self::Checked }
    }

    /// Responds to the put without storing it.
    ///
    /// `Reply::default()` is the response for success, a 204.
    pub(super) async fn answer(
        self,
        state: &HttpState,
        request: &ObjectRequest,
        put: Operation,
        condition: Option<Condition>,
        timing: &mut RequestTiming,
    ) -> Result<Reply, Problem> {
        // Nothing is written whatever the fields are, so the response could not show whether `if_fields` holds.
        if let Some(test) = request.document.if_fields.first() {
            return Err(Problem::parameter("if_fields", test.pointer(), "if_fields only if expires is in the future"));
        }

        // In a linearizable bucket, a context is a condition too.
        let context_is_condition = request.bucket.is_linearizable() && request.context.is_some();
        let is_unconditional = condition.is_none() && !context_is_condition;
        if self == Self::Skipped && is_unconditional {
            return Ok(Reply::default());
        }
        let accepts_absent_key = !context_is_condition && matches!(condition, None | Some(Condition::Absent));

        // Send the put with a condition that never holds. The replica then either recognises it as the retry of a put
        // that succeeded in time, or refuses it and tells whether the key has a value.
        let never = Condition::AnyOf([].into());
        let probe = Write::of_body(state, request, put, Some(never)).await?;
        let refusal = match write::answer(state, probe, timing).await {
            Ok(reply) => return Ok(reply),
            Err(problem) if problem.kind() == Kind::ConditionFailed => problem,
            // If no majority could be reached, the error says that it is the expired put that needs one.
            Err(problem) => return Err(MajorityReason::ExpiredPut.explain(state, request, problem)),
        };

        let key_has_value = refusal.header_text(&ETAG).is_some();
        if !key_has_value && accepts_absent_key {
            return Ok(Reply::default());
        }

        let detail = if key_has_value {
            "the time in expires has passed, so the key keeps its current value; use a delete to remove it"
        } else {
            "the time in expires has passed, and the key has no value"
        };
        Err(refusal.with_detail(detail).naming("expires", ""))
    }
}

//! Tells the client of a rejected retry when no other attempt of its write can have an effect.
//!
//! A rejection usually speaks for one attempt only:
//!
//! 1. Ann PUTs with `If-None-Match: *`. Her node freezes, and she retries at another one.
//! 2. Bob has created the key meanwhile, so the retry gets a 412.
//! 3. Bob deletes the key. The frozen node resumes, and applies Ann's first attempt.
//!
//! With `If-Match` in a linearizable bucket, step 3 cannot happen, because a replaced ETag never returns. The retry's
//! `Idempotency-Age` also proves that no earlier attempt was applied, or the response would be a replay or `outcome-forgotten`.

use http::HeaderValue;
use rondo_coordinator::Failure;
use rondo_ring::ClusterVersion;
use rondo_simulation::reached;
use rondo_storage::store::Condition;
use rondo_storage::versions::ETag;

use crate::problem::Problem;
use crate::routes::kv::objects::IDEMPOTENCY_FINAL;
use crate::routes::kv::operation::Write;
use crate::state::HttpState;

/// The ETags in the `If-Match` of a retry whose rejection can be final.
pub(super) struct ExpectedETags(Box<[ETag]>);

impl ExpectedETags {
    pub(super) fn of(state: &HttpState, write: &Write<'_>) -> Option<Self> {
        let Some(Condition::AnyOf(etags)) = &write.change.condition else { return None };

        // An empty list stands in for the condition of a put that has expired. An earlier attempt had the real condition.
        if etags.is_empty() || !write.asked.bucket.is_linearizable() {
            return None;
        }

        write.asked.idempotency_key?.age()?;
        if state.view().ok()?.cluster_version() < ClusterVersion::FINAL_REJECTIONS {
            return None;
        }
        Some(Self(etags.clone()))
    }

    /// Whether this failure shows that another version has replaced the expected ones.
    pub(super) fn are_replaced(&self, failure: &Failure) -> bool {
        match failure {
            Failure::ConditionFailed { etag: Some(current), .. } => !self.0.contains(current),
            // A key without a value may only have expired, which a leader with a slower clock would not see yet.
            _ => false,
        }
    }
}

pub(super) fn mark(problem: Problem) -> Problem {
    reached("final rejections");
    problem.header(IDEMPOTENCY_FINAL, HeaderValue::from_static("true"))
}

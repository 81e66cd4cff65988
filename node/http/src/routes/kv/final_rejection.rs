//! Tells the client of a rejected retry when no other attempt of its write can take effect either.
//!
//! Usually a 412 says only that this attempt was not applied. An earlier attempt may still be applied later:
//!
//! 1. Ann PUTs with `If-None-Match: *`. Her node freezes, and she retries at another one.
//! 2. Bob has created the key meanwhile, so the retry gets a 412.
//! 3. Bob deletes the key. The frozen node resumes, and applies Ann's first attempt.
//!
//! With `If-Match` in a linearizable bucket, step 3 cannot happen, because a replaced ETag never returns. If the retry
//! has an `Idempotency-Age`, no earlier attempt was applied in the past either, or the response would have been a
//! replay or `outcome-forgotten`. Such a rejection is *final*, and gets the header `Idempotency-Final`.
//!
//! `Idempotency-Age` is the time since the first attempt, and marks a request as a retry. With it, a key either
//! recognises an earlier attempt and *replays* its result, or reports with `outcome-forgotten` that it can no longer
//! tell.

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
    /// Returns `None` if a rejection of this write cannot be final.
    pub(super) fn of(state: &HttpState, write: &Write<'_>) -> Option<Self> {
        let Some(Condition::AnyOf(etags)) = &write.change.condition else { return None };

        // An empty list stands in for the condition of a put whose `expires` has passed. An earlier attempt had the
        // real condition, which is not known here.
        if etags.is_empty() {
            return None;
        }

        let is_retry_with_age = write.request.idempotency_key.is_some_and(|key| key.age().is_some());
        if !write.request.bucket.is_linearizable() || !is_retry_with_age {
            return None;
        }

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

/// Marks a rejection as final.
pub(super) fn mark(problem: Problem) -> Problem {
    // Tells the simulator that a run has exercised this case.
    reached("final rejections");
    problem.header(IDEMPOTENCY_FINAL, HeaderValue::from_static("true"))
}

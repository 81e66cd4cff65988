//! Tells the client of a rejected retry when no other attempt of its write can take effect either.
//!
//! Usually a 412 says only that this attempt was not applied. An earlier attempt may still be applied later:
//!
//! 1. Ann PUTs with `If-None-Match: *`. Her node freezes, and she retries at another one.
//! 2. Bob has created the key meanwhile, so the retry gets a 412.
//! 3. Bob deletes the key. The frozen node resumes, and applies Ann's first attempt.
//!
//! A rejection is *final*, and gets the header `Idempotency-Final`, if both of these hold:
//!
//! - No attempt can be applied later: the write has `If-Match` in a linearizable bucket, and the ETags that it expects
//!   have been replaced. A replaced ETag never returns.
//! - No attempt was applied earlier: the retry has `Idempotency-Age`, the time since its first attempt. Had an attempt
//!   been applied, such a retry would get that attempt's result or the error `outcome-forgotten`, and not a 412.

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
        // `AnyOf` is an `If-Match` with a list of ETags.
        let Some(Condition::AnyOf(etags)) = &write.change.condition else { return None };

        // A put whose `expires` time has passed must store nothing, so its condition is replaced by an empty list,
        // which never holds. An earlier attempt had the real condition, which is not known here.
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
            // Finding no value is no proof: the expected version may just have expired, and a later leader with a
            // slower clock could still find it live.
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

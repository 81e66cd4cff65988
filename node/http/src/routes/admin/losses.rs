//! `POST /v1/admin/accept-loss`: reopens a linearizable bucket that has lost most copies of some keys.
//!
//! After a recovery has given up those copies, the bucket is *lost* and refuses requests, because its counters could go
//! back and its locks could seem to be free. With this request, an operator accepts that risk.

use rondo_api::admin::AcceptedLoss;
use schemars::JsonSchema;
use serde::Deserialize;

use super::buckets::failed;
use super::command::Command;
use crate::problem::Problem;
use crate::router::json;
use crate::routes::{Call, HandlerResult};

/// An example of a valid body, which the response to an invalid body shows.
const ALLOWED: &str = r#"{"bucket":"locks"}"#;

/// The body of a request to let a lost bucket take requests again.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "AcceptLossWanted", extend("example" = {"bucket": "locks"}))]
pub(crate) struct AcceptLoss {
    /// A linearizable bucket.
    #[schemars(length(min = 1))]
    bucket: String,
}

/// `POST /v1/admin/accept-loss`: lets a bucket go on without the keys that it has lost.
pub(crate) async fn accept(Call { state, parts, incoming, .. }: Call<'_>) -> HandlerResult {
    let Command { body, is_plan, by } = Command::<AcceptLoss>::read(state, parts, incoming, ALLOWED).await?;
    let service = state.service();
    let bucket = body.bucket;
    if !service.bucket(&bucket).is_linearizable() {
        return Err(Problem::parameter("bucket", &bucket, "the name of a linearizable bucket"));
    }

    let reopened = if is_plan {
        service.is_lost(&bucket)
    } else {
        service.accept_loss(&bucket, &by).await.map_err(|error| failed(&error))?
    };
    Ok(json(&AcceptedLoss { bucket, reopened }))
}

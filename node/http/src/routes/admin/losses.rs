//! `/v1/admin/accept-loss`: reopens a linearizable bucket that has lost most copies of some keys.

use rondo_api::admin::AcceptedLoss;
use schemars::JsonSchema;
use serde::Deserialize;

use super::buckets::failed;
use super::command::Command;
use crate::problem::Problem;
use crate::router::json;
use crate::routes::{Call, HandlerResult};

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
    let (service, bucket) = (state.service(), body.bucket);
    if !service.bucket(&bucket).is_linearizable() {
        return Err(Problem::parameter("bucket", &bucket, "the name of a linearizable bucket"));
    }
    let reopened = match is_plan {
        true => service.is_lost(&bucket),
        false => service.accept_loss(&bucket, &by).await.map_err(|error| failed(&error))?,
    };
    Ok(json(&AcceptedLoss { bucket, reopened }))
}

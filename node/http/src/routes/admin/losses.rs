//! Linearizable buckets that have lost most copies of some keys: what the status says of them, and `/v1/admin/accept-loss`.

use rondo_api::admin::AcceptedLoss;
use rondo_api::{Advice, Check};
use rondo_server::Service;
use schemars::JsonSchema;
use serde::Deserialize;

use super::buckets::failed;
use super::command::Command;
use crate::problem::Problem;
use crate::router::json;
use crate::routes::{Call, HandlerResult};

const ALLOWED: &str = r#"{"bucket":"locks"}"#;
/// The number of lost buckets that the status names.
const NAMED_MAX: usize = 10;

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

/// The findings for the buckets that refuse requests. They name only those that the client may know.
pub(crate) fn advice(service: &Service, is_shown: impl Fn(&str) -> bool) -> impl Iterator<Item = Advice> {
    let lost = service.buckets().all().into_iter().filter(|(name, _)| service.is_lost(name));
    lost.take(NAMED_MAX).map(move |(name, _)| {
        let (what, name) =
            if is_shown(&name) { (format!("bucket {name}"), &*name) } else { ("a bucket".into(), "BUCKET") };
        let remedy = format!(
            "Bring them back with rondo restore, from a backup or with --disks. Or accept that its counters can go back: \
             rondo bucket accept-loss {name}"
        );
        Check::Quorum
            .advice(format!("{what} refuses requests: a recovery has given up most or all copies of keys in it"), remedy)
    })
}

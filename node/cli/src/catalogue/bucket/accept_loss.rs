//! `rondo bucket accept-loss`: a linearizable bucket goes on without the keys that a recovery has given up.

use clap::Args;
use rondo_api::admin::AcceptedLoss;
use rondo_client::{Answer, Endpoint};
use serde_json::json;

use crate::arguments::Target;
use crate::connection::client::{PATIENCE, call};
use crate::operate::cluster::show;
use crate::operate::members::admin;
use crate::terminal::confirmation::agrees;
use crate::terminal::failure::Failure;

/// `rondo bucket accept-loss`.
#[derive(Clone, Debug, Args)]
pub(crate) struct AcceptLossArgs {
    /// Bucket name
    bucket: String,
    /// Do not ask for confirmation
    #[arg(long)]
    yes: bool,
    #[command(flatten)]
    target: Target,
}

pub(super) async fn run(AcceptLossArgs { bucket, yes, target }: &AcceptLossArgs) -> Result<(), Failure> {
    let risk =
        format!("counters in {bucket} can go backwards, so fencing numbers can repeat, and lost locks are released");
    if !yes && !agrees(&format!("After this, {risk}. Type \"yes\" to continue:"))? {
        return Err(Failure::Failed(format!("nothing has changed; with --yes, {risk}")));
    }
    let answer = send(&target.endpoint, bucket).await?;
    let AcceptedLoss { reopened, .. } = answer.json()?;
    let state = if reopened { "accepts requests again" } else { "already accepts requests; nothing has changed" };
    show(target, &answer, || format!("bucket {bucket} {state}"))
}

/// Lets the bucket take requests.
pub(crate) async fn send(endpoints: &[Endpoint], bucket: &str) -> Result<Answer, Failure> {
    Ok(call(endpoints, admin("accept-loss", &json!({"bucket": bucket})), PATIENCE).await?.successful()?)
}

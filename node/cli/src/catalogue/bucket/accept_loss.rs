//! `rondo bucket accept-loss`: reopens a linearizable bucket without the keys that `rondo recover` could not save.

use clap::Args;
use rondo_api::admin::AcceptedLoss;
use rondo_client::{Answer, Endpoint};
use serde_json::json;

use crate::arguments::Target;
use crate::connection::client::{ATTEMPT_TIMEOUT, call};
use crate::operate::cluster::show;
use crate::operate::members::admin_request;
use crate::terminal::confirmation::confirm;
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

pub(super) async fn run(args: &AcceptLossArgs) -> Result<(), Failure> {
    let AcceptLossArgs { bucket, yes, target } = args;

    let risk =
        format!("counters in {bucket} can go backwards, so fencing numbers can repeat, and lost locks are released");
    if !yes && !confirm(&format!("After this, {risk}. Type \"yes\" to continue:"))? {
        return Err(Failure::Failed(format!("nothing has changed; with --yes, {risk}")));
    }

    let response = send(&target.endpoint, bucket).await?;
    let AcceptedLoss { reopened, .. } = response.json()?;

    let state = if reopened { "accepts requests again" } else { "already accepts requests; nothing has changed" };
    show(target, &response, || format!("bucket {bucket} {state}"))
}

/// Tells the cluster to reopen the bucket. `rondo restore` calls this too.
pub(crate) async fn send(endpoints: &[Endpoint], bucket: &str) -> Result<Answer, Failure> {
    let request = admin_request("accept-loss", &json!({"bucket": bucket}));
    let response = call(endpoints, request, ATTEMPT_TIMEOUT).await?;

    Ok(response.successful()?)
}

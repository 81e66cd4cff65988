//! `rondo upgrade hold | finish`: controls when the cluster version rises, after which no rollback is possible.
//!
//! `rondo status` also takes its line about the upgrade from here.

use std::time::Duration;

use clap::Subcommand;
use http::StatusCode;
use rondo_api::Upgrade;
use serde_json::json;

use super::admin_request;
use crate::arguments::Target;
use crate::connection::client::call;
use crate::operate::cluster::show;
use crate::terminal::failure::Failure;

/// A little longer than the node's own deadline.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// `rondo upgrade`.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Keep rollback to the previous release possible until you run `rondo upgrade finish`
    Hold(Target),

    /// Start using the formats and features of the new release now. You cannot roll back afterwards
    Finish(Target),
}

pub(crate) async fn run(command: &UpgradeCommand) -> Result<(), Failure> {
    let (action, target) = match command {
        UpgradeCommand::Hold(target) => ("hold", target),
        UpgradeCommand::Finish(target) => ("finish", target),
    };

    let request = admin_request("upgrade", &json!({"action": action}));
    let response = call(&target.endpoint, request, RESPONSE_TIMEOUT).await?;
    if response.status == StatusCode::NOT_FOUND {
        return Err(Failure::Failed("this node runs an earlier release: point --endpoint at an upgraded node".into()));
    }

    let response = response.successful()?;
    let upgrade: Upgrade = response.json()?;
    show(target, &response, || describe(&upgrade))
}

/// Returns a line with the cluster version, and what happens to it next.
pub(crate) fn describe(upgrade: &Upgrade) -> String {
    let Upgrade { cluster_version, highest_version, state, held, waiting_for, finishes_in_s } = upgrade;

    if state == "finished" {
        if *held {
            return format!("cluster version {cluster_version}; the next upgrade is held");
        }
        return format!("cluster version {cluster_version}");
    }

    let rollback =
        if *held { "You can roll back until you run `rondo upgrade finish`" } else { "You can still roll back" };
    let next = match (state.as_str(), finishes_in_s) {
        ("waiting", _) => format!("is waiting: {}. {rollback}", waiting_for.join(", ")),
        ("held", _) => format!("is ready. {rollback}"),
        (_, Some(seconds)) => {
            format!("finishes in {seconds} s. {rollback} until then; `rondo upgrade hold` postpones this")
        }
        (_, None) => format!("is {state}"),
    };
    format!("cluster version {cluster_version}; the upgrade to {highest_version} {next}")
}

//! `rondo upgrade hold | finish`, and the line about upgrades in `rondo status`.

use std::time::Duration;

use clap::Subcommand;
use http::StatusCode;
use rondo_api::Upgrade;
use serde_json::json;

use super::admin;
use crate::arguments::Target;
use crate::connection::client::call;
use crate::operate::cluster::show;
use crate::terminal::failure::Failure;

/// Time limit for a response. A node gives up a little earlier.
const PATIENCE: Duration = Duration::from_secs(30);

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
    let answer = call(&target.endpoint, admin("upgrade", &json!({"action": action})), PATIENCE).await?;
    if answer.status == StatusCode::NOT_FOUND {
        return Err(Failure::Failed("this node runs an earlier release: point --endpoint at an upgraded node".into()));
    }
    let answer = answer.successful()?;
    let upgrade: Upgrade = answer.json()?;
    show(target, &answer, || in_words(&upgrade))
}

/// The cluster version, and what happens to it next.
pub(crate) fn in_words(upgrade: &Upgrade) -> String {
    let Upgrade { cluster_version, highest_version, state, held, waiting_for, finishes_in_s } = upgrade;
    let open = if *held { "You can roll back until you run `rondo upgrade finish`" } else { "You can still roll back" };
    let next = match (&**state, finishes_in_s) {
        ("finished", _) if *held => return format!("cluster version {cluster_version}; the next upgrade is held"),
        ("finished", _) => return format!("cluster version {cluster_version}"),
        ("waiting", _) => format!("is waiting: {}. {open}", waiting_for.join(", ")),
        ("held", _) => format!("is ready. {open}"),
        (_, Some(seconds)) => {
            format!("finishes in {seconds} s. {open} until then; `rondo upgrade hold` postpones this")
        }
        (state, None) => format!("is {state}"),
    };
    format!("cluster version {cluster_version}; the upgrade to {highest_version} {next}")
}

//! Lets `rondo apply` run during a rolling upgrade, as a Helm hook does.
//!
//! The file may use a feature of the new release. An upgraded node refuses it until the upgrade is finished, and says
//! so. A node of the earlier release cannot tell the feature from a mistake in the file, so the request is retried
//! until an upgraded node gets it.

use std::time::Duration;

use clap::ValueEnum;
use rondo_api::Upgrade;
use rondo_ring::ClusterVersion;
use serde::Deserialize;

use super::goal::{Applied, Goal};
use crate::arguments::Target;
use crate::connection::client::fetch;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;

/// The pause between two attempts, and between two requests for the state of the upgrade.
const PAUSE: Duration = Duration::from_secs(2);

/// This allows four minutes to reach an upgraded node, so that a hook reports before Helm's timeout of five.
const ATTEMPTS_MAX: usize = 120;

/// What to do with a bucket that needs a finished upgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum DuringUpgrade {
    /// Stop with an error
    Fail,

    /// Leave the bucket unchanged and apply the rest
    Skip,

    /// Apply the rest, wait for the upgrade to finish, then apply the file again
    Wait,
}

/// How far the cluster has been upgraded to the release of this program.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UpgradeStage {
    /// Some node may run an earlier release, which cannot tell a new feature from a mistake.
    Mixed,

    /// All nodes run the new release, but its features are not available yet.
    RolledOut,

    /// The new features are available.
    Finished,
}

impl DuringUpgrade {
    /// Applies a goal, which is one entry of the file. Returns `None` if it is skipped until the upgrade is finished.
    pub(super) async fn apply(self, goal: &Goal, name: &str, target: &Target) -> Result<Option<Applied>, Failure> {
        if self == Self::Fail {
            return apply_once(goal, name, target).await.map(Some);
        }

        for attempt in 0..ATTEMPTS_MAX {
            // The stage is read before the attempt. The node that refuses the goal may be the last one to be upgraded,
            // and afterwards the cluster would not look mixed any more.
            let stage = fetch_stage(target).await?;

            match goal.clone().apply(name, target).await {
                Ok(applied) => return Ok(Some(applied)),
                Err(refusal) if goal.is_bucket() && needs_upgrade(&refusal) => {
                    say(&format!("bucket {name} is skipped until the upgrade is finished: {}", refusal.message()));
                    return Ok(None);
                }
                Err(Failure::Failed(why)) if stage == UpgradeStage::Mixed => {
                    if attempt == 0 {
                        say(&format!("retrying {name} until an upgraded node responds: {why}"));
                    }
                    tokio::time::sleep(PAUSE).await;
                }
                Err(failure) => return Err(failure),
            }
        }

        apply_once(goal, name, target).await.map(Some)
    }
}

/// Applies a goal without retries. If a node of an earlier release may have refused it, the error says so.
async fn apply_once(goal: &Goal, name: &str, target: &Target) -> Result<Applied, Failure> {
    let result = goal.clone().apply(name, target).await;

    if let Err(Failure::Failed(why)) = &result
        && let Ok(UpgradeStage::Mixed) = fetch_stage(target).await
    {
        return Err(Failure::Failed(format!(
            "{why}\nthe node may be running an earlier release: new features work once the upgrade is finished"
        )));
    }

    result
}

/// Returns whether a node has refused a feature because the upgrade is not finished. Released nodes have no problem
/// type for this, but all such refusals mention the upgrade.
fn needs_upgrade(refusal: &Failure) -> bool {
    matches!(refusal, Failure::Failed(why) | Failure::Conflict(why) if why.contains("the upgrade"))
}

/// Waits until the upgrade is finished. There is no deadline, because an operator may hold an upgrade for days.
pub(super) async fn wait_until_finished(target: &Target) -> Result<(), Failure> {
    say("waiting for the upgrade to finish; `rondo upgrade finish` finishes it now, after which you cannot roll back");

    loop {
        tokio::time::sleep(PAUSE).await;

        match fetch_stage(target).await {
            Ok(UpgradeStage::Finished) => return Ok(()),
            Ok(_) => {}
            // Nodes restart during an upgrade.
            Err(Failure::Unreachable(_) | Failure::Unavailable(_)) => {}
            Err(failure) => return Err(failure),
        }
    }
}

async fn fetch_stage(target: &Target) -> Result<UpgradeStage, Failure> {
    #[derive(Deserialize)]
    struct Cluster {
        upgrade: Option<Upgrade>,
    }

    let cluster: Cluster = fetch(&target.endpoint, "/v1/cluster").await?.json()?;

    // The responding node is too old to report on upgrades.
    let Some(upgrade) = cluster.upgrade else {
        return Ok(UpgradeStage::Mixed);
    };

    // The responding node runs an earlier release than this program.
    if upgrade.highest_version < ClusterVersion::HIGHEST.0 {
        return Ok(UpgradeStage::Mixed);
    }

    Ok(match upgrade.state.as_str() {
        "finished" => UpgradeStage::Finished,
        // The upgrade is waiting for members, which may still run the earlier release.
        "waiting" => UpgradeStage::Mixed,
        _ => UpgradeStage::RolledOut,
    })
}

//! Declarations that use a feature of a release to which the cluster is still being upgraded.

use std::time::Duration;

use clap::ValueEnum;
use rondo_api::Upgrade;
use rondo_ring::ClusterVersion;
use serde::Deserialize;

use super::{Applied, Goal};
use crate::arguments::Target;
use crate::connection::client::fetch;
use crate::terminal::failure::Failure;
use crate::terminal::output::say;

const PAUSE: Duration = Duration::from_secs(2);
/// Four minutes to reach an upgraded node, so that a hook reports before Helm's timeout of five.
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

/// How far the cluster is on its way to the release of this program.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// Some node may run an earlier release, which cannot tell a new feature from a mistake.
    Mixed,
    RolledOut,
    Finished,
}

impl DuringUpgrade {
    /// Returns `None` if the goal was skipped.
    pub(super) async fn apply(self, goal: &Goal, name: &str, target: &Target) -> Result<Option<Applied>, Failure> {
        if self != Self::Fail {
            for attempt in 0..ATTEMPTS_MAX {
                // Asked first, because the node that refuses may be the last one to be replaced.
                let stage = stage(target).await?;
                match goal.clone().apply(name, target).await {
                    Err(refusal) if matches!(goal, Goal::Bucket(_)) && needs_upgrade(&refusal) => {
                        say(&format!("bucket {name} is skipped until the upgrade is finished: {}", refusal.message()));
                        return Ok(None);
                    }
                    Err(Failure::Failed(why)) if stage == Stage::Mixed => {
                        if attempt == 0 {
                            say(&format!("retrying {name} until an upgraded node responds: {why}"));
                        }
                        tokio::time::sleep(PAUSE).await;
                    }
                    result => return result.map(Some),
                }
            }
        }
        match goal.clone().apply(name, target).await {
            Err(Failure::Failed(why)) if matches!(stage(target).await, Ok(Stage::Mixed)) => {
                Err(Failure::Failed(format!(
                    "{why}\nthe node may be running an earlier release: new features work once the upgrade is finished"
                )))
            }
            result => result.map(Some),
        }
    }
}

/// Released nodes have no problem type for this, but all their refusals of a feature mention the upgrade.
fn needs_upgrade(refusal: &Failure) -> bool {
    matches!(refusal, Failure::Failed(why) | Failure::Conflict(why) if why.contains("the upgrade"))
}

/// Has no deadline, because an operator may hold an upgrade for days.
pub(super) async fn finished(target: &Target) -> Result<(), Failure> {
    say("waiting for the upgrade to finish; `rondo upgrade finish` finishes it now, after which you cannot roll back");
    loop {
        tokio::time::sleep(PAUSE).await;
        match stage(target).await {
            Ok(Stage::Finished) => return Ok(()),
            Ok(_) | Err(Failure::Unreachable(_) | Failure::Unavailable(_)) => {}
            Err(failure) => return Err(failure),
        }
    }
}

async fn stage(target: &Target) -> Result<Stage, Failure> {
    #[derive(Deserialize)]
    struct Cluster {
        upgrade: Option<Upgrade>,
    }
    let cluster: Cluster = fetch(&target.endpoint, "/v1/cluster").await?.json()?;
    Ok(match cluster.upgrade {
        None => Stage::Mixed,
        Some(upgrade) if upgrade.highest_version < ClusterVersion::HIGHEST.0 => Stage::Mixed,
        Some(upgrade) if upgrade.state == "finished" => Stage::Finished,
        Some(upgrade) if upgrade.state == "waiting" => Stage::Mixed,
        Some(_) => Stage::RolledOut,
    })
}

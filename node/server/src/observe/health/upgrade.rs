//! Describes the progress of an upgrade, for the status of the cluster. The state machine in `rondo_gossip::upgrade`
//! decides when the cluster version rises, and this file only translates its status into the API's type.
//!
//! An unfinished upgrade is in one of four stages:
//!
//! - *waiting*: obstacles keep the version from rising;
//! - *held*: an operator has put it on hold;
//! - *settling*: the version will rise after a delay;
//! - *finishing*: this node has promised never to run an earlier release again, and waits for the voters' decision.

use rondo_api::Upgrade;
use rondo_gossip::upgrade::{Stage, Status};
use rondo_ring::{ClusterVersion, View};

use crate::observe::health::Observer;

impl Observer<'_> {
    /// How far an upgrade has come.
    pub fn upgrade(&self, view: &View) -> Upgrade {
        let Status { version, is_held, stage } = self.membership.now().upgrade.clone();

        let mut waiting_for = Vec::new();
        let mut finishes_in_s = None;
        let state = match stage {
            Stage::Waiting(obstacles) => {
                waiting_for.extend(obstacles.iter().map(|obstacle| obstacle.describe(view.topology())));
                waiting_for.sort_unstable();
                "waiting"
            }
            Stage::Held => "held",
            Stage::Settling(time_left) => {
                finishes_in_s = Some(time_left.as_secs());
                "settling"
            }
            Stage::Finishing => "finishing",
            Stage::Finished => "finished",
        };

        Upgrade {
            cluster_version: version.0,
            highest_version: ClusterVersion::HIGHEST.0,
            state: state.into(),
            held: is_held,
            waiting_for,
            finishes_in_s,
        }
    }
}

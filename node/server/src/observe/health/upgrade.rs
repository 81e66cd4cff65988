//! The upgrade in the status of the cluster.

use rondo_api::Upgrade;
use rondo_gossip::upgrade::{Stage, Status};
use rondo_ring::{ClusterVersion, View};

use crate::observe::health::Observer;

impl Observer<'_> {
    /// How far an upgrade has come.
    pub fn upgrade(&self, view: &View) -> Upgrade {
        let Status { version, is_held, stage } = self.membership.now().upgrade.clone();
        let (state, obstacles, left) = match stage {
            Stage::Waiting(obstacles) => ("waiting", obstacles, None),
            Stage::Held => ("held", Vec::new(), None),
            Stage::Settling(left) => ("settling", Vec::new(), Some(left)),
            Stage::Finishing => ("finishing", Vec::new(), None),
            Stage::Finished => ("finished", Vec::new(), None),
        };
        let mut waiting_for: Vec<_> = obstacles.iter().map(|obstacle| obstacle.describe(view.topology())).collect();
        waiting_for.sort_unstable();
        Upgrade {
            cluster_version: version.0,
            highest_version: ClusterVersion::HIGHEST.0,
            state: state.into(),
            held: is_held,
            waiting_for,
            finishes_in_s: left.map(|left| left.as_secs()),
        }
    }
}

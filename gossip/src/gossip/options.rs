//! The settings of gossip and failure detection (`[gossip]` in the configuration), and the times that follow from them.
//!
//! A node contacts the other members in turn. If neither it nor a few others can reach a member, it *accuses* the
//! member, which is then suspect. If the accusation stands for long enough, the member is marked down.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Number of members that a node contacts in one heartbeat interval, whatever the size of the cluster.
pub const FAN_OUT: u32 = 3;

/// Settings of gossip and failure detection. Times are in milliseconds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct GossipOptions {
    /// How often a node contacts each other node in a cluster of up to four nodes. In a larger cluster it contacts
    /// three other nodes in this time, in turn. 50 to 10,000.
    pub heartbeat_ms: u64,
    /// How long a node may take to answer before others are asked to probe it, `heartbeat_ms` / 2 to 60,000.
    pub probe_timeout_ms: u64,
    /// φ from which a silent node is suspect, so that requests avoid it, 1 to 16. One silence in 10^φ is this long.
    pub suspect_phi: u8,
    /// How long a node is suspect before it is marked down, if several nodes accuse it. At least `probe_timeout_ms`.
    pub suspicion_min_ms: u64,
    /// The same if as few nodes as possible accuse it, or if no other node can be asked. At least `suspicion_min_ms`.
    pub suspicion_max_ms: u64,
}

impl Default for GossipOptions {
    fn default() -> Self {
        Self {
            heartbeat_ms: 300,
            probe_timeout_ms: 400,
            suspect_phi: 8,
            suspicion_min_ms: 2_000,
            suspicion_max_ms: 6_000,
        }
    }
}

impl GossipOptions {
    /// Checks the ranges. The error names the value that is out of range, and what is allowed.
    pub fn validate(&self) -> Result<(), String> {
        if !(50..=10_000).contains(&self.heartbeat_ms) {
            return Err(format!("heartbeat_ms = {}: must be from 50 to 10,000", self.heartbeat_ms));
        }

        if self.probe_timeout_ms < self.heartbeat_ms / 2 || self.probe_timeout_ms > 60_000 {
            return Err(format!(
                "probe_timeout_ms = {}: must be from heartbeat_ms / 2 to 60,000",
                self.probe_timeout_ms
            ));
        }

        if !(1..=16).contains(&self.suspect_phi) {
            return Err(format!("suspect_phi = {}: must be from 1 to 16", self.suspect_phi));
        }

        if self.suspicion_min_ms < self.probe_timeout_ms {
            return Err(format!("suspicion_min_ms = {}: must be at least probe_timeout_ms", self.suspicion_min_ms));
        }

        if self.suspicion_max_ms < self.suspicion_min_ms {
            return Err(format!("suspicion_max_ms = {}: must be at least suspicion_min_ms", self.suspicion_max_ms));
        }

        Ok(())
    }

    pub(crate) fn heartbeat(&self) -> Duration {
        Duration::from_millis(self.heartbeat_ms)
    }

    /// The time from contacting one member to contacting the next.
    pub(crate) fn turn_interval(&self) -> Duration {
        self.heartbeat() / FAN_OUT
    }

    pub(crate) fn probe_timeout(&self) -> Duration {
        Duration::from_millis(self.probe_timeout_ms)
    }

    pub(crate) fn suspicion_min(&self) -> Duration {
        Duration::from_millis(self.suspicion_min_ms)
    }

    pub(crate) fn suspicion_max(&self) -> Duration {
        Duration::from_millis(self.suspicion_max_ms)
    }

    /// How long an accused node is suspect before it is marked down. `confirmations` is the number of accusers besides
    /// the first, and `expected` is the number at which the time reaches its minimum.
    ///
    /// This is the formula of Lifeguard (Dadgar et al., 2018):
    /// max − ln(confirmations + 1) / ln(expected + 1) · (max − min).
    ///
    /// With the default settings and `expected` = 2, that is 6 s without a confirmation, 3.5 s with one, and 2 s with
    /// two.
    pub(crate) fn suspicion(&self, confirmations: usize, expected: usize) -> Duration {
        let confirmations = confirmations.min(expected);
        let expected = expected.max(1);
        let confidence = ((confirmations + 1) as f64).ln() / ((expected + 1) as f64).ln();

        let min_ms = self.suspicion_min_ms as f64;
        let max_ms = self.suspicion_max_ms as f64;
        let suspicion_ms = max_ms - confidence * (max_ms - min_ms);
        Duration::from_secs_f64(suspicion_ms / 1e3)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suspicion_is_shorter_the_more_accuse() {
        let options = GossipOptions::default();
        let secs = |c, k| options.suspicion(c, k).as_secs_f64();
        assert_eq!((secs(0, 2), secs(2, 2), secs(1, 1), secs(5, 2)), (6.0, 2.0, 2.0, 2.0));
        assert!((secs(1, 2) - 3.476).abs() < 0.01);
    }

    #[test]
    fn values_out_of_range_are_named() {
        let with = |change: fn(&mut GossipOptions)| {
            let mut options = GossipOptions::default();
            change(&mut options);
            options.validate().unwrap_err()
        };
        assert!(GossipOptions::default().validate().is_ok());
        assert!(with(|o| o.heartbeat_ms = 49).starts_with("heartbeat_ms = 49"));
        assert!(with(|o| o.probe_timeout_ms = 100).starts_with("probe_timeout_ms = 100"));
        assert!(with(|o| o.suspect_phi = 0).starts_with("suspect_phi = 0"));
        assert!(with(|o| o.suspicion_min_ms = 399).starts_with("suspicion_min_ms = 399"));
        assert!(with(|o| o.suspicion_max_ms = 1_999).starts_with("suspicion_max_ms = 1999"));
    }
}

//! The `coordinator` section of a node's settings: the timeouts after which a request tries other replicas.
//!
//! `timers.rs` derives each request's actual timeouts from these values.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Settings of the coordinator. All times are in milliseconds, and grow by themselves for replicas that are far away.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct CoordinatorOptions {
    /// How long a forwarded write waits for one replica before another is asked too, 10 to 5,000. It should be above the
    /// latency of a slow but healthy replica. One that answers nothing is passed over after as little as an eighth of it.
    pub forward_patience_ms: u32,
    /// How long a read waits at most before it asks one more replica, 1 to 5,000. It waits less if the replicas are known
    /// to answer faster.
    pub hedge_after_ms: u32,
    /// How long a listing waits for a page from one replica before other replicas are asked too, 10 to 5,000. It should be
    /// above the time for a page from a busy disk. A replica that answers nothing is passed over earlier.
    pub page_patience_ms: u32,
    /// How long a read waits for a replica that is believed to be down, 1 to 5,000.
    pub down_patience_ms: u32,
    /// How long outstanding replies and repairs may take after the answer, 100 to 60,000.
    pub background_ms: u32,
}

impl Default for CoordinatorOptions {
    fn default() -> Self {
        Self {
            forward_patience_ms: 400,
            hedge_after_ms: 100,
            page_patience_ms: 400,
            down_patience_ms: 250,
            background_ms: 5_000,
        }
    }
}

/// A setting that is out of range.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
#[error("{setting} = {value}: must be from {min} to {max}")]
pub struct OptionError {
    /// The name of the setting.
    pub setting: &'static str,
    /// The value that was set.
    pub value: u32,
    /// The lowest allowed value.
    pub min: u32,
    /// The highest allowed value.
    pub max: u32,
}

impl CoordinatorOptions {
    /// The shortest time after which a request abandons a node that has stopped responding.
    pub fn failover_delay_min(&self) -> Duration {
        Duration::from_millis(self.forward_patience_ms.into()) / 8
    }

    /// Returns an error for the first setting that is out of range.
    pub fn validate(&self) -> Result<(), OptionError> {
        let ranges = [
            ("forward_patience_ms", self.forward_patience_ms, 10, 5_000),
            ("hedge_after_ms", self.hedge_after_ms, 1, 5_000),
            ("page_patience_ms", self.page_patience_ms, 10, 5_000),
            ("down_patience_ms", self.down_patience_ms, 1, 5_000),
            ("background_ms", self.background_ms, 100, 60_000),
        ];

        for (setting, value, min, max) in ranges {
            if !(min..=max).contains(&value) {
                return Err(OptionError { setting, value, min, max });
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_valid_and_a_bad_setting_is_named() {
        CoordinatorOptions::default().validate().unwrap();
        let bad = CoordinatorOptions { hedge_after_ms: 0, ..CoordinatorOptions::default() };
        assert_eq!(bad.validate().unwrap_err().to_string(), "hedge_after_ms = 0: must be from 1 to 5000");
    }

    #[test]
    fn unknown_settings_are_errors() {
        let unknown = serde_json::from_str::<CoordinatorOptions>(r#"{"hedge_after":1}"#).unwrap_err();
        assert!(unknown.to_string().contains("hedge_after"));
    }
}

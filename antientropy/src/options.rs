//! The `[anti_entropy]` section of a node's settings, with its defaults and valid ranges.
//!
//! The comments on the fields appear in the settings reference.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// Settings of anti-entropy. The last part of a name is the unit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct AntiEntropyOptions {
    /// How often two nodes that share keys compare their data, 100 to 3,600,000. They do so sooner if they differed or
    /// if one of them was away, and later if the roots alone would take more than 8 KiB a second.
    pub interval_ms: u32,
    /// How long a difference must last before data is sent for it, 10 to 60,000. Should be longer than a write takes
    /// from the first replica's disk to the last replica's disk.
    pub confirm_after_ms: u32,
    /// How often the replicas of a partition agree on what all of them have seen, 1,000 to 3,600,000. Rows of deleted and
    /// expired objects go one to two intervals later. Should be longer than a request may take.
    pub reap_interval_ms: u32,
    /// The number of days in which everything on the disk is read and checked once, 1 to 365; 0: only on request.
    pub scrub_days: u32,
    /// How high the p99 of clients may rise while partitions change hands, in percent of its usual value, 110 to 10,000.
    /// Above it the copies slow down.
    pub transfer_p99_percent: u32,
    /// The longest pause between two pages that this node copies, whatever it or the source would need for clients, 0 to
    /// 125. A page has up to 512 KiB.
    pub transfer_pause_ms_max: u32,
}

impl Default for AntiEntropyOptions {
    fn default() -> Self {
        Self {
            interval_ms: 2_000,
            confirm_after_ms: 300,
            reap_interval_ms: 60_000,
            scrub_days: 14,
            transfer_p99_percent: 250,
            transfer_pause_ms_max: 125,
        }
    }
}

/// A setting is out of range.
#[derive(Clone, Debug, thiserror::Error, PartialEq, Eq)]
#[error("{setting} = {value}: must be from {min} to {max}")]
pub struct OptionError {
    /// The name of the setting.
    pub setting: &'static str,
    /// The value that was set.
    pub value: u32,
    /// The minimum.
    pub min: u32,
    /// The maximum.
    pub max: u32,
}

impl AntiEntropyOptions {
    /// Returns an error for the first setting that is out of range.
    pub fn validate(&self) -> Result<(), OptionError> {
        let ranges = [
            ("interval_ms", self.interval_ms, 100, 3_600_000),
            ("confirm_after_ms", self.confirm_after_ms, 10, 60_000),
            ("reap_interval_ms", self.reap_interval_ms, 1_000, 3_600_000),
            ("scrub_days", self.scrub_days, 0, 365),
            ("transfer_p99_percent", self.transfer_p99_percent, 110, 10_000),
            ("transfer_pause_ms_max", self.transfer_pause_ms_max, 0, 125),
        ];

        for (setting, value, min, max) in ranges {
            if !(min..=max).contains(&value) {
                return Err(OptionError { setting, value, min, max });
            }
        }

        Ok(())
    }

    pub(crate) fn interval(&self) -> Duration {
        Duration::from_millis(self.interval_ms.into())
    }

    /// See [`reap_interval_ms`](Self::reap_interval_ms).
    pub fn reap_interval(&self) -> Duration {
        Duration::from_millis(self.reap_interval_ms.into())
    }

    pub(crate) fn confirm_after(&self) -> Duration {
        Duration::from_millis(self.confirm_after_ms.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_defaults_are_valid_and_a_bad_setting_is_named() {
        AntiEntropyOptions::default().validate().unwrap();
        let bad = AntiEntropyOptions { interval_ms: 0, ..AntiEntropyOptions::default() };
        assert_eq!(bad.validate().unwrap_err().to_string(), "interval_ms = 0: must be from 100 to 3600000");
    }
}

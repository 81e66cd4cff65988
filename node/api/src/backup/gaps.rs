//! The data that a backup lacks if it is made while some regions are unreachable.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a backup lacks, because regions are out of reach.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "BackupGaps", extend("additionalProperties" = true))]
pub struct Gaps {
    /// The regions whose members are not asked.
    pub absent_regions: Vec<String>,

    /// The regions whose latest writes may be missing.
    pub latest_writes_of: Vec<String>,

    /// The buckets that are missing, because all their replicas are in absent regions.
    pub buckets: Vec<String>,

    /// Whether further buckets may be missing, whose names only the absent regions know.
    pub unknown_buckets: bool,
}

impl Gaps {
    /// Whether nothing is missing.
    pub fn is_empty(&self) -> bool {
        self.latest_writes_of.is_empty() && !self.lacks_buckets()
    }

    /// Whether whole buckets may be missing.
    pub fn lacks_buckets(&self) -> bool {
        !self.buckets.is_empty() || self.unknown_buckets
    }

    /// Describes the missing data, in words that can follow "the backup lacks". `None` if nothing is missing.
    pub fn in_words(&self) -> Option<String> {
        if self.is_empty() {
            return None;
        }

        let mut parts = Vec::new();
        if !self.buckets.is_empty() {
            parts.push(noun_with_names("the bucket", &self.buckets));
        }
        if self.unknown_buckets {
            parts.push(format!("every bucket that is only in {}", self.absent_regions.join(", ")));
        }
        if !self.latest_writes_of.is_empty() {
            parts.push(noun_with_names("the latest writes of region", &self.latest_writes_of));
        }
        Some(parts.join(", and "))
    }
}

/// Puts `what` before the names, in the plural if there are several: "the bucket a" or "the buckets a, b".
fn noun_with_names(what: &str, names: &[String]) -> String {
    match names {
        [name] => format!("{what} {name}"),
        _ => format!("{what}s {}", names.join(", ")),
    }
}

//! What the catalogue has of a bucket's conversion (docs/decisions/0120-converting-a-bucket.md). It is all that a node needs to
//! take the conversion over.

use rondo_ring::NodeId;
use rondo_storage::store::ConversionStep;
use serde::{Deserialize, Serialize};

/// The name of a conversion's staging bucket, without the id.
const STAGING_PREFIX: &str = "rondo.conversion.";

/// A conversion that is under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conversion {
    /// A random number.
    pub id: u64,
    /// The node that does the work.
    pub runner: NodeId,
    /// What it does at present.
    pub step: ConversionStep,
    /// What it has copied to the staging bucket.
    pub copied: Extent,
    /// What it has written back.
    pub filled: Extent,
    /// What holds it up.
    pub obstacle: Option<Holdup>,
    /// Rises every few seconds, so that other nodes see that the runner is alive.
    pub beat: u32,
}

/// The first pages of a staging bucket.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extent {
    /// Their number.
    pub pages: u64,
    /// The number of keys in them.
    pub keys: u64,
}

/// What a conversion waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Holdup {
    /// Replicas that do not respond.
    Replicas,
    /// Room on a disk.
    Space,
    /// The topology that gives the bucket its new N.
    Resize,
    /// A page of the staging bucket that no replica has.
    Copy,
}

impl Conversion {
    /// A conversion that has done nothing yet.
    pub fn new(id: u64, runner: NodeId) -> Self {
        let nothing = Extent::default();
        Self { id, runner, step: ConversionStep::Draining, copied: nothing, filled: nothing, obstacle: None, beat: 0 }
    }

    /// Whether the bucket refuses clients.
    pub fn closes_bucket(&self) -> bool {
        self.step != ConversionStep::Cleaning
    }

    /// The bucket in which the conversion with this id keeps its copy of the values.
    pub fn staging_bucket(id: u64) -> String {
        format!("{STAGING_PREFIX}{id:016x}")
    }

    /// Whether this is the name of a [staging bucket](Self::staging_bucket). Clients can neither see nor use those.
    pub fn is_staging_bucket(name: &str) -> bool {
        let Some(id) = name.strip_prefix(STAGING_PREFIX) else { return false };
        id.len() == 16 && id.bytes().all(|digit| digit.is_ascii_hexdigit())
    }
}

impl Holdup {
    /// What is missing, as the end of the sentence "It waits for".
    pub fn in_words(self) -> &'static str {
        match self {
            Self::Replicas => "replicas that do not respond",
            Self::Space => "free disk space",
            Self::Resize => "its new replicas",
            Self::Copy => "a part of its copy that no replica has",
        }
    }
}

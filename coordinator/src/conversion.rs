//! The progress of a bucket conversion, as the catalogue records it (docs/internals/catalogue.md#converting-a-bucket).
//!
//! A *conversion* changes the kind or the N of a bucket that holds data. One node, the *runner*, closes the bucket and
//! copies its values to a hidden *staging bucket*, in pages of many keys. It then gives the bucket its new properties,
//! writes the values back, and deletes the copy. If the runner fails, this record is all that another node needs to take
//! over.

use rondo_ring::NodeId;
use rondo_storage::store::ConversionStep;
use serde::{Deserialize, Serialize};

/// The name of a conversion's staging bucket, without the id.
const STAGING_PREFIX: &str = "rondo.conversion.";

/// A conversion that is under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conversion {
    /// A random number that identifies the conversion and its staging bucket.
    pub id: u64,
    /// The node that does the work.
    pub runner: NodeId,
    /// The current step: `Draining` (writes under way finish), `Copying` (to the staging bucket), `Filling` (writing
    /// the values back) or `Cleaning` (deleting the copy).
    pub step: ConversionStep,
    /// How much has been copied to the staging bucket.
    pub copied: StagingExtent,
    /// How much has been written back from the staging bucket.
    pub filled: StagingExtent,
    /// What the conversion is waiting for, if it cannot proceed.
    pub obstacle: Option<WaitReason>,
    /// A heartbeat counter. It rises every few seconds, so that other nodes see that the runner is alive.
    pub beat: u32,
}

/// A part of a staging bucket, counted from its first page.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StagingExtent {
    /// The number of pages.
    pub pages: u64,
    /// The number of keys in those pages.
    pub keys: u64,
}

/// What a conversion waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WaitReason {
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
        let nothing = StagingExtent::default();
        Self { id, runner, step: ConversionStep::Draining, copied: nothing, filled: nothing, obstacle: None, beat: 0 }
    }

    /// Whether the bucket refuses clients. It reopens for the last step, which only deletes the copy.
    pub fn closes_bucket(&self) -> bool {
        self.step != ConversionStep::Cleaning
    }

    /// The bucket in which the conversion with this id keeps its copy of the values.
    pub fn staging_bucket(id: u64) -> String {
        format!("{STAGING_PREFIX}{id:016x}")
    }

    /// Whether this is the name of a [staging bucket](Self::staging_bucket). Clients can neither see nor use one.
    pub fn is_staging_bucket(name: &str) -> bool {
        let Some(id) = name.strip_prefix(STAGING_PREFIX) else { return false };
        id.len() == 16 && id.bytes().all(|digit| digit.is_ascii_hexdigit())
    }
}

impl WaitReason {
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

//! The *plan* of a backup, which records the options with which it began, and the names of its partitions' files.
//!
//! A backup divides the keys into *partitions* of its own, and writes up to two files for each. A *run* is one
//! execution of [`copy`](crate::copy()), identified by a random number. It writes the plan before any other file, so
//! that a later run can continue the backup if this one is interrupted. One backup can therefore have files from
//! several runs:
//!
//! ```text
//! begun.json                       the plan
//! p0000.00000000000000a1.rows      partition 0, written by run a1 before it was interrupted
//! p0000.00000000000000a1.index
//! p0001.00000000000000b2.rows      partition 1, written by run b2
//! p0001.00000000000000b2.index
//! ```

use serde::{Deserialize, Serialize};

use crate::encryption::Recipients;
use crate::name::BackupName;

/// The name of the file with the plan.
pub(crate) const FILE: &str = "begun.json";

/// Maximum size of that file.
pub(crate) const BYTES_MAX: u64 = 4 << 10;

/// The plan of a backup. Another run continues the backup only if it has an equal plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// Id of the cluster, 32 hex digits.
    pub cluster: String,

    /// The number of the backup's partitions.
    pub partitions: u16,

    /// For an incremental backup, the earlier backup that has the rows which this one leaves out. `None` for a full
    /// one.
    pub builds_on: Option<BackupName>,

    /// The public keys to which rows and access tokens are encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encrypted_to: Option<Recipients>,

    /// The regions that were unreachable, and whose latest writes the backup therefore lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lacks: Vec<String>,
}

/// The content of [`FILE`]: the plan, and the run that carries it out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PlanFile {
    #[serde(flatten)]
    pub(crate) plan: Plan,

    /// The number of the run. A run that continues the backup replaces it with its own.
    pub(crate) run: u64,
}

impl PlanFile {
    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a plan has string keys and plain values")
    }

    /// Returns `None` if the file is damaged.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok()
    }
}

/// The two files that a backup can have for a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PartitionFile {
    /// The rows (keys with their values). An incremental backup stores only those that earlier backups lack.
    Rows,

    /// The ids of all rows that the partition had, including those that are stored in earlier backups. A restore takes
    /// only the listed rows, so deleted keys do not come back.
    Index,
}

impl PartitionFile {
    const fn extension(self) -> &'static str {
        match self {
            Self::Rows => ".rows",
            Self::Index => ".index",
        }
    }

    /// The name of the file. It includes the run, so that two runs never write to the same file.
    pub(crate) fn name(self, partition: u16, run: u64) -> String {
        format!("p{partition:04}.{run:016x}{}", self.extension())
    }

    /// Returns the partition and the run in a file's name, or `None` if it is not a file of this kind.
    pub(crate) fn parse(self, file: &str) -> Option<(u16, u64)> {
        let numbers = file.strip_prefix('p')?.strip_suffix(self.extension())?;
        let (partition, run) = numbers.split_once('.')?;
        let partition = partition.parse().ok()?;
        let run = u64::from_str_radix(run, 16).ok()?;

        // Reject other spellings of the same numbers, such as `p1` for `p0001`.
        let is_canonical = self.name(partition, run) == file;
        is_canonical.then_some((partition, run))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_file_has_its_partition_and_run() {
        let file = PartitionFile::Index.name(12, 0xab);
        assert_eq!(file, "p0012.00000000000000ab.index");
        assert_eq!((PartitionFile::Index.parse(&file), PartitionFile::Rows.parse(&file)), (Some((12, 0xab)), None));
        assert_eq!(
            PartitionFile::Rows.parse(&PartitionFile::Rows.name(u16::MAX, u64::MAX)),
            Some((u16::MAX, u64::MAX))
        );
        for other in ["begun.json", "p0012.index", "p12.00000000000000ab.index", "p0012.00000000000000AB.index"] {
            assert_eq!(PartitionFile::Index.parse(other), None, "{other}");
        }
    }
}

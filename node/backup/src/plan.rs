//! What a backup is going to be. It is written first, so that another run can continue the backup.

use serde::{Deserialize, Serialize};

use crate::encryption::Recipients;
use crate::name::BackupName;

/// The name of the file with the plan.
pub(crate) const FILE: &str = "begun.json";
/// Its maximum size.
pub(crate) const BYTES_MAX: u64 = 4 << 10;

/// The plan of a backup. Another run continues it only with an equal plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Plan {
    /// Id of the cluster, 32 hex digits.
    pub cluster: String,
    /// The number of partitions.
    pub partitions: u16,
    /// The backup that it builds on.
    pub builds_on: Option<BackupName>,
    /// The public keys to which rows and tokens are encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encrypted_to: Option<Recipients>,
    /// The regions whose latest writes it lacks.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lacks: Vec<String>,
}

/// The file: the plan, and the run that carries it out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Begun {
    #[serde(flatten)]
    pub(crate) plan: Plan,
    /// A random number. If another run continues the backup, it writes its own.
    pub(crate) run: u64,
}

impl Begun {
    pub(crate) fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a plan has string keys and plain values")
    }
}

/// The two files of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    Rows,
    Index,
}

impl Part {
    const fn end(self) -> &'static str {
        match self {
            Self::Rows => ".rows",
            Self::Index => ".index",
        }
    }

    /// The name of the file. It has the run, so that two runs never write to one file.
    pub(crate) fn file(self, partition: u16, run: u64) -> String {
        format!("p{partition:04}.{run:016x}{}", self.end())
    }

    /// The partition and the run in a name. `None` if it is that of another file.
    pub(crate) fn parse(self, file: &str) -> Option<(u16, u64)> {
        let (partition, run) = file.strip_prefix('p')?.strip_suffix(self.end())?.split_once('.')?;
        let found = (partition.parse().ok()?, u64::from_str_radix(run, 16).ok()?);
        (self.file(found.0, found.1) == file).then_some(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_file_has_its_partition_and_run() {
        let file = Part::Index.file(12, 0xab);
        assert_eq!(file, "p0012.00000000000000ab.index");
        assert_eq!((Part::Index.parse(&file), Part::Rows.parse(&file)), (Some((12, 0xab)), None));
        assert_eq!(Part::Rows.parse(&Part::Rows.file(u16::MAX, u64::MAX)), Some((u16::MAX, u64::MAX)));
        for other in ["begun.json", "p0012.index", "p12.00000000000000ab.index", "p0012.00000000000000AB.index"] {
            assert_eq!(Part::Index.parse(other), None, "{other}");
        }
    }
}

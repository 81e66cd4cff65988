//! The operator's word that a disk was restored (the setting `restored`). If the members that remember its later writes are
//! away, nothing else tells an old disk from a restart.
//!
//! The directory remembers the labels on which it has acted. A snapshot lacks the label of its own restore.

use rondo_config::Settings;
use rondo_gossip::NodeInfo;
use rondo_storage::store::{DataDirectory, DirectoryError};

const FILE: &str = "restored.json";

/// The restores that the settings declare.
#[derive(Clone, Default)]
pub(crate) struct Restores {
    /// The labels for this node.
    labels: Vec<String>,
    /// The names of the other nodes.
    others: Vec<String>,
}

impl Restores {
    pub(crate) fn of(settings: &Settings) -> Self {
        let mut restores = Self::default();
        for (name, label) in settings.restored.iter().filter_map(|entry| entry.split_once(':')) {
            if name == settings.name { restores.labels.push(label.into()) } else { restores.others.push(name.into()) }
        }
        restores
    }

    /// Warns of names that may be misspelt, because such an entry protects no disk.
    pub(crate) fn check_names(&self, members: &[NodeInfo]) {
        for name in self.others.iter().filter(|name| members.iter().all(|member| member.name != **name)) {
            tracing::warn!("the setting `restored` names {name}, which is not a member");
        }
    }

    /// Whether the directory has yet to act on a label.
    pub(crate) fn is_due(&self, directory: &DataDirectory) -> Result<bool, DirectoryError> {
        if self.labels.is_empty() {
            return Ok(false);
        }
        let noted: Vec<String> = directory.get_record(FILE)?.unwrap_or_default();
        Ok(self.labels.iter().any(|label| !noted.contains(label)))
    }

    /// Stores the labels. It must be durable before that the disk may lack writes and votes.
    pub(crate) fn note(&self, directory: &DataDirectory) -> Result<(), DirectoryError> {
        if self.is_due(directory)? { directory.put_record(FILE, &self.labels) } else { Ok(()) }
    }
}

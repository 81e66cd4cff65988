//! The setting `restored`, with which an operator declares that a node's disk was restored from a snapshot.
//!
//! A starting node usually learns from the other members that its disk is an old copy. But if the members that remember
//! its later writes are away, an old disk looks like an ordinary restart. `join.rs` therefore also checks this setting.
//!
//! Each entry has the form `name:label`, where `name` is a node and `label` identifies one restore. The data directory
//! remembers the labels on which the node has acted, so an entry can stay in the settings without causing a refill at
//! every start. A snapshot is older than its restore, and so never has that restore's label.

use rondo_config::Settings;
use rondo_gossip::NodeInfo;
use rondo_storage::store::{DataDirectory, DirectoryError};

const FILE: &str = "restored.json";

/// The restores that the settings declare.
#[derive(Clone, Default)]
pub(crate) struct Restores {
    /// The labels for this node.
    labels: Vec<String>,
    /// The names in the entries for other nodes.
    other_names: Vec<String>,
}

impl Restores {
    pub(crate) fn of(settings: &Settings) -> Self {
        let mut restores = Self::default();
        for (name, label) in settings.restored.iter().filter_map(|entry| entry.split_once(':')) {
            if name == settings.name {
                restores.labels.push(label.into());
            } else {
                restores.other_names.push(name.into());
            }
        }
        restores
    }

    /// Warns of names that may be misspelt, because such an entry protects no disk.
    pub(crate) fn check_names(&self, members: &[NodeInfo]) {
        for name in &self.other_names {
            let is_member = members.iter().any(|member| member.name == *name);
            if !is_member {
                tracing::warn!("the setting `restored` names {name}, which is not a member");
            }
        }
    }

    /// Whether the settings have a label for this node on which it has not acted yet.
    pub(crate) fn has_new_label(&self, directory: &DataDirectory) -> Result<bool, DirectoryError> {
        if self.labels.is_empty() {
            return Ok(false);
        }

        let noted: Vec<String> = directory.get_record(FILE)?.unwrap_or_default();
        Ok(self.labels.iter().any(|label| !noted.contains(label)))
    }

    /// Records that the node has acted on its labels. The caller must first have stored, durably, that the disk may
    /// lack writes and votes.
    pub(crate) fn note_labels(&self, directory: &DataDirectory) -> Result<(), DirectoryError> {
        if self.has_new_label(directory)? {
            directory.put_record(FILE, &self.labels)?;
        }
        Ok(())
    }
}

//! Stores the record of the last complete backup, and spreads it to all members.
//!
//! Every member stores the record, so that any of them can report an overdue backup. `rondo backup` reports a finished
//! backup to one member (or a member writes the backup itself). That member exchanges records with all others. In an
//! exchange, the record of the later backup wins.
//!
//! The record also says whether the backup is *consistent*: has all of each transaction or nothing of it. It is kept in
//! memory as `self.last`, and in `FILE` in the data directory.

use std::sync::Arc;

use rondo_api::backup::FinishedBackup;
use rondo_host::spawn_blocking;
use rondo_ring::{ClusterVersion, NodeId};
use rondo_text::counted;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::progress::RequestedPartitions;
use super::{BackupRequest, Backups, FILE, RESPONSE_LIMIT, others};
use crate::base::events::EventKind;

/// The last complete backup, as every member stores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastBackupRecord {
    pub(super) backup: FinishedBackup,
    /// Who reported it, for the event history.
    pub(super) by: String,
    /// Whether it may have half of a transaction.
    #[serde(default)]
    pub(super) is_inconsistent: bool,
}

/// The form in which members exchange [`LastBackupRecord`] below cluster version 10 (`BACKUP_CONSISTENCY`): the backup,
/// and who reported it.
pub(crate) type LegacyLastBackup = (FinishedBackup, String);

impl Backups {
    /// Records a complete backup on all members that respond. `by` names who reported it, for the event history.
    pub async fn note(self: &Arc<Self>, backup: FinishedBackup, by: String) {
        self.store_if_newer(LastBackupRecord { backup, by, is_inconsistent: false }).await;
        self.exchange_last_on_control_thread().await;
    }

    /// Records on all members that respond that the last backup is not consistent.
    pub(super) async fn note_inconsistency(self: &Arc<Self>) {
        // Fetch the latest record first, because the backup may have been reported to another member.
        self.exchange_last_on_control_thread().await;

        let last = self.last.lock().clone();
        if let Some(last) = last {
            self.store_if_newer(LastBackupRecord { is_inconsistent: true, ..last }).await;
        }

        self.exchange_last_on_control_thread().await;
    }

    /// The last complete backup that any member knows of.
    pub async fn last(self: &Arc<Self>) -> Option<FinishedBackup> {
        self.exchange_last_on_control_thread().await
    }

    /// Runs [`exchange_last`](Self::exchange_last) on the thread that owns the connections to other nodes.
    pub(super) async fn exchange_last_on_control_thread(self: &Arc<Self>) -> Option<FinishedBackup> {
        let exchange = self.control.spawn(rondo_host::task(self.clone().exchange_last()));
        // Without a result, this node is stopping.
        exchange.await.ok()?
    }

    /// Stores a record if its backup is later than the known one, or if it adds that the known one is not consistent.
    pub(super) async fn store_if_newer(&self, record: LastBackupRecord) {
        let is_new_backup = {
            let mut last = self.last.lock();
            if last.as_ref().is_some_and(|known| !record.supersedes(known)) {
                return;
            }

            let previous = last.replace(record.clone());
            previous.is_none_or(|previous| previous.backup.started != record.backup.started)
        };
        if is_new_backup {
            self.on_new_backup(&record);
        }

        let directory = self.parts.directory.clone();
        let storing = spawn_blocking(move || directory.put_record(FILE, &record));
        if let Some(Ok(Err(error))) = self.unless_disk_hangs(storing).await {
            tracing::warn!(%error, "the last backup is recorded in memory only");
        }
    }

    /// Clears the progress and the problems of earlier backups, and adds an event to the history.
    fn on_new_backup(&self, LastBackupRecord { backup, by, .. }: &LastBackupRecord) {
        // `requested` is the progress of a running backup, `job` is the backup that this node writes itself, and
        // `finding` is a problem that a backup or a restore has reported.
        *self.requested.lock() = RequestedPartitions::default();
        self.job.lock().forget_failure();
        *self.finding.lock() = None;

        let FinishedBackup { name, target, keys, .. } = backup;
        let detail = format!("{name} with {keys} in {target}", keys = counted(keys, "key", "keys"));
        self.parts.history.note(EventKind::Backup, "", &detail, by);
    }

    /// Exchanges records with all members that respond, and returns the latest backup.
    pub(super) async fn exchange_last(self: Arc<Self>) -> Option<FinishedBackup> {
        let view = self.view().ok()?;

        let mut exchanges = JoinSet::new();
        for node in others(&view) {
            exchanges.spawn(rondo_host::task(self.clone().exchange_with(node, view.cluster_version())));
        }
        for record in exchanges.join_all().await.into_iter().flatten() {
            self.store_if_newer(record).await;
        }

        self.last.lock().as_ref().map(|last| last.backup.clone())
    }

    /// Sends this node's record to a member, and returns the later of the two. `None` if the member does not respond,
    /// or if neither has a record.
    async fn exchange_with(self: Arc<Self>, node: NodeId, version: ClusterVersion) -> Option<LastBackupRecord> {
        let own = self.last.lock().clone();
        if version >= ClusterVersion::BACKUP_CONSISTENCY {
            return self.ask(node, &BackupRequest::LastWithConsistency(own), RESPONSE_LIMIT).await?;
        }

        let request = BackupRequest::Last(own.map(LastBackupRecord::into_legacy));
        let response = self.ask::<Option<LegacyLastBackup>>(node, &request, RESPONSE_LIMIT).await?;
        response.map(LastBackupRecord::from)
    }

    /// Merges the record that another member has sent, and returns the latest one.
    pub(super) async fn merge_last(&self, received: Option<LastBackupRecord>) -> Option<LastBackupRecord> {
        if let Some(record) = received {
            self.store_if_newer(record).await;
        }
        self.last.lock().clone()
    }
}

impl LastBackupRecord {
    /// A later backup wins. Of two records of the same backup, the one that knows of an inconsistency wins.
    fn supersedes(&self, other: &Self) -> bool {
        (&self.backup.started, self.is_inconsistent) > (&other.backup.started, other.is_inconsistent)
    }

    /// Converts to the older form, which cannot say that a backup is inconsistent.
    pub(super) fn into_legacy(self) -> LegacyLastBackup {
        (self.backup, self.by)
    }
}

impl From<LegacyLastBackup> for LastBackupRecord {
    fn from((backup, by): LegacyLastBackup) -> Self {
        Self { backup, by, is_inconsistent: false }
    }
}

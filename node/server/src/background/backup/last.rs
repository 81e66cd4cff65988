//! Every member notes the last complete backup, and whether it is consistent.

use std::sync::Arc;

use rondo_api::backup::FinishedBackup;
use rondo_host::spawn_blocking;
use rondo_ring::{ClusterVersion, NodeId};
use rondo_text::counted;
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

use super::progress::AskedPartitions;
use super::{ANSWER_LIMIT, Backups, FILE, Question, others};
use crate::base::events::EventKind;

/// The last complete backup, as every member stores it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Last {
    pub(super) backup: FinishedBackup,
    /// Who reported it, for the event history.
    pub(super) by: String,
    /// Whether it may have half of a transaction.
    #[serde(default)]
    pub(super) is_inconsistent: bool,
}

/// The form in which members exchange [`Last`] below cluster version 10.
pub(crate) type Noted = (FinishedBackup, String);

impl Backups {
    /// Notes a complete backup on all members that answer. `by` names who reported it, for the event history.
    pub async fn note(self: &Arc<Self>, backup: FinishedBackup, by: String) {
        self.keep(Some(Last { backup, by, is_inconsistent: false })).await;
        self.last().await;
    }

    /// Notes on all members that answer that the last backup is not consistent.
    pub(super) async fn note_inconsistency(self: &Arc<Self>) {
        // The backup may have been noted through another member.
        self.last().await;
        let last = self.last.lock().clone();
        self.keep(last.map(|last| Last { is_inconsistent: true, ..last })).await;
        self.last().await;
    }

    /// The last complete backup that any member knows of.
    pub async fn last(self: &Arc<Self>) -> Option<FinishedBackup> {
        // Without a result, this node is stopping.
        self.control.spawn(rondo_host::task(self.clone().exchange_last())).await.ok()?
    }

    /// Stores the note, unless this member has one of a later backup, or knows as much of this one.
    pub(super) async fn keep(&self, noted: Option<Last>) {
        let Some(noted) = noted else { return };
        let is_new = {
            let mut last = self.last.lock();
            let known = last.as_ref().map(|last| (&last.backup.started, last.is_inconsistent));
            if known >= Some((&noted.backup.started, noted.is_inconsistent)) {
                return;
            }
            last.replace(noted.clone()).is_none_or(|before| before.backup.started != noted.backup.started)
        };
        if is_new {
            self.on_new_backup(&noted);
        }
        let directory = self.parts.directory.clone();
        let storing = spawn_blocking(move || directory.put_record(FILE, &noted));
        if let Some(Ok(Err(error))) = self.unless_disk_hangs(storing).await {
            tracing::warn!(%error, "the last backup is recorded in memory only");
        }
    }

    fn on_new_backup(&self, Last { backup, by, .. }: &Last) {
        *self.asked.lock() = AskedPartitions::default();
        self.job.lock().forget_failure();
        *self.finding.lock() = None;
        let FinishedBackup { name, target, keys, .. } = backup;
        let detail = format!("{name} with {keys} in {target}", keys = counted(keys, "key", "keys"));
        self.parts.history.note(EventKind::Backup, "", &detail, by);
    }

    /// Exchanges the note of the last backup with all members that answer, and returns the latest.
    pub(super) async fn exchange_last(self: Arc<Self>) -> Option<FinishedBackup> {
        let (view, mut asked) = (self.view().ok()?, JoinSet::new());
        for node in others(&view) {
            asked.spawn(rondo_host::task(self.clone().exchange_with(node, view.cluster_version())));
        }
        for noted in asked.join_all().await {
            self.keep(noted).await;
        }
        self.last.lock().as_ref().map(|last| last.backup.clone())
    }

    async fn exchange_with(self: Arc<Self>, node: NodeId, version: ClusterVersion) -> Option<Last> {
        let own = self.last.lock().clone();
        if version >= ClusterVersion::BACKUP_CONSISTENCY {
            return self.ask(node, &Question::LastWithConsistency(own), ANSWER_LIMIT).await?;
        }
        let question = Question::Last(own.map(Last::into_noted));
        self.ask::<Option<Noted>>(node, &question, ANSWER_LIMIT).await?.map(Last::from)
    }

    /// Takes the note of another member, and returns the latest one.
    pub(super) async fn answer_last(&self, noted: Option<Last>) -> Option<Last> {
        self.keep(noted).await;
        self.last.lock().clone()
    }
}

impl Last {
    pub(super) fn into_noted(self) -> Noted {
        (self.backup, self.by)
    }
}

impl From<Noted> for Last {
    fn from((backup, by): Noted) -> Self {
        Self { backup, by, is_inconsistent: false }
    }
}

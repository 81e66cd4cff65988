//! Whether the cluster has the backups that it should have. The findings name no target, because any client reads them.

use std::sync::Arc;
use std::time::Duration;

use rondo_api::backup::Finding;
use rondo_api::{Advice, Check};
use rondo_text::counted;

use super::{Backups, JobState};
use crate::base::workers::Worker;

/// How often a node that misses a backup asks the others.
const ASK_INTERVAL: Duration = Duration::from_secs(60);
const REMEDY: &str =
    "Check the log of the backup job, or run rondo backup DIR. backup_age_hours = 0 turns this check off";

impl Backups {
    /// What is wrong with the backups. `this` is the name of this node.
    pub(crate) fn advice(&self, this: &str) -> impl Iterator<Item = Advice> {
        let has_failed = matches!(*self.job.lock(), JobState::Failed(_));
        let failed = || {
            Check::Backup
                .advice(format!("the last backup by {this} failed"), "See the node's log for the cause: rondo log")
        };
        has_failed.then(failed).into_iter().chain(self.reported()).chain(self.missing()).chain(self.inconsistent())
    }

    /// Shows a finding until the next backup is noted. Most findings are also forgotten when this node restarts, but each run of
    /// a schedule reports them again.
    pub async fn report(self: &Arc<Self>, finding: Finding) {
        match finding {
            Finding::Inconsistent => self.note_inconsistency().await,
            Finding::Restored | Finding::Foreign | Finding::Plain => *self.finding.lock() = Some(finding),
        }
    }

    fn inconsistent(&self) -> Option<Advice> {
        let name = self.last.lock().as_ref().filter(|last| last.is_inconsistent)?.backup.name.clone();
        Some(Check::BackupConsistency.advice(
            format!("the last backup, {name}, is not consistent: it may contain half of a transaction"),
            "See the backup's log for the cause. Take another backup when the cluster is healthy",
        ))
    }

    fn reported(&self) -> Option<Advice> {
        let take_over = "If the other cluster is permanently gone, run rondo backup DIR --take-over once. Otherwise \
            choose another location";
        let finding = (*self.finding.lock())?;
        let (problem, remedy) = match finding {
            Finding::Restored if self.parts.age_max.is_zero() || self.last.lock().is_some() => return None,
            Finding::Inconsistent => return None,
            Finding::Restored => {
                ("the data is from another cluster's backup, and this cluster has none yet", take_over)
            }
            Finding::Foreign => ("a backup was refused, because its location belongs to another cluster", take_over),
            Finding::Plain => (
                "the last backup is not encrypted, although others in the same location are",
                "Take a new backup with --encrypt-to or backup_encrypt_to, and delete the unencrypted one",
            ),
        };
        Some(Check::Backup.advice(problem, remedy))
    }

    fn missing(&self) -> Option<Advice> {
        let (uptime, age_max) = (self.parts.clock.now(), self.parts.age_max);
        let began = Duration::from_secs(self.last_seconds() as u64);
        let now = Duration::from_micros(self.parts.store.clock().now_us());
        let age = now.saturating_sub(began);
        // The history outlasts restarts.
        let lifetime = now.saturating_sub(self.parts.history.oldest_us().map_or(now, Duration::from_micros));
        let is_first_due = uptime.max(lifetime) > age_max || self.asked.lock().is_interrupted(uptime);
        if age_max.is_zero() {
            None
        } else if began.is_zero() {
            is_first_due.then(|| Check::Backup.advice("no backup has ever succeeded", REMEDY))
        } else {
            let problem = || format!("the last backup is {} old", counted(age.as_secs() / 3_600, "hour", "hours"));
            (age > age_max).then(|| Check::BackupAge.advice(problem(), REMEDY))
        }
    }

    /// Learns of backups that were made while this node was away, for as long as the process lives.
    pub(crate) async fn learn_missed(self: Arc<Self>, worker: Worker) {
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            if self.view().is_ok() && (self.missing().is_some() || self.inconsistent().is_some()) {
                worker.work(self.clone().exchange_last()).await;
                tokio::time::sleep(ASK_INTERVAL).await;
            }
        }
    }
}

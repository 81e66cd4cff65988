//! The health check for backups: reports a backup that has failed, is overdue, or is *inconsistent* (may contain half
//! of a transaction).
//!
//! Some problems are visible only to a client with access to the stored backups, for example that their location
//! belongs to another cluster. `rondo backup` and `rondo restore` report these to a node as a [`Finding`].
//!
//! The findings are:
//!
//! - `Restored`: this cluster's data is from another cluster's backup.
//! - `Foreign`: the backup location belongs to another cluster.
//! - `Plain`: an unencrypted backup was written beside encrypted ones.
//! - `Inconsistent`: the last backup may contain half of a transaction.

use std::sync::Arc;
use std::time::Duration;

use rondo_api::backup::Finding;

use super::{Backups, JobState};
use crate::base::workers::Worker;
use crate::problem::Problem;

/// How often a node checks whether its record of the last backup shows a problem.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How often a node with such a problem asks the other members for a later backup.
const ASK_INTERVAL: Duration = Duration::from_secs(60);

impl Backups {
    /// What is wrong with the backups. `this` is the name of this node.
    pub(crate) fn problems(&self, this: &str) -> impl Iterator<Item = Problem> {
        let problems =
            [self.failed_job(this), self.reported_finding(), self.overdue_backup(), self.inconsistent_backup()];
        problems.into_iter().flatten()
    }

    /// Shows a finding until the next backup is recorded. A restart of this node also clears most findings, but each
    /// scheduled backup reports them again.
    pub async fn report(self: &Arc<Self>, finding: Finding) {
        match finding {
            Finding::Inconsistent => self.note_inconsistency().await,
            Finding::Restored | Finding::Foreign | Finding::Plain => *self.finding.lock() = Some(finding),
        }
    }

    /// Reports that the last backup that this node wrote itself (`job`) has failed.
    fn failed_job(&self, this: &str) -> Option<Problem> {
        match *self.job.lock() {
            JobState::Failed(_) => Some(Problem::BackupFailed { member: this.into() }),
            JobState::Idle | JobState::Running => None,
        }
    }

    /// Reports that the cluster's last complete backup (`last`) is inconsistent.
    fn inconsistent_backup(&self) -> Option<Problem> {
        match &*self.last.lock() {
            Some(last) if last.is_inconsistent => {
                Some(Problem::BackupInconsistent { backup: last.backup.name.clone() })
            }
            _ => None,
        }
    }

    fn reported_finding(&self) -> Option<Problem> {
        let finding = (*self.finding.lock())?;

        match finding {
            // The restored cluster needs no backups (`age_max` is zero), or already has one.
            Finding::Restored if self.parts.age_max.is_zero() || self.last.lock().is_some() => None,
            Finding::Restored => Some(Problem::NoBackupSinceRestore),
            Finding::Foreign => Some(Problem::BackupLocationForeign),
            Finding::Plain => Some(Problem::BackupUnencrypted),
            // `report` stores this one in the record of the last backup instead.
            Finding::Inconsistent => None,
        }
    }

    fn overdue_backup(&self) -> Option<Problem> {
        let uptime = self.parts.clock.now();
        let last_started = Duration::from_secs(self.last_started_seconds() as u64);
        let now = Duration::from_micros(self.parts.store.clock().now_us());

        // The event history outlasts restarts, so it shows that the cluster is older than this process.
        let oldest_event = self.parts.history.oldest_us().map_or(now, Duration::from_micros);
        let cluster_age = uptime.max(now.saturating_sub(oldest_event));

        // The longest time allowed without a backup. Zero means that none is needed.
        let age_max = self.parts.age_max;
        if age_max.is_zero() {
            return None;
        }

        // There is no complete backup yet. That is a problem once the cluster is older than `age_max`, or if a backup
        // has requested rows from this node and then stopped.
        if last_started.is_zero() {
            let is_due = cluster_age > age_max || self.requested.lock().is_interrupted(uptime);
            return is_due.then_some(Problem::NoBackup);
        }

        let age = now.saturating_sub(last_started);
        (age > age_max).then_some(Problem::BackupOld { hours: age.as_secs() / 3_600 })
    }

    /// Learns of backups that were made while this node was away, for as long as the process lives.
    pub(crate) async fn learn_missed(self: Arc<Self>, worker: Worker) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if self.view().is_err() {
                continue;
            }

            if self.overdue_backup().is_some() || self.inconsistent_backup().is_some() {
                // Exchanges the record of the last backup with all members that respond.
                worker.work(self.clone().exchange_last()).await;
                tokio::time::sleep(ASK_INTERVAL).await;
            }
        }
    }
}

//! The last complete backup, which the cluster notes and `rondo status` shows.

use jiff::Timestamp;
use rondo_api::backup::{BackupFinding, Finding, FinishedBackup};
use rondo_backup::Manifest;
use rondo_client::Endpoint;
use rondo_text::counted;
use serde_json::json;

use crate::connection::client::{PATIENCE, call, fetch};
use crate::operate::members::admin;
use crate::terminal::age::age;
use crate::terminal::failure::Failure;
use crate::terminal::output::bytes;

const PATH: &str = "/v1/admin/backup";

/// What the cluster knows of its backups.
#[derive(Debug, serde::Serialize)]
#[serde(transparent)]
pub(crate) struct LastBackup(Option<FinishedBackup>);

impl LastBackup {
    /// Asks a node. `None` if it cannot say, as one of an earlier release.
    pub(crate) async fn read(endpoints: &[Endpoint]) -> Option<Self> {
        let answer = fetch(endpoints, PATH).await.ok()?;
        Some(Self(answer.json::<rondo_api::backup::LastBackup>().ok()?.last))
    }

    /// A line for `rondo status`.
    pub(crate) fn text(&self, now: Timestamp) -> String {
        let Some(FinishedBackup { target, started, keys, bytes: size, .. }) = &self.0 else {
            return "there is no backup yet: rondo backup DIR".into();
        };
        let ago = started.parse().map_or_else(|_| format!("of {started}"), |time| format!("{} ago", age(time, now)));
        let place = if target.is_empty() { String::new() } else { format!(" in {target}") };
        format!("last backup {ago}: {keys} ({}){place}", bytes(*size), keys = counted(keys, "key", "keys"))
    }
}

/// Tells the cluster of a complete backup.
pub(super) async fn note(endpoints: &[Endpoint], manifest: &Manifest, target: String) -> Result<(), Failure> {
    call(endpoints, admin("backup", &json!(manifest.note(target))), PATIENCE).await?.successful()?;
    if manifest.may_split_transactions() {
        report(endpoints, Finding::Inconsistent).await;
    }
    Ok(())
}

/// Lets `rondo status` show a finding. The command has printed it too, so it may fail, as it does with an earlier release.
pub(crate) async fn report(endpoints: &[Endpoint], finding: Finding) {
    drop(call(endpoints, admin("backup/finding", &json!(BackupFinding { finding })), PATIENCE).await);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_status_says_how_old_the_last_backup_is_and_what_it_has() {
        let now = "2026-12-22T20:05:00Z".parse().unwrap();
        let last = |started: &str| {
            let (name, target) = ("n".into(), "s3://b/c".into());
            LastBackup(Some(FinishedBackup { name, target, started: started.into(), keys: 1_204, bytes: 3 << 20 }))
        };
        let expected = "last backup 3 h ago: 1204 keys (3.00 MiB) in s3://b/c";
        assert_eq!(last("2026-12-22T17:05:00Z").text(now), expected);
        assert!(last("later").text(now).starts_with("last backup of later:"));
        assert!(LastBackup(None).text(now).contains("no backup"));
    }
}

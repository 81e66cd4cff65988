//! Tells the cluster about its backups, and reads the last one back for `rondo status`.
//!
//! The nodes have no access to the backups. So the commands report each complete backup to them, and each *finding*: a
//! problem such as an inconsistent backup, or a location that belongs to another cluster.

use jiff::Timestamp;
use rondo_api::backup::{BackupFinding, Finding, FinishedBackup};
use rondo_backup::Manifest;
use rondo_client::Endpoint;
use rondo_text::counted;
use serde_json::json;

use crate::connection::client::{ATTEMPT_TIMEOUT, call, fetch};
use crate::operate::members::admin_request;
use crate::terminal::age::age;
use crate::terminal::failure::Failure;
use crate::terminal::output::bytes;

const PATH: &str = "/v1/admin/backup";

/// The last complete backup that was reported to the cluster, if there is one.
#[derive(Debug, serde::Serialize)]
#[serde(transparent)]
pub(crate) struct LastBackup(Option<FinishedBackup>);

impl LastBackup {
    /// Asks a node. Returns `None` if the request fails, as it does with an earlier release.
    pub(crate) async fn read(endpoints: &[Endpoint]) -> Option<Self> {
        let response = fetch(endpoints, PATH).await.ok()?;
        let body: rondo_api::backup::LastBackup = response.json().ok()?;
        Some(Self(body.last))
    }

    /// A line for `rondo status`.
    pub(crate) fn text(&self, now: Timestamp) -> String {
        let Some(FinishedBackup { target, started, keys, bytes: size, .. }) = &self.0 else {
            return "there is no backup yet: rondo backup DIR".into();
        };

        let ago = match started.parse() {
            Ok(time) => format!("{} ago", age(time, now)),
            Err(_) => format!("of {started}"),
        };
        let keys = counted(keys, "key", "keys");
        let place = if target.is_empty() { String::new() } else { format!(" in {target}") };

        format!("last backup {ago}: {keys} ({}){place}", bytes(*size))
    }
}

/// Reports a complete backup to the cluster.
pub(super) async fn report_backup(endpoints: &[Endpoint], manifest: &Manifest, target: String) -> Result<(), Failure> {
    let request = admin_request("backup", &json!(manifest.to_finished_backup(target)));
    call(endpoints, request, ATTEMPT_TIMEOUT).await?.successful()?;

    if manifest.may_split_transactions() {
        report_finding(endpoints, Finding::Inconsistent).await;
    }
    Ok(())
}

/// Reports a finding to the cluster, so that `rondo status` shows it.
pub(crate) async fn report_finding(endpoints: &[Endpoint], finding: Finding) {
    let request = admin_request("backup/finding", &json!(BackupFinding { finding }));

    // Earlier releases reject the request. A failure does no harm, because the command prints the finding too.
    drop(call(endpoints, request, ATTEMPT_TIMEOUT).await);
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

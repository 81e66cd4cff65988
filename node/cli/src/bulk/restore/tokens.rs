//! Restores the access tokens of a backup, for `--tokens`.
//!
//! A token in the cluster is never replaced, because it may be the one with which the restore runs.

use http::Method;
use rondo_api::backup::SavedToken;
use rondo_backup::{BackupReader, Damage};
use rondo_client::{Endpoint, Request};
use rondo_ring::ClusterVersion;
use serde_json::json;

use crate::bulk::backup::definitions;
use crate::bulk::nodes::BulkClient;
use crate::terminal::failure::Failure;

/// What a restore does with the tokens of the backup.
#[derive(Debug, Default)]
pub(super) struct TokenPlan {
    /// The tokens to restore.
    pub(super) new: Vec<SavedToken>,

    /// The names of the tokens that are skipped, because another token in the cluster has the same name or secret.
    pub(super) conflicting: Vec<String>,

    /// The names of the tokens that the cluster lacks, in a restore without `--tokens`.
    pub(super) left_out: Vec<String>,

    /// Whether the backup's file of tokens is damaged.
    pub(super) is_damaged: bool,
}

impl TokenPlan {
    /// Plans to restore the tokens that the cluster lacks. If their file is damaged, that is added to `damage`.
    pub(super) async fn make(
        backup: &BackupReader,
        endpoints: &[Endpoint],
        damage: &mut Damage,
    ) -> Result<Self, Failure> {
        // `record_if_damage` returns `None` if the file is damaged. The inner `Option` is `None` if the backup has no such file.
        let Some(saved) = damage.record_if_damage(backup.tokens().await)? else {
            return Ok(Self { is_damaged: true, ..Self::default() });
        };
        let saved = saved.ok_or_else(|| release_too_old("the backup"))?;
        let current = definitions(endpoints).await?.tokens.ok_or_else(|| release_too_old("the node"))?;

        let mut plan = Self::default();
        for token in saved {
            if current.contains(&token) {
                continue;
            }

            if current.iter().any(|other| other.name == token.name || other.hash == token.hash) {
                plan.conflicting.push(token.name);
            } else {
                plan.new.push(token);
            }
        }

        Ok(plan)
    }

    /// Plans to restore no tokens, but lists those that the cluster lacks, for a warning. The operator has not asked
    /// for them, so an error does not stop the restore.
    pub(super) async fn leave_out(backup: &BackupReader, endpoints: &[Endpoint]) -> Self {
        let mut saved = backup.tokens().await.ok().flatten().unwrap_or_default();
        let current = definitions(endpoints).await.ok().and_then(|all| all.tokens).unwrap_or_default();
        saved.retain(|token| current.iter().all(|other| other.hash != token.hash));

        let left_out = saved.into_iter().map(|token| token.name).collect();
        Self { left_out, ..Self::default() }
    }

    /// Returns the number of tokens that were restored, and adds a problem for each one that was not.
    pub(super) async fn restore(&self, nodes: &BulkClient<'_>, problems: &mut Vec<String>) -> usize {
        let mut restored = 0;

        for token in &self.new {
            match create(nodes, token).await {
                Ok(()) => restored += 1,
                Err(failure) => problems.push(format!("token {} was not restored: {}", token.name, failure.message())),
            }
        }

        restored
    }
}

fn release_too_old(what: &str) -> Failure {
    Failure::Failed(format!("--tokens: {what} is from a release that does not back up tokens"))
}

async fn create(nodes: &BulkClient<'_>, token: &SavedToken) -> Result<(), Failure> {
    // A release that does not know `single_keys` would drop this restriction, and restore a token that allows more. So
    // `Rondo-Min-Version` makes the request fail below the cluster version that has it.
    let is_restricted = token.grant["single_keys"] == true;
    let min_version = is_restricted.then(|| ClusterVersion::SINGLE_KEY_TOKENS.to_string());

    let request = Request::new(Method::POST, "/v1/admin/tokens")
        .header("Content-Type", "application/json")
        .optional("Rondo-Min-Version", min_version.as_deref())
        .body(json!(token).to_string());

    nodes.send(&request).await?.successful()?;
    Ok(())
}

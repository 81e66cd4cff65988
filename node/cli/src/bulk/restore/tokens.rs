//! Brings back access tokens. None of the cluster is replaced: it may be the one that the restore runs with.

use http::Method;
use rondo_api::backup::SavedToken;
use rondo_backup::{BackupReader, Damage};
use rondo_client::{Endpoint, Request};
use rondo_ring::ClusterVersion;
use serde_json::json;

use crate::bulk::backup::definitions;
use crate::bulk::nodes::Nodes;
use crate::terminal::failure::Failure;

#[derive(Debug, Default)]
pub(super) struct Tokens {
    /// Those of the backup that the cluster lacks.
    pub(super) new: Vec<SavedToken>,
    /// The names of those whose name or text belongs to another token in the cluster.
    pub(super) taken: Vec<String>,
    /// The names of those that the cluster lacks, if the restore is without tokens.
    pub(super) left_out: Vec<String>,
    /// Whether their file is damaged.
    pub(super) are_lost: bool,
}

impl Tokens {
    pub(super) async fn plan(
        backup: &BackupReader,
        endpoints: &[Endpoint],
        damage: &mut Damage,
    ) -> Result<Self, Failure> {
        let Some(saved) = damage.note(backup.tokens().await)? else {
            return Ok(Self { are_lost: true, ..Self::default() });
        };
        let too_old =
            |what| Failure::Failed(format!("--tokens: {what} is from a release that does not back up tokens"));
        let saved = saved.ok_or_else(|| too_old("the backup"))?;
        let present = definitions(endpoints).await?.tokens.ok_or_else(|| too_old("the node"))?;
        let is_taken =
            |token: &SavedToken| present.iter().any(|other| other.name == token.name || other.hash == token.hash);
        let (taken, new): (Vec<_>, _) = saved.into_iter().filter(|token| !present.contains(token)).partition(is_taken);
        Ok(Self { new, taken: taken.into_iter().map(|token| token.name).collect(), ..Self::default() })
    }

    /// Only names the tokens. The operator has not asked for them, so nothing about them stops the restore.
    pub(super) async fn left_out(backup: &BackupReader, endpoints: &[Endpoint]) -> Self {
        let mut saved = backup.tokens().await.ok().flatten().unwrap_or_default();
        let present = definitions(endpoints).await.ok().and_then(|all| all.tokens).unwrap_or_default();
        saved.retain(|token| present.iter().all(|other| other.hash != token.hash));
        Self { left_out: saved.into_iter().map(|token| token.name).collect(), ..Self::default() }
    }

    /// Returns the number of tokens that are back, and adds a problem for each other one.
    pub(super) async fn restore(&self, nodes: &Nodes<'_>, problems: &mut Vec<String>) -> usize {
        let mut restored = 0;
        for token in &self.new {
            match send(nodes, token).await {
                Ok(()) => restored += 1,
                Err(failure) => problems.push(format!("token {} was not restored: {}", token.name, failure.message())),
            }
        }
        restored
    }
}

async fn send(nodes: &Nodes<'_>, token: &SavedToken) -> Result<(), Failure> {
    // An earlier release would drop this limit, and restore a token that allows more.
    let needed = (token.grant["single_keys"] == true).then(|| ClusterVersion::SINGLE_KEY_TOKENS.to_string());
    let request = Request::new(Method::POST, "/v1/admin/tokens")
        .header("Content-Type", "application/json")
        .optional("Rondo-Min-Version", needed.as_deref())
        .body(json!(token).to_string());
    Ok(nodes.send(&request).await?.successful().map(drop)?)
}

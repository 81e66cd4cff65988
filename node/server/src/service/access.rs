//! Authentication, changes of access tokens, and the audit log, as the HTTP server uses them.
//!
//! A token is checked against this node's table, without any message. Creating, replacing or revoking a token is an
//! edit of the catalogue, on which the voters decide. `catalogue/access.rs` has the table and the edits.
//!
//! A `RequestSender` is the identity behind a valid token, to which requests are attributed. A `Grant` is what a token
//! permits.

use std::collections::BTreeSet;
use std::sync::Arc;

use rondo_config::AccessToken;
use rondo_ring::{ClusterVersion, NodeId};
use rondo_storage::store::Store;

use crate::catalogue::access::{AccessTokens, Grant, RequestSender, TokenChange, TokenRefused, revocations};
use crate::catalogue::error::BucketError;
use crate::membership::Membership;
use crate::observe::audit::{AuditEntry, AuditLog};
use crate::time::Clock;

/// The access tokens and the audit log.
pub struct Access {
    pub(crate) tokens: Arc<AccessTokens>,
    pub(crate) requires_tokens: bool,
    pub(crate) given_up: Vec<&'static str>,
    pub(crate) audit: AuditLog,
    pub(crate) membership: Membership,
    /// Needed only for its wall clock, by which tokens expire.
    pub(crate) store: Arc<Store>,
    /// The monotonic clock, for the audit log.
    pub(crate) clock: Clock,
}

impl Access {
    /// Whether clients need access tokens.
    pub fn requires_tokens(&self) -> bool {
        self.requires_tokens
    }

    /// The protections that this node runs without, although other machines can reach it: any of TLS, access tokens and
    /// TLS between nodes.
    pub fn given_up(&self) -> &[&'static str] {
        &self.given_up
    }

    /// Finds the sender that an access token belongs to.
    pub fn sender(&self, token: &str) -> Result<Arc<RequestSender>, TokenRefused> {
        self.tokens.find(token, self.now_s())
    }

    /// Checks that the access token of a long request is still valid.
    pub fn confirm(&self, sender: &RequestSender) -> Result<(), TokenRefused> {
        self.tokens.confirm(sender, self.now_s())
    }

    /// The wall-clock time, in seconds since 1970.
    fn now_s(&self) -> u64 {
        self.store.clock().now_us() / 1_000_000
    }

    /// All access tokens, in order of their names.
    pub fn tokens(&self) -> Vec<Arc<RequestSender>> {
        self.tokens.all()
    }

    /// Makes an access token valid on every node. Returns false if the name is taken.
    pub async fn create_token(&self, name: &str, token: &AccessToken, grant: Grant) -> Result<bool, BucketError> {
        self.change(TokenChange::create(name, token, grant)).await
    }

    /// Creates an access token, or replaces the one of this name in one step. Returns false if nothing had to change.
    pub async fn set_token(&self, name: &str, token: &AccessToken, grant: Grant) -> Result<bool, BucketError> {
        self.change(TokenChange::set(name, token, grant)).await
    }

    /// Creates an access token from the hash of its text, 64 hex digits. Returns false if there is one of this name.
    pub async fn restore_token(&self, name: &str, hash: String, grant: Grant) -> Result<bool, BucketError> {
        self.change(TokenChange::restore(name, hash, grant)).await
    }

    /// Revokes an access token on every node. Returns the members that have confirmed the revocation, or `None` if
    /// there is no such token.
    pub async fn revoke_token(&self, name: &str) -> Result<Option<BTreeSet<NodeId>>, BucketError> {
        self.edit(TokenChange::Revoke(name.into())).await
    }

    /// Like [`edit`](Self::edit), but only returns whether anything has changed.
    async fn change(&self, change: TokenChange) -> Result<bool, BucketError> {
        Ok(self.edit(change).await?.is_some())
    }

    /// Makes a change in the catalogue. Returns the members that have it in force, or `None` if nothing had to change.
    async fn edit(&self, change: TokenChange) -> Result<Option<BTreeSet<NodeId>>, BucketError> {
        let version = self.membership.now().view.as_ref().ok_or(BucketError::NotServing)?.cluster_version();
        let random = rondo_host::random();

        // The closure reads the catalogue's `entries`, and fills `writes` with the entries to change. It runs again if
        // the voters decide on another edit first.
        let editing = self.membership.edit(move |entries, writes| {
            *writes = change.entries(entries, random)?;
            // From this cluster version on, the catalogue also keeps a list of the tokens that were revoked or
            // replaced.
            if version >= ClusterVersion::ENDED_TOKENS {
                revocations::record_ended_tokens(entries, writes);
            }
            Ok(!writes.is_empty())
        });

        let (has_changed, confirmed_by) = editing.await?;
        if has_changed { Ok(Some(confirmed_by)) } else { Ok(None) }
    }

    /// Adds an entry to the audit log.
    pub fn audit(&self, entry: &AuditEntry<'_>) {
        self.audit.note(entry, self.clock.now());
    }
}

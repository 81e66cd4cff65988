//! Computes the catalogue writes that create, replace or revoke an access token.
//!
//! The catalogue maps names to text, and `Entries` is its current content. A write is a name with its new text, or with
//! `None` to remove the entry. The writes are computed again if the voters decide on another edit first.
//!
//! A token's entry is not named after the token, but after a numbered *slot*, which is free again after a revocation.
//! Its text is the JSON of a `TokenEntry`: the token's name, the hash of its secret, and what it allows (its `Grant`).
//!
//! A token is *declared* if a client has chosen its secret, and may set it again, as `rondo apply` does on every run.
//! That must not undo a revocation, so the entry `REVOKED` lists the first digits of each revoked hash (the *short
//! hash*). For example:
//!
//! ```text
//! change                        writes
//! Set "ci", with hash 9f3a…     token:17 = {"name":"ci","hash":"9f3a…","is_declared":true,…}
//! the same Set again            none
//! Revoke "ci"                   token:17 is removed, and tokens:revoked = 9f3a…
//! the same Set again            fails with `Revoked`
//! ```

use rondo_config::AccessToken;
use rondo_gossip::catalogue::{Entries, Writes};

use super::{ENTRY_PREFIX, Grant, REVOKED, REVOKED_MAX, TOKENS_MAX, TokenEntry, hex, tokens_in};
use crate::catalogue::error::BucketError;

/// A change of the tokens. `name` is the token's name, and `value` is the text of its entry.
pub(crate) enum TokenChange {
    /// Creates a token, unless there is one of this name.
    Create { name: String, value: String },
    /// Creates a declared token, or replaces the token of this name by a declared one.
    Set { name: String, value: String },
    /// Revokes the token of this name.
    Revoke(String),
}

impl TokenChange {
    pub(crate) fn create(name: &str, token: &AccessToken, grant: Grant) -> Self {
        Self::restore(name, hash_of(token), grant)
    }

    pub(crate) fn set(name: &str, token: &AccessToken, grant: Grant) -> Self {
        let entry = TokenEntry { name: name.into(), hash: hash_of(token), is_declared: true, grant };
        Self::Set { name: name.into(), value: entry.to_text() }
    }

    /// Creates a token of which only the hash is known, as in a backup.
    pub(crate) fn restore(name: &str, hash: String, grant: Grant) -> Self {
        let entry = TokenEntry { name: name.into(), hash, is_declared: false, grant };
        Self::Create { name: name.into(), value: entry.to_text() }
    }

    /// Returns the writes that make this change, given the catalogue's current `entries`. There are none if nothing has
    /// to change. `random` chooses a new token's slot.
    pub(crate) fn entries(&self, entries: &dyn Entries, random: u64) -> Result<Writes, BucketError> {
        match self {
            Self::Create { name, value } => {
                if !tokens_named(entries, name).is_empty() {
                    return Ok(Writes::new());
                }
                write_to_free_slot(entries, value, random)
            }
            Self::Set { name, value } => set_token(entries, name, value, random),
            Self::Revoke(name) => Ok(revoke_token(entries, name)),
        }
    }
}

/// Writes the entry `value` over the token of this name, or into a free slot. Fails if its secret was revoked.
fn set_token(entries: &dyn Entries, name: &str, value: &str, random: u64) -> Result<Writes, BucketError> {
    if let Some(own) = declared_short_hash(value)
        && revoked_hashes(entries).any(|revoked| revoked == own)
    {
        return Err(BucketError::Revoked);
    }

    let existing = tokens_named(entries, name);
    if existing.is_empty() {
        return write_to_free_slot(entries, value, random);
    }

    let mut writes = Writes::new();
    for (slot, text) in existing {
        if text != value {
            writes.push((slot.into(), Some(value.into())));
        }
    }
    Ok(writes)
}

fn revoke_token(entries: &dyn Entries, name: &str) -> Writes {
    let existing = tokens_named(entries, name);
    let mut writes: Writes = existing.iter().map(|&(slot, _)| (slot.into(), None)).collect();

    // Put a declared token at the front of the revoked list. A full list forgets its oldest hash.
    //
    // `are_decided` is false only before cluster version 7, when the entries are gossiped (the *registry*) and not
    // decided by voters. There is no list then, because an earlier release would take that entry for a bucket.
    if entries.are_decided()
        && let Some((_, text)) = existing.first()
        && let Some(own) = declared_short_hash(text)
    {
        let mut hashes = vec![own.as_str()];
        hashes.extend(revoked_hashes(entries));
        hashes.truncate(REVOKED_MAX);
        writes.push((REVOKED.into(), Some(hashes.join(" "))));
    }

    writes
}

/// Stores a new token. The slot is random, so that two nodes that still use the gossiped registry rarely choose the
/// same one at the same time.
fn write_to_free_slot(entries: &dyn Entries, value: &str, random: u64) -> Result<Writes, BucketError> {
    let slots = (0..TOKENS_MAX).map(|number| format!("{ENTRY_PREFIX}{number}"));
    let free: Vec<_> = slots.filter(|slot| entries.value(slot).is_none()).collect();
    if free.is_empty() {
        return Err(BucketError::TooManyTokens(TOKENS_MAX));
    }

    let slot = &free[(random % free.len() as u64) as usize];
    Ok(vec![(slot.clone(), Some(value.into()))])
}

/// The slot and the text of each token with this name. There is normally at most one. But where the entries are
/// gossiped, two nodes can create the same name at the same time, in different slots.
fn tokens_named<'a>(entries: &'a dyn Entries, name: &str) -> Vec<(&'a str, &'a str)> {
    let has_name = |text: &str| TokenEntry::parse(text).is_some_and(|token| token.name == name);
    tokens_in(entries).filter(|(_, text)| has_name(text)).collect()
}

/// The short hashes of the declared tokens that were revoked, newest first.
fn revoked_hashes(entries: &dyn Entries) -> impl Iterator<Item = &str> {
    entries.value(REVOKED).unwrap_or_default().split_whitespace()
}

/// The short hash in the text of a token's entry, if that token is declared.
fn declared_short_hash(text: &str) -> Option<String> {
    let token = TokenEntry::parse(text)?;
    if token.is_declared { token.short_hash() } else { None }
}

/// The hash of a token's secret, in hex.
fn hash_of(token: &AccessToken) -> String {
    hex(&AccessToken::hash(token.as_str()))
}

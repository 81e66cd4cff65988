//! Keeps a revoked access token from coming back when the voters are restored from old disks (G25).
//!
//! 1. An operator revokes a token, and every node removes it.
//! 2. Most voters are restored from disks that are older than the revocation, and go on deciding from there.
//! 3. A node learns their entries, and finds a token that it does not have. It may be new, or the revoked one.
//!
//! To tell the two cases apart, the catalogue lists the tokens that have *ended*, by being revoked or replaced. If a
//! token has ended according to the node's own entries, but not according to the voters', the node revokes it again.
//!
//! A second list, `REVOKED`, has the revoked tokens whose text a client had chosen, so that `rondo apply` cannot set
//! them again. The node restores that list too. Both lists name a token by its *short hash*, the first digits of the
//! hash of its text.

use rondo_gossip::catalogue::{Entries, Writes};

use super::{REVOKED, REVOKED_MAX, TokenEntry, tokens_in};

/// The name of the entry that lists the short hashes of the tokens that have ended, newest first. A token that is made
/// valid again stays in the list, and is added once more when it ends again.
pub(super) const ENDED: &str = "tokens:ended";
/// The number of hashes that the list of ended tokens keeps.
pub(crate) const ENDED_MAX: usize = 256;

/// If these writes end any tokens, adds a write that puts those tokens on the list.
pub(crate) fn record_ended_tokens(entries: &dyn Entries, writes: &mut Writes) {
    let mut ended = Vec::new();
    for (name, new_text) in writes.iter() {
        let Some(old_hash) = entries.value(name).and_then(short_hash) else { continue };

        // A token that keeps its hash, and only gets another grant, has not ended.
        let new_hash = new_text.as_deref().and_then(short_hash);
        if new_hash.as_ref() != Some(&old_hash) {
            ended.push(old_hash);
        }
    }
    if ended.is_empty() {
        return;
    }

    let mut hashes = Vec::from_iter(ended.iter().map(String::as_str));
    hashes.extend(listed(entries, ENDED));
    hashes.truncate(ENDED_MAX);
    writes.push((ENDED.into(), Some(hashes.join(" "))));
}

/// The writes that repeat the revocations which `before` has and `after` lacks. `before` is this node's own entries,
/// and `after` is the voters' entries that replace them.
pub(crate) fn repeat_lost_revocations(before: &dyn Entries, after: &dyn Entries) -> Writes {
    let ended_before = listed(before, ENDED);
    let ended_after = listed(after, ENDED);

    let mut writes = Writes::new();
    for (name, text) in tokens_in(after) {
        let Some(hash) = short_hash(text) else { continue };

        // A token can end, be made valid again, and end again. So the voters have forgotten a revocation if they list
        // the token fewer times than this node. It is revoked again unless this node has it as valid too.
        let has_forgotten_end = count_of(&hash, &ended_before) > count_of(&hash, &ended_after);
        if has_forgotten_end && !is_valid_in(before, &hash) {
            writes.push((name.into(), None));
        }
    }
    record_ended_tokens(after, &mut writes);

    if let Some(hashes) = merged_revoked_list(before, after) {
        writes.push((REVOKED.into(), Some(hashes)));
    }
    writes
}

/// Merges the two lists of revoked tokens that clients may not set again. `None` if the list in `after` is complete, or
/// has no room for more.
fn merged_revoked_list(before: &dyn Entries, after: &dyn Entries) -> Option<String> {
    let kept = listed(after, REVOKED);

    let mut merged = kept.clone();
    for hash in listed(before, REVOKED) {
        if !kept.contains(&hash) {
            merged.push(hash);
        }
    }
    merged.truncate(REVOKED_MAX);

    if merged == kept { None } else { Some(merged.join(" ")) }
}

/// Whether these entries have a token with this short hash.
fn is_valid_in(entries: &dyn Entries, hash: &str) -> bool {
    tokens_in(entries).any(|(_, text)| short_hash(text).as_deref() == Some(hash))
}

fn count_of(hash: &str, list: &[&str]) -> usize {
    list.iter().filter(|listed| **listed == hash).count()
}

/// The short hashes in the list with this name.
fn listed<'a>(entries: &'a dyn Entries, name: &str) -> Vec<&'a str> {
    entries.value(name).unwrap_or_default().split_whitespace().collect()
}

/// The beginning of the hash in the text of a token's entry. `None` for any other entry.
fn short_hash(text: &str) -> Option<String> {
    TokenEntry::parse(text)?.short_hash()
}

#[cfg(test)]
mod tests {
    use rondo_config::AccessToken;
    use rondo_gossip::Registry;
    use rondo_ring::NodeId;

    use super::super::{Grant, TokenChange};
    use super::*;

    /// Each letter gives one token that text, and `-` revokes it.
    fn after(steps: &str) -> Registry {
        let grant = Grant {
            scopes: vec![],
            buckets: vec![],
            created_s: 0,
            expires_s: None,
            limits: Default::default(),
            single_keys: false,
        };
        let mut entries = Registry::default();
        for step in steps.chars() {
            let set = TokenChange::set("t", &AccessToken::given(&step.to_string()), grant.clone());
            let change = if step == '-' { TokenChange::Revoke("t".into()) } else { set };
            let mut writes = change.entries(&entries, 0).unwrap();
            record_ended_tokens(&entries, &mut writes);
            for (name, value) in writes {
                entries.set(&name, value, NodeId(1), 1).unwrap();
            }
        }
        entries
    }

    #[test]
    fn a_token_ends_again_only_if_its_end_was_forgotten() {
        for (earlier, later, has_ended) in [
            ("a", "a-", true),
            ("a", "ab", true),
            ("a-a", "a-a-", true),
            ("a", "a-a", false),
            ("a-", "a-a", false),
            ("", "a-", false),
        ] {
            assert_eq!(repeat_lost_revocations(&after(earlier), &after(later)), [], "{later} follows {earlier}");
            assert_eq!(
                !repeat_lost_revocations(&after(later), &after(earlier)).is_empty(),
                has_ended,
                "from {later} to {earlier}"
            );
        }
    }
}

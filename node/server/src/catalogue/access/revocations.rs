//! The catalogue remembers which tokens have ended, so that a node can tell a token that it has not heard of from one that
//! has come back with old disks (G25).

use rondo_gossip::catalogue::{Entries, Writes};

use super::{REVOKED, REVOKED_MAX, Stored, tokens_in};

/// The entry with the beginnings of the hashes of tokens that were revoked or replaced, newest first. A token that was made
/// valid again stays in it, and is added once more when it ends again.
pub(super) const ENDED: &str = "tokens:ended";
/// The number of hashes that it keeps.
pub(crate) const ENDED_MAX: usize = 256;

/// Adds a note of the tokens that these writes end.
pub(crate) fn note(entries: &dyn Entries, writes: &mut Writes) {
    let ends = |(name, new): &(String, Option<String>)| {
        short_hash(entries.value(name)?).filter(|old| new.as_deref().and_then(short_hash).as_ref() != Some(old))
    };
    let ended = Vec::from_iter(writes.iter().filter_map(ends));
    if !ended.is_empty() {
        let all = Vec::from_iter(ended.iter().map(String::as_str).chain(listed(entries, ENDED)).take(ENDED_MAX));
        writes.push((ENDED.into(), Some(all.join(" "))));
    }
}

/// The writes that repeat the revocations of `before` which `after` lacks.
pub(crate) fn lost(before: &dyn Entries, after: &dyn Entries) -> Writes {
    let [known, kept] = [before, after].map(|entries| listed(entries, ENDED));
    let is_back = |hash: String| {
        let times = |ended: &[&str]| ended.iter().filter(|it| **it == hash).count();
        times(&known) > times(&kept) && !tokens_in(before).any(|(_, entry)| short_hash(entry).as_ref() == Some(&hash))
    };
    let back = tokens_in(after).filter(|(_, entry)| short_hash(entry).is_some_and(is_back));
    let mut writes = back.map(|(name, _)| (name.into(), None)).collect();
    note(after, &mut writes);
    writes.extend(lost_of_declared(before, after).map(|all| (REVOKED.into(), Some(all))));
    writes
}

/// The declared tokens that either side refuses to set again, if `after` lacks some and has room for them.
fn lost_of_declared(before: &dyn Entries, after: &dyn Entries) -> Option<String> {
    let kept = listed(after, REVOKED);
    let missing = listed(before, REVOKED).into_iter().filter(|hash| !kept.contains(hash));
    let all = Vec::from_iter(kept.iter().copied().chain(missing).take(REVOKED_MAX));
    (all != kept).then(|| all.join(" "))
}

fn listed<'a>(entries: &'a dyn Entries, name: &str) -> Vec<&'a str> {
    entries.value(name).unwrap_or_default().split_whitespace().collect()
}

fn short_hash(entry: &str) -> Option<String> {
    serde_json::from_str::<Stored>(entry).ok()?.hash.get(..16).map(String::from)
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
            note(&entries, &mut writes);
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
            assert_eq!(lost(&after(earlier), &after(later)), [], "{later} follows {earlier}");
            assert_eq!(!lost(&after(later), &after(earlier)).is_empty(), has_ended, "from {later} to {earlier}");
        }
    }
}

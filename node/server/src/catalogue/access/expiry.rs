//! Warns of access tokens that are in use although they expire soon.

use std::sync::atomic::Ordering;

use super::{AccessTokens, Sender};
use crate::problem::Problem;

const DAY_S: u64 = 86_400;
/// The warning begins this long before the expiry at most.
const WARNING_S_MAX: u64 = 14 * DAY_S;
/// It covers only the last quarter of a TTL, or short tokens that are rotated in time would raise it all day.
const TTL_SHARE: u64 = 4;
/// A token counts as in use for the length of its warning, but within these bounds.
const IN_USE_S_MIN: u64 = 300;
const IN_USE_S_MAX: u64 = DAY_S;
/// Number of tokens that a node names at a time.
const NAMED_MAX: usize = 5;

impl Sender {
    /// A request counts also if it is refused because the token has expired.
    pub(super) fn note_use(&self, now_s: u64) {
        // Most requests only read, so that the workers do not contend for this word.
        if self.used_s.load(Ordering::Relaxed) != now_s {
            self.used_s.store(now_s, Ordering::Relaxed);
        }
    }

    /// When the token expires, if that deserves a warning.
    fn urgent_expiry_s(&self, now_s: u64) -> Option<u64> {
        let (expires_s, used_s) = (self.grant.expires_s?, self.used_s.load(Ordering::Relaxed));
        let warning_s = WARNING_S_MAX.min(expires_s.saturating_sub(self.grant.created_s) / TTL_SHARE);
        let is_in_use = now_s.saturating_sub(used_s) <= warning_s.clamp(IN_USE_S_MIN, IN_USE_S_MAX);
        (is_in_use && used_s >= expires_s - warning_s).then_some(expires_s)
    }
}

impl AccessTokens {
    /// The tokens that expire first.
    pub(crate) fn expiring(&self, now_s: u64) -> Vec<Problem> {
        let known = self.known.load();
        let mut urgent = Vec::from_iter(known.values().filter_map(|it| Some((it.urgent_expiry_s(now_s)?, &it.name))));
        urgent.sort();
        urgent.into_iter().take(NAMED_MAX).filter_map(|(expires_s, name)| problem(name, expires_s, now_s)).collect()
    }
}

fn problem(name: &str, expires_s: u64, now_s: u64) -> Option<Problem> {
    Some(Problem::TokenExpires {
        token: name.into(),
        at_s: expires_s.try_into().ok()?,
        has_expired: expires_s <= now_s,
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const CREATED_S: u64 = 1_800_000_000;

    /// All times count from the creation of the token.
    fn warns(ttl_s: Option<u64>, used_s: Option<u64>, now_s: u64) -> bool {
        let expires_s = ttl_s.map(|ttl_s| CREATED_S + ttl_s);
        let grant = json!({"scopes": [], "buckets": [], "created_s": CREATED_S, "expires_s": expires_s});
        let sender = Sender::new("app".into(), serde_json::from_value(grant).unwrap(), [0; 32]);
        used_s.into_iter().for_each(|used_s| sender.note_use(CREATED_S + used_s));
        sender.urgent_expiry_s(CREATED_S + now_s).is_some()
    }

    #[test]
    fn only_a_token_that_is_used_near_its_end_gets_a_warning() {
        let in_days = |used: u64, now: u64| warns(Some(90 * DAY_S), Some(used * DAY_S), now * DAY_S);
        assert!(!in_days(75, 75) && in_days(76, 76) && in_days(76, 77));
        assert!(!in_days(76, 78), "its clients have another one");
        assert!(in_days(200, 200), "its clients are refused");
        assert!(!warns(Some(90 * DAY_S), None, 89 * DAY_S) && !warns(None, Some(DAY_S), DAY_S));
    }

    #[test]
    fn a_short_token_that_is_rotated_in_time_gets_none() {
        assert!(!warns(Some(3_600), Some(2_600), 2_800));
        assert!(warns(Some(3_600), Some(2_800), 2_800));
    }
}

//! Warns of access tokens that are in use although they expire soon, or have expired.
//!
//! Each node notes when it last saw each token, and reports the urgent ones as problems in its status. A token is
//! urgent if it was used during its *warning period*, the last part of its life, and that use is recent. So a token
//! that is replaced in time causes no warning, and a warning ends once the token's clients have another one.

use std::sync::atomic::Ordering;

use super::{AccessTokens, RequestSender};
use crate::problem::Problem;

const DAY_S: u64 = 86_400;
/// The longest warning period.
const WARNING_S_MAX: u64 = 14 * DAY_S;
/// The warning period is at most a quarter of the token's life. Otherwise short-lived tokens would cause warnings all
/// day, even if they are rotated in time.
const WARNING_DIVISOR: u64 = 4;
/// After a request, a token counts as in use for as long as its warning period, but within these bounds.
const IN_USE_S_MIN: u64 = 300;
const IN_USE_S_MAX: u64 = DAY_S;
/// The maximum number of warnings that a node reports.
const NAMED_MAX: usize = 5;

impl RequestSender {
    /// Records that a request has presented this token, even if it is then refused because the token has expired.
    pub(super) fn note_use(&self, now_s: u64) {
        // The time is written at most once a second, so that the workers do not contend for its cache line.
        if self.used_s.load(Ordering::Relaxed) != now_s {
            self.used_s.store(now_s, Ordering::Relaxed);
        }
    }

    /// The token's expiry time if the token is urgent, or else `None`.
    fn urgent_expiry_s(&self, now_s: u64) -> Option<u64> {
        let expires_s = self.grant.expires_s?;
        let used_s = self.used_s.load(Ordering::Relaxed);

        let life_s = expires_s.saturating_sub(self.grant.created_s);
        let warning_s = WARNING_S_MAX.min(life_s / WARNING_DIVISOR);
        let was_used_near_expiry = used_s >= expires_s - warning_s;

        let idle_s = now_s.saturating_sub(used_s);
        let is_in_use = idle_s <= warning_s.clamp(IN_USE_S_MIN, IN_USE_S_MAX);

        if was_used_near_expiry && is_in_use { Some(expires_s) } else { None }
    }
}

impl AccessTokens {
    /// The warnings for the few urgent tokens that expire first.
    pub(crate) fn expiring(&self, now_s: u64) -> Vec<Problem> {
        let known = self.known.load();

        let mut urgent = Vec::new();
        for sender in known.values() {
            if let Some(expires_s) = sender.urgent_expiry_s(now_s) {
                urgent.push((expires_s, &sender.name));
            }
        }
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
        let sender = RequestSender::new("app".into(), serde_json::from_value(grant).unwrap(), [0; 32]);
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

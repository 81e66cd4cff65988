//! The name that a caller gives a write, and the headers by which a node recognises a retry.

use std::borrow::Cow;
use std::time::{Duration, Instant};

use crate::{Error, Request, Result};

pub(crate) const KEY: &str = "Idempotency-Key";
pub(crate) const AGE: &str = "Idempotency-Age";
pub(crate) const SERIES: &str = "Idempotency-Series";

/// The caller's name for a write: 1 to 128 visible ASCII characters. Calls with the same name count as one write, for at
/// least a minute unless 128 other writes of the key come between them. At up to 100 writes a second, they do so for 20 s.
#[derive(Clone, Debug)]
pub struct IdempotencyKey {
    text: String,
    /// The time since the first call, and when that was said.
    age: Option<(Duration, Instant)>,
}

impl IdempotencyKey {
    /// Names a write. Where a key is asked for, the text alone will do.
    pub fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), age: None }
    }

    /// Marks the call as the retry of one that began this long ago. If the nodes may have forgotten that one, the call
    /// fails instead of counting twice.
    #[must_use]
    pub fn age(self, since_first_call: Duration) -> Self {
        Self { age: Some((since_first_call, Instant::now())), ..self }
    }

    /// The headers for a request that begins now.
    pub(crate) fn headers(&self) -> Result<Vec<(String, String)>> {
        // A node would take an empty key for none, and a variable that is not set would go unnoticed.
        if self.text.is_empty() || !self.text.bytes().all(|byte| byte.is_ascii_graphic()) {
            let why = format!("an idempotency key must consist of visible ASCII characters: {:?}", self.text);
            return Err(Error::invalid(why));
        }
        let age = self.age.map(|(age, said)| (AGE.into(), milliseconds(age.saturating_add(said.elapsed()))));
        Ok([(KEY.into(), self.text.clone())].into_iter().chain(age).collect())
    }
}

impl<T: Into<String>> From<T> for IdempotencyKey {
    fn from(text: T) -> Self {
        Self::new(text)
    }
}

impl Request {
    /// Gives a write the caller's own idempotency key. Fails if that is empty, or has other characters than visible ASCII.
    pub fn idempotency_key(self, key: impl Into<IdempotencyKey>) -> Result<Self> {
        Ok(self.with_headers(&key.into().headers()?))
    }

    /// The request as it is sent after this time. The caller's own age has grown. An empty mark counts as absent, so it must
    /// not take the place of the client's.
    pub(crate) fn after(&self, elapsed: Duration) -> Cow<'_, Self> {
        if !self.headers.iter().any(|(name, _)| is_mark(name)) {
            return Cow::Borrowed(self);
        }
        let mut request = self.clone();
        request.headers.retain(|(name, text)| !is_mark(name) || !text.trim().is_empty());
        for (_, text) in request.headers.iter_mut().filter(|(name, _)| name.eq_ignore_ascii_case(AGE)) {
            if let Ok(age) = text.trim().parse().map(Duration::from_millis) {
                *text = milliseconds(age.saturating_add(elapsed));
            }
        }
        Cow::Owned(request)
    }
}

/// Whether this is one of the headers about retries.
pub(crate) fn is_mark(header: &str) -> bool {
    [KEY, AGE, SERIES].iter().any(|mark| mark.eq_ignore_ascii_case(header))
}

/// Rounds up: with an age that is too small, a node could overlook that it has forgotten the first attempt.
pub(crate) fn milliseconds(age: Duration) -> String {
    (age.as_millis() + 1).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_grows_and_an_empty_mark_is_none() {
        let request = Request::get("/").header("idempotency-key", " ").header("idempotency-age", "5000");
        assert_eq!(request.after(Duration::from_secs(2)).headers, [("idempotency-age".into(), "7001".into())]);
    }
}

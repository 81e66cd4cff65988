//! The idempotency key that a caller can give a write, and the headers by which a node recognises a retry.

use std::borrow::Cow;
use std::time::{Duration, Instant};

use crate::{Error, Request, Result};

/// Identifies a write. All its attempts have the same value.
pub(crate) const KEY_HEADER: &str = "Idempotency-Key";

/// Marks a retry, and gives the milliseconds since the first attempt began.
pub(crate) const AGE_HEADER: &str = "Idempotency-Age";

/// Tells the nodes which earlier writes of this client are finished (`series.rs`).
pub(crate) const SERIES_HEADER: &str = "Idempotency-Series";

/// Your own ID for a write: 1 to 128 visible ASCII characters. Calls with the same ID count as one write.
///
/// A stored key remembers the ID for at least a minute, unless 128 other writes to it follow sooner. At up to 100
/// writes a second, it remembers the ID for at least 20 s.
#[derive(Clone, Debug)]
pub struct IdempotencyKey {
    text: String,
    age: Option<StatedAge>,
}

/// The time since the first call, as the caller has given it.
#[derive(Clone, Copy, Debug)]
struct StatedAge {
    age: Duration,
    stated_at: Instant,
}

impl IdempotencyKey {
    /// Creates a key. Methods that take `impl Into<IdempotencyKey>` also accept the text alone.
    pub fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), age: None }
    }

    /// Marks the call as the retry of one that began this long ago. If the nodes may have forgotten that one, the call
    /// fails instead of counting twice.
    #[must_use]
    pub fn age(self, since_first_call: Duration) -> Self {
        let age = StatedAge { age: since_first_call, stated_at: Instant::now() };
        Self { age: Some(age), ..self }
    }

    /// Returns the headers for a request that begins now.
    pub(crate) fn headers(&self) -> Result<Vec<(String, String)>> {
        // A node ignores an empty key. If the text came from a variable that is not set, that would go unnoticed.
        if self.text.is_empty() || !self.text.bytes().all(|byte| byte.is_ascii_graphic()) {
            let why = format!("an idempotency key must consist of visible ASCII characters: {:?}", self.text);
            return Err(Error::invalid(why));
        }

        let mut headers = vec![(KEY_HEADER.into(), self.text.clone())];
        if let Some(StatedAge { age, stated_at }) = self.age {
            let age_now = age.saturating_add(stated_at.elapsed());
            headers.push((AGE_HEADER.into(), format_age(age_now)));
        }

        Ok(headers)
    }
}

impl<T: Into<String>> From<T> for IdempotencyKey {
    fn from(text: T) -> Self {
        Self::new(text)
    }
}

impl Request {
    /// Gives a write your own idempotency key. Fails if the key is empty, or has characters other than visible ASCII.
    pub fn idempotency_key(self, key: impl Into<IdempotencyKey>) -> Result<Self> {
        let headers = key.into().headers()?;
        Ok(self.with_headers(&headers))
    }

    /// Returns the request as it is sent this long after its first attempt. If the caller has set an
    /// `Idempotency-Age`, that has grown by `elapsed`.
    pub(crate) fn aged_by(&self, elapsed: Duration) -> Cow<'_, Self> {
        if !self.headers.iter().any(|(name, _)| is_idempotency_header(name)) {
            return Cow::Borrowed(self);
        }

        // Remove the caller's empty idempotency headers. A node ignores them, but their presence would keep the client
        // from adding its own.
        let mut request = self.clone();
        request.headers.retain(|(name, text)| !is_idempotency_header(name) || !text.trim().is_empty());

        for (name, text) in &mut request.headers {
            if name.eq_ignore_ascii_case(AGE_HEADER)
                && let Ok(age_ms) = text.trim().parse()
            {
                *text = format_age(Duration::from_millis(age_ms).saturating_add(elapsed));
            }
        }

        Cow::Owned(request)
    }
}

pub(crate) fn is_idempotency_header(name: &str) -> bool {
    [KEY_HEADER, AGE_HEADER, SERIES_HEADER].iter().any(|header| header.eq_ignore_ascii_case(name))
}

/// Formats the value of `Idempotency-Age`. It rounds up, because with an age that is too small, a node could overlook
/// that it has forgotten the first attempt.
pub(crate) fn format_age(age: Duration) -> String {
    (age.as_millis() + 1).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_age_grows_and_an_empty_mark_is_none() {
        let request = Request::get("/").header("idempotency-key", " ").header("idempotency-age", "5000");
        assert_eq!(request.aged_by(Duration::from_secs(2)).headers, [("idempotency-age".into(), "7001".into())]);
    }
}

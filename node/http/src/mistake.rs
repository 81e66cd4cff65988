//! Likely mistakes: requests that are valid, but probably do not mean what they say.
//!
//! Programs may rely on the results of such requests, so they are carried out, and the client gets a [`Warning`]. A
//! bucket with the property `strict` refuses them instead. `docs/reference/api.md` has a table of them.
//!
//! A handler that finds a mistake calls [`Mistake::check`]. Mistakes in the path or the headers are found before the
//! client is authenticated, so they are collected in [`Mistakes`], and the router checks them later.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use http::{Extensions, HeaderMap, HeaderName, HeaderValue};
use rondo_coordinator::Bucket;
use serde::Serialize;

use crate::problem::{Kind, Problem};

const WARNING: HeaderName = HeaderName::from_static("rondo-warning");
/// Limits on the number and the length of warnings. By default, nginx refuses a response whose head exceeds 4 KiB.
const WARNINGS_MAX: usize = 4;
const WARNING_BYTES_MAX: usize = 300;

/// The names of the kinds of mistake. Each warning begins with one, and a metric counts the mistakes under them.
const KINDS: [&str; 6] =
    ["empty-key", "empty-prefix", "empty-condition", "ignored-header", "removed-ttl", "keys-remain"];
/// How often each of the [`KINDS`] has occurred since the process started.
static COUNTS: [AtomicU64; KINDS.len()] = [const { AtomicU64::new(0) }; KINDS.len()];

/// A likely mistake. Most come from a variable that is not set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Mistake {
    /// `GET /v1/kv/sessions/$COOKIE` lists the bucket if the variable is empty.
    EmptyKey,
    /// `DELETE /v1/kv/orders?prefix=$CUSTOMER` empties the bucket if the variable is empty.
    EmptyPrefix,
    /// The header or the field of a line with this name is null or empty, so a write has no condition.
    EmptyCondition(&'static str),
    /// A header looks like an option, but has no effect.
    IgnoredHeader { name: String, advice: String },
    /// Like `IgnoredHeader`, for a header of S3. Even a strict bucket accepts it.
    IgnoredS3Header { name: String, advice: String },
    /// `?add=1` removes the TTL of a linearizable key, whereas Redis keeps it.
    RemovedTtl,
    /// `DELETE /v1/buckets/orders` deletes no keys.
    KeysRemain,
}

/// The text that tells a client of its mistake, in `Rondo-Warning` or in the result of a batch line. Printable ASCII.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Warning(String);

/// The mistakes in the head of a request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Mistakes(Vec<Mistake>);

impl Mistake {
    /// Counts the mistake, and returns its warning. If the bucket refuses it, returns a 400.
    pub(crate) fn check(&self, bucket: &Bucket) -> Result<Warning, Problem> {
        self.count();
        if self.is_refused_by(bucket) { Err(self.refusal()) } else { Ok(self.warning()) }
    }

    fn is_refused_by(&self, bucket: &Bucket) -> bool {
        match self {
            // This request must keep working, because it is the only way to reset a bucket's properties.
            Self::KeysRemain => false,
            // Programs written for 0.5.0 may send these headers to strict buckets.
            Self::IgnoredS3Header { .. } => false,
            _ => bucket.is_strict(),
        }
    }

    /// Each kind, with its count since the start.
    pub(crate) fn counts() -> impl Iterator<Item = (&'static str, u64)> {
        KINDS.into_iter().zip(COUNTS.iter().map(|count| count.load(Ordering::Relaxed)))
    }

    /// The warning, without counting the mistake.
    pub(crate) fn warning(&self) -> Warning {
        let text = format!("{}: {}", KINDS[self.index()], self.explanation());

        // The text may quote the client's input, but must be valid in a header.
        let printable = text.chars().filter(|letter| matches!(letter, ' '..='~'));
        Warning(printable.take(WARNING_BYTES_MAX).collect())
    }

    fn count(&self) {
        COUNTS[self.index()].fetch_add(1, Ordering::Relaxed);
    }

    /// The position of this kind of mistake in [`KINDS`] and [`COUNTS`].
    fn index(&self) -> usize {
        match self {
            Self::EmptyKey => 0,
            Self::EmptyPrefix => 1,
            Self::EmptyCondition(_) => 2,
            Self::IgnoredHeader { .. } | Self::IgnoredS3Header { .. } => 3,
            Self::RemovedTtl => 4,
            Self::KeysRemain => 5,
        }
    }

    /// What is wrong, and what to send instead.
    fn explanation(&self) -> String {
        match self {
            Self::EmptyKey => "the key is empty; send a key, or omit the trailing slash to list the bucket".into(),
            Self::EmptyPrefix => {
                "an empty prefix matches every key; send a prefix, or all=true (--all, delete_all) to delete all keys"
                    .into()
            }
            Self::EmptyCondition(name) => {
                format!(
                    "{name} is null or empty, so the write is unconditional; send the value from a read, or omit it"
                )
            }
            Self::IgnoredHeader { name, advice } | Self::IgnoredS3Header { name, advice } => {
                format!("{name} has no effect; {advice}")
            }
            Self::RemovedTtl => {
                "a plain increment removes the key's TTL; send keep_ttl (--keep-ttl) to keep it, or ttl=none to remove it"
                    .into()
            }
            Self::KeysRemain => "the bucket's properties were reset, but it still has keys; to delete them, send \
                DELETE /v1/kv/{bucket}?all=true, or run rondo bucket drop"
                .into(),
        }
    }

    /// The 400 of a strict bucket.
    pub(crate) fn refusal(&self) -> Problem {
        let parameter = match self {
            Self::EmptyKey => "key",
            Self::EmptyPrefix => "prefix",
            Self::EmptyCondition(name) => name,
            Self::IgnoredHeader { name, .. } | Self::IgnoredS3Header { name, .. } => name.as_str(),
            Self::RemovedTtl => "keep_ttl",
            Self::KeysRemain => "bucket",
        };

        let detail = format!("{}. The bucket is strict, so nothing was done", self.explanation());
        Problem::new(Kind::BadParameter, detail).naming(parameter, "")
    }
}

impl Warning {
    /// Adds a `Rondo-Warning` to a response, unless the response already has the same warning, or too many.
    pub(crate) fn add_to(&self, headers: &mut HeaderMap) {
        let value = HeaderValue::from_str(&self.0).expect("invariant: a warning is printable ASCII");

        let present = headers.get_all(WARNING);
        let has_room = present.iter().count() < WARNINGS_MAX;
        let is_new = present.iter().all(|other| *other != value);
        if has_room && is_new {
            headers.append(WARNING, value);
        }
    }
}

impl Mistakes {
    /// Notes a mistake with its request. The router checks it once the client is authenticated.
    pub(crate) fn add(extensions: &mut Extensions, mistake: Mistake) {
        let mistakes = extensions.get_or_insert_default::<Arc<Self>>();
        Arc::make_mut(mistakes).0.push(mistake);
    }

    /// Like [`Mistake::check`] for each mistake. `bucket` is `None` for a batch or a transaction, whose lines each call
    /// [`Self::refuse_if_strict`] with their own bucket.
    pub(crate) fn check(&self, bucket: Option<&Bucket>) -> Result<Vec<Warning>, Problem> {
        for mistake in &self.0 {
            mistake.count();
        }

        if let Some(bucket) = bucket {
            self.refuse_if_strict(bucket)?;
        }
        Ok(self.0.iter().map(Mistake::warning).collect())
    }

    /// Returns a 400 for the first mistake that the bucket refuses.
    pub(crate) fn refuse_if_strict(&self, bucket: &Bucket) -> Result<(), Problem> {
        match self.0.iter().find(|mistake| mistake.is_refused_by(bucket)) {
            Some(mistake) => Err(mistake.refusal()),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_documentation_has_every_kind() {
        let page = include_str!("../../../docs/reference/api.md");
        KINDS.iter().for_each(|kind| assert!(page.contains(&format!("| `{kind}` |")), "{kind}"));
    }

    #[test]
    fn warnings_fit_into_the_head_of_a_response() {
        let mut headers = HeaderMap::new();
        for number in 0..100 {
            let mistake = Mistake::IgnoredHeader { name: format!("X-{number}"), advice: "é\r\na".repeat(1_000) };
            mistake.warning().add_to(&mut headers);
        }
        assert_eq!(Vec::from_iter(headers.values().map(HeaderValue::len)), [WARNING_BYTES_MAX; WARNINGS_MAX]);
    }
}

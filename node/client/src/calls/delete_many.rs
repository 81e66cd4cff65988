//! Deletes a range of keys.
//!
//! One node lists and deletes the keys, and streams its progress. If it fails, the next node gets the same request, and
//! deletes the keys that are left.

use std::fmt::Display;

use futures_util::future::BoxFuture;
use http::Method;
use rondo_ring::KeyGroup;
use serde::Deserialize;

use crate::error::Delivery;
use crate::{Attempts, Client, Error, Lines, Problem, Request, Result, encoded};

/// A delete of many keys. Its methods set options. Await it to delete the keys, and to get the number that nodes have
/// reported as deleted.
#[derive(Debug)]
#[must_use = "a call does nothing until it is awaited"]
pub struct DeleteMany {
    client: Client,
    request: Request,

    /// The prefix of the keys, or `None` for all keys of the bucket.
    prefix: Option<String>,
}

/// A line of the response. Only the last one has `end` or an error.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Line {
    /// The number of keys that this response has deleted so far.
    deleted: u64,

    end: bool,
    error: Option<Problem>,
}

impl Client {
    /// Deletes the keys that begin with `prefix`.
    ///
    /// An empty prefix matches all keys. A *strict* bucket, which refuses likely mistakes, rejects it.
    ///
    /// A value that is written meanwhile may be deleted too. The client's timeout counts from the last progress.
    pub fn delete_many(&self, bucket: &str, prefix: &str) -> DeleteMany {
        let request = Request::new(Method::DELETE, format!("/v1/kv/{}", encoded(bucket)));
        // If the prefix lies within one group, the request goes straight to a replica of that group.
        let request = request.routed_to_group(KeyGroup::of_prefix(bucket, prefix));

        DeleteMany { client: self.clone(), request, prefix: Some(prefix.into()) }
    }

    /// Like [`delete_many`](Self::delete_many), for all keys of a bucket.
    pub fn delete_all(&self, bucket: &str) -> DeleteMany {
        DeleteMany { prefix: None, ..self.delete_many(bucket, "") }
    }
}

impl DeleteMany {
    /// Begins after this key, which must not be empty.
    pub fn after(self, key: &str) -> Self {
        self.with_parameter("after", key)
    }

    /// Ends before this key, which must not be empty.
    pub fn end(self, key: &str) -> Self {
        self.with_parameter("end", key)
    }

    /// Sets how many replicas must respond when the keys are listed: a number, or a word such as `"all"`.
    pub fn r(self, replicas: impl Display) -> Self {
        self.with_parameter("r", &replicas.to_string())
    }

    /// Sets how many replicas must acknowledge each delete.
    pub fn w(self, replicas: impl Display) -> Self {
        self.with_parameter("w", &replicas.to_string())
    }

    /// Sets whether fallbacks count: `"strict"` or `"sloppy"`. When the keys are listed, fallbacks count only within
    /// a group.
    pub fn quorum(self, kind: &str) -> Self {
        self.with_parameter("quorum", kind)
    }

    fn with_parameter(self, name: &str, value: &str) -> Self {
        Self { request: self.request.query(name, Some(value)), ..self }
    }

    async fn delete(self) -> Result<u64> {
        if self.prefix.is_none() {
            let request = self.request.clone().flag("all", true);

            match self.send(&request).await {
                // Nodes before release 0.5.0 do not know `all`. They take an empty prefix instead.
                Err(error) if error.rejects_parameter("all") => {}
                result => return result,
            }
        }

        let prefix = self.prefix.as_deref().unwrap_or("");
        let request = self.request.clone().query("prefix", Some(prefix));
        self.send(&request).await
    }

    async fn send(&self, request: &Request) -> Result<u64> {
        // `checking` makes sure that a node responds before it gets the request. A frozen node would run the request
        // when it wakes up, and delete the values that the keys have by then. `retrying_for` makes the timeout count
        // from the last progress.
        let settings = self.client.settings;
        let client = self.client.retrying_for(settings.time_limit.duration()).checking(settings.attempt_timeout);

        let mut attempts = Attempts::new(&client, request);
        let mut total = 0;

        loop {
            let lines = attempts.open(request).await?;
            let total_before = total;
            let Err(error) = read_progress(lines, &mut total).await else { return Ok(total) };

            if total > total_before {
                attempts.record_progress();
            }

            // Move on to the next node, or give up. This node had begun, so it may have deleted more than it reported.
            attempts.failed(error.or_maybe_applied(true)).await?;
        }
    }
}

/// Reads a response to its end, and adds the keys that it reports as deleted to `total`, even if it then fails.
async fn read_progress(mut lines: Lines, total: &mut u64) -> Result<()> {
    let total_before = *total;

    while let Some(text) = lines.next().await? {
        let line: Line = serde_json::from_slice(&text).map_err(Error::not_rondo)?;
        if let Some(problem) = line.error {
            return Err(Error::from(problem).within_response());
        }

        *total = total_before.saturating_add(line.deleted);
        if line.end {
            return Ok(());
        }
    }

    Err(Error::no_response(Delivery::Sent, "the response was cut off"))
}

impl IntoFuture for DeleteMany {
    type Output = Result<u64>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.delete())
    }
}

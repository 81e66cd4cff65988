//! Deletes the keys of a range. If its node fails, the next one deletes the rest.

use std::fmt::Display;

use futures_util::future::BoxFuture;
use http::Method;
use rondo_ring::KeyGroup;
use serde::Deserialize;

use crate::attempts::Limit;
use crate::error::Reach;
use crate::{Attempts, Client, Error, Lines, Problem, Request, Result, encoded};

/// A delete of many keys. Its methods set options. Awaited, it returns the number of keys that nodes have reported as deleted.
#[derive(Debug)]
#[must_use = "a call does nothing until it is awaited"]
pub struct DeleteMany {
    client: Client,
    request: Request,
    /// `None` for all keys.
    prefix: Option<String>,
}

/// Only the last line has `end` or an error.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Line {
    deleted: u64,
    end: bool,
    error: Option<Problem>,
}

impl Client {
    /// Deletes the keys that begin with `prefix`. An empty one matches all keys, but a strict bucket refuses it. A value that is
    /// written meanwhile may be deleted too. The client's timeout counts from the last progress.
    pub fn delete_many(&self, bucket: &str, prefix: &str) -> DeleteMany {
        let request = Request::new(Method::DELETE, format!("/v1/kv/{}", encoded(bucket)));
        let request = request.within(KeyGroup::of_prefix(bucket, prefix));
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
        self.with("after", key)
    }

    /// Ends before this key, which must not be empty.
    pub fn end(self, key: &str) -> Self {
        self.with("end", key)
    }

    /// Sets how many replicas must answer the listing: a number, or a word such as `"all"`.
    pub fn r(self, replicas: impl Display) -> Self {
        self.with("r", &replicas.to_string())
    }

    /// Sets how many replicas must acknowledge each delete.
    pub fn w(self, replicas: impl Display) -> Self {
        self.with("w", &replicas.to_string())
    }

    /// Sets whether fallbacks count: `"strict"` or `"sloppy"`. For the listing, they do so only within a group.
    pub fn quorum(self, kind: &str) -> Self {
        self.with("quorum", kind)
    }

    fn with(self, name: &str, value: &str) -> Self {
        Self { request: self.request.query(name, Some(value)), ..self }
    }

    async fn delete(self) -> Result<u64> {
        if self.prefix.is_none() {
            match self.send(&self.request.clone().flag("all", true)).await {
                // Nodes before release 0.5.0 know only the empty prefix.
                Err(error) if error.problem().is_some_and(|problem| problem.parameter.as_deref() == Some("all")) => {}
                result => return result,
            }
        }
        self.send(&self.request.clone().query("prefix", self.prefix.as_deref().or(Some("")))).await
    }

    async fn send(&self, request: &Request) -> Result<u64> {
        let (Limit::Within(time) | Limit::RetryFor(time)) = self.client.patience.limit;
        // A frozen node must not get the request: it could delete what the keys have when it wakes.
        let client = self.client.retrying_for(time).checking(self.client.patience.silence);
        let (mut attempts, mut total) = (Attempts::new(&client, request), 0);
        loop {
            let (lines, before) = (attempts.open(request).await?, total);
            let Err(error) = follow(lines, &mut total).await else { return Ok(total) };
            if total > before {
                attempts.progress();
            }
            attempts.failed(error.after(true)).await?;
        }
    }
}

/// Reads a response to its end, and adds its keys to the total.
async fn follow(mut lines: Lines, total: &mut u64) -> Result<()> {
    let before = *total;
    while let Some(text) = lines.next().await? {
        let line: Line = serde_json::from_slice(&text).map_err(Error::not_rondo)?;
        if let Some(problem) = line.error {
            return Err(Error::from(problem).within_response());
        }
        *total = before.saturating_add(line.deleted);
        if line.end {
            return Ok(());
        }
    }
    Err(Error::unanswered(Reach::Sent, "the response was cut off"))
}

impl IntoFuture for DeleteMany {
    type Output = Result<u64>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.delete())
    }
}

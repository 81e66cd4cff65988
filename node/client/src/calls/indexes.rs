//! The indexes of a bucket, one at a time.

use futures_util::future::BoxFuture;
use http::Method;
use rondo_api::indexes::{Index, IndexList};
use serde_json::{Value, json};

use crate::{Client, Request, Result, encoded};

/// A new index. Its methods set options, and `await` adds it.
#[derive(Clone, Debug)]
#[must_use = "an index is not added until this is awaited"]
pub struct AddIndex {
    client: Client,
    request: Request,
    definition: Value,
}

impl Client {
    /// Returns the indexes of a bucket, by name.
    pub async fn indexes(&self, bucket: &str) -> Result<Vec<Index>> {
        let request = Request::get(format!("/v1/buckets/{}/indexes", encoded(bucket)));
        Ok(self.send(&request).await?.successful()?.json::<IndexList>()?.indexes)
    }

    /// Adds an index of one to three JSON Pointers, and leaves the others as they are. If the bucket has this index already,
    /// nothing changes. Another one of this name is the problem `index-exists`.
    pub fn add_index(&self, bucket: &str, name: &str, fields: &[&str]) -> AddIndex {
        let request = request(Method::PUT, bucket, name).header("Content-Type", "application/json");
        AddIndex { client: self.clone(), request, definition: json!({ "fields": fields }) }
    }

    /// Drops an index, and returns it. If there is none of this name, that is the problem `no-such-index`.
    pub async fn drop_index(&self, bucket: &str, name: &str) -> Result<Index> {
        self.send(&request(Method::DELETE, bucket, name)).await?.successful()?.json()
    }
}

fn request(method: Method, bucket: &str, name: &str) -> Request {
    Request::new(method, format!("/v1/buckets/{}/indexes/{}", encoded(bucket), encoded(name)))
}

impl AddIndex {
    /// Compares texts without regard to case.
    pub fn ignore_case(self) -> Self {
        self.with("ignore_case", true)
    }

    /// Leaves out the keys that lack a later field.
    pub fn skip_missing(self) -> Self {
        self.with("keep_missing", false)
    }

    /// Does not let the pointers lead through arrays.
    pub fn no_arrays(self) -> Self {
        self.with("through_arrays", false)
    }

    /// Replaces an index of this name that has another definition.
    pub fn replace(self) -> Self {
        Self { request: self.request.flag("replace", true), ..self }
    }

    fn with(mut self, option: &str, is_on: bool) -> Self {
        self.definition[option] = is_on.into();
        self
    }
}

impl IntoFuture for AddIndex {
    type Output = Result<Index>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { client, request, definition } = self;
        Box::pin(async move { client.send(&request.body(definition.to_string())).await?.successful()?.json() })
    }
}

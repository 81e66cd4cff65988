//! Lists, adds and drops the secondary indexes of a bucket.

use futures_util::future::BoxFuture;
use http::Method;
use rondo_api::indexes::{Index, IndexList};
use serde_json::{Value, json};

use crate::{Client, Request, Result, encoded};

/// A new index. Its methods set options. Await it to add the index.
#[derive(Clone, Debug)]
#[must_use = "an index is not added until this is awaited"]
pub struct AddIndex {
    client: Client,
    request: Request,
    definition: Value,
}

impl Client {
    /// Returns the indexes of a bucket, sorted by name.
    pub async fn indexes(&self, bucket: &str) -> Result<Vec<Index>> {
        let request = Request::get(format!("/v1/buckets/{}/indexes", encoded(bucket)));
        let list: IndexList = self.send(&request).await?.successful()?.json()?;

        Ok(list.indexes)
    }

    /// Adds an index on one to three fields, given as JSON Pointers. The bucket's other indexes stay as they are.
    ///
    /// If the bucket has this index already, nothing changes. If it has a different index of this name, the call fails
    /// with the problem `index-exists`.
    pub fn add_index(&self, bucket: &str, name: &str, fields: &[&str]) -> AddIndex {
        let request = index_request(Method::PUT, bucket, name).header("Content-Type", "application/json");
        AddIndex { client: self.clone(), request, definition: json!({ "fields": fields }) }
    }

    /// Drops an index, and returns it. If there is none of this name, the call fails with the problem `no-such-index`.
    pub async fn drop_index(&self, bucket: &str, name: &str) -> Result<Index> {
        let request = index_request(Method::DELETE, bucket, name);
        self.send(&request).await?.successful()?.json()
    }
}

fn index_request(method: Method, bucket: &str, name: &str) -> Request {
    Request::new(method, format!("/v1/buckets/{}/indexes/{}", encoded(bucket), encoded(name)))
}

impl AddIndex {
    /// Compares strings without regard to case.
    pub fn ignore_case(self) -> Self {
        self.with_option("ignore_case", true)
    }

    /// Leaves out the keys that lack any indexed field. By default, only the first field is required.
    pub fn skip_missing(self) -> Self {
        self.with_option("keep_missing", false)
    }

    /// Does not follow the JSON Pointers through arrays.
    pub fn no_arrays(self) -> Self {
        self.with_option("through_arrays", false)
    }

    /// Replaces an index of this name that has another definition.
    pub fn replace(self) -> Self {
        Self { request: self.request.flag("replace", true), ..self }
    }

    fn with_option(mut self, option: &str, is_on: bool) -> Self {
        self.definition[option] = is_on.into();
        self
    }
}

impl IntoFuture for AddIndex {
    type Output = Result<Index>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let Self { client, request, definition } = self;

        Box::pin(async move {
            let request = request.body(definition.to_string());
            client.send(&request).await?.successful()?.json()
        })
    }
}

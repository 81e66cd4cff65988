//! `/v1/buckets/{bucket}/indexes`: the indexes of a bucket, one at a time.

use http::StatusCode;
use rondo_api::indexes::{Index, IndexList};
use rondo_server::{BucketError, BucketRequest, SpaceCheck};
use rondo_storage::index::{IndexFields, IndexOptions};
use serde_json::Value;

use super::buckets::{change, failed, naming_dropped};
use crate::problem::Problem;
use crate::request::query::{Query, SupportedParams};
use crate::request::{json_body, path};
use crate::router::json;
use crate::routes::{Call, HandlerResult};

const PUT_PARAMS: SupportedParams = SupportedParams { values: &[], flags: &["replace"] };
const DEFINITION: &str = r#"an index, such as {"fields":["/status","/due"],"ignore_case":true}"#;

/// `GET /v1/buckets/{bucket}/indexes`
pub(crate) async fn list(Call { state, parts, rest, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let bucket = state.service().bucket(&names(rest)?.0);
    Ok(json(&IndexList { indexes: bucket.indexes.iter().map(|(name, index)| shown(name, index)).collect() }))
}

/// `GET /v1/buckets/{bucket}/indexes/{name}`
pub(crate) async fn read(Call { state, parts, rest, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let (bucket, name) = names(rest)?;
    let bucket = state.service().bucket(&bucket);
    Ok(json(&shown(&name, bucket.indexes.get(&name).ok_or_else(|| missing(&name))?)))
}

/// `PUT /v1/buckets/{bucket}/indexes/{name}`: adds an index, and leaves the others as they are.
pub(crate) async fn add(Call { state, parts, incoming, rest, .. }: Call<'_>) -> HandlerResult {
    let replaces = Query::parse(parts.uri.query(), &PUT_PARAMS)?.has("replace");
    let (bucket, name) = names(rest)?;
    let index = definition(&json_body::read(state, parts, incoming).await?)?;
    let mut response = json(&shown(&name, &index));
    let request = if replaces { BucketRequest::ReplaceIndex } else { BucketRequest::AddIndex };
    let changed = change(state, &bucket, request(name.clone(), index), SpaceCheck::Enforce).await?;
    if !changed.before.indexes.contains_key(&name) {
        *response.status_mut() = StatusCode::CREATED;
    }
    Ok(naming_dropped(response, &changed))
}

/// `DELETE /v1/buckets/{bucket}/indexes/{name}`: returns the dropped index, so that it can be added again.
pub(crate) async fn remove(Call { state, parts, rest, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let (bucket, name) = names(rest)?;
    let changed = change(state, &bucket, BucketRequest::DropIndex(name.clone()), SpaceCheck::Enforce).await?;
    Ok(json(&shown(&name, changed.before.indexes.get(&name).ok_or_else(|| missing(&name))?)))
}

/// The bucket and the index in `{bucket}/indexes/{name}`.
fn names(rest: &str) -> Result<(String, String), Problem> {
    let mut segments = rest.splitn(3, '/');
    let bucket = path::bucket(segments.next().unwrap_or_default())?;
    Ok((bucket, path::decode(segments.nth(1).unwrap_or_default())?.into_owned()))
}

fn definition(body: &[u8]) -> Result<IndexFields, Problem> {
    let sent: Value = json_body::parse_any(body, DEFINITION)?;
    IndexFields::try_from(sent.clone())
        .map_err(|allowed| Problem::parameter("index", &sent.to_string(), allowed.to_string()))
}

fn missing(name: &str) -> Problem {
    failed(&BucketError::NoSuchIndex(name.into()))
}

fn shown(name: &str, index: &IndexFields) -> Index {
    let IndexOptions { keep_missing, ignore_case, through_arrays } = index.options();
    let fields = index.fields().map(str::to_owned).collect();
    Index { name: name.into(), fields, keep_missing, ignore_case, through_arrays }
}

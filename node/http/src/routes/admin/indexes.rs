//! `/v1/buckets/{bucket}/indexes`: lists, adds and drops the secondary indexes of a bucket.
//!
//! The index definitions are part of the bucket properties, so a change takes the same path as any other change of
//! properties. These routes change one index and leave the others as they are.
//!
//! A handler's `rest` is the part of the path that follows `/v1/buckets/`.

use http::StatusCode;
use rondo_api::indexes::{Index, IndexList};
use rondo_server::{BucketError, BucketRequest, SpaceCheck};
use rondo_storage::index::{IndexFields, IndexOptions};
use serde_json::Value;

use super::buckets::{change_bucket, failed, with_dropped_indexes};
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
    let (bucket_name, _) = parse_path(rest)?;

    let bucket = state.service().bucket(&bucket_name);
    let indexes = bucket.indexes.iter().map(|(name, index)| describe_index(name, index)).collect();
    Ok(json(&IndexList { indexes }))
}

/// `GET /v1/buckets/{bucket}/indexes/{name}`
pub(crate) async fn read(Call { state, parts, rest, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let (bucket_name, name) = parse_path(rest)?;

    let bucket = state.service().bucket(&bucket_name);
    let index = bucket.indexes.get(&name).ok_or_else(|| no_such_index(&name))?;
    Ok(json(&describe_index(&name, index)))
}

/// `PUT /v1/buckets/{bucket}/indexes/{name}`: adds an index, or with `?replace=true` replaces one. The status is 201
/// if the name is new.
pub(crate) async fn add(Call { state, parts, incoming, rest, .. }: Call<'_>) -> HandlerResult {
    let query = Query::parse(parts.uri.query(), &PUT_PARAMS)?;
    let (bucket_name, name) = parse_path(rest)?;
    let index = parse_definition(&json_body::read(state, parts, incoming).await?)?;
    let mut response = json(&describe_index(&name, &index));

    let request = if query.has("replace") {
        BucketRequest::ReplaceIndex(name.clone(), index)
    } else {
        BucketRequest::AddIndex(name.clone(), index)
    };
    let changed = change_bucket(state, &bucket_name, request, SpaceCheck::Enforce).await?;

    if !changed.before.indexes.contains_key(&name) {
        *response.status_mut() = StatusCode::CREATED;
    }
    Ok(with_dropped_indexes(response, &changed))
}

/// `DELETE /v1/buckets/{bucket}/indexes/{name}`: returns the dropped index, so that it can be added again.
pub(crate) async fn remove(Call { state, parts, rest, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let (bucket_name, name) = parse_path(rest)?;

    let request = BucketRequest::DropIndex(name.clone());
    let changed = change_bucket(state, &bucket_name, request, SpaceCheck::Enforce).await?;

    let dropped = changed.before.indexes.get(&name).ok_or_else(|| no_such_index(&name))?;
    Ok(json(&describe_index(&name, dropped)))
}

/// Returns the two names in `{bucket}/indexes/{name}`. The index name is empty if the path ends after `indexes`.
fn parse_path(rest: &str) -> Result<(String, String), Problem> {
    let mut segments = rest.splitn(3, '/');
    let bucket = path::bucket(segments.next().unwrap_or_default())?;
    let index = path::decode(segments.nth(1).unwrap_or_default())?;
    Ok((bucket, index.into_owned()))
}

fn parse_definition(body: &[u8]) -> Result<IndexFields, Problem> {
    let sent: Value = json_body::parse_any(body, DEFINITION)?;
    IndexFields::try_from(sent.clone())
        .map_err(|allowed| Problem::parameter("index", &sent.to_string(), allowed.to_string()))
}

fn no_such_index(name: &str) -> Problem {
    failed(&BucketError::NoSuchIndex(name.into()))
}

/// An index as the API shows it.
fn describe_index(name: &str, index: &IndexFields) -> Index {
    let IndexOptions { keep_missing, ignore_case, through_arrays } = index.options();
    let fields = index.fields().map(str::to_owned).collect();
    Index { name: name.into(), fields, keep_missing, ignore_case, through_arrays }
}

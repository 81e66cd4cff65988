//! DELETE.

use http::HeaderValue;
use rondo_storage::store::Condition;
use rondo_storage::versions::Metadata;

use crate::request::conditions::Preconditions;
use crate::request::params::refuse_metadata;
use crate::request::query::{Query, SupportedParams};
use crate::request::{path, unmodified_since};
use crate::routes::kv::objects::{ObjectRequest, SIBLINGS};
use crate::routes::kv::put::{WriteContent, acknowledge, coordinate, empty};
use crate::routes::{Call, HandlerResult};
use crate::state::HttpState;
use crate::telemetry::request_timing::RequestTiming;

const PARAMS: SupportedParams = SupportedParams { values: &["r", "w", "quorum", "timeout"], flags: &[] };

/// `DELETE /v1/kv/{bucket}/{key...}`
pub(crate) async fn delete(Call { state, parts, rest, timing, .. }: Call<'_>) -> HandlerResult {
    let key = path::key(rest)?;
    let query = Query::parse(parts.uri.query(), &PARAMS)?;
    let condition = Preconditions::read(&parts.headers)?.of_change()?;
    refuse_metadata(&parts.headers)?;
    let mut asked = ObjectRequest::new(state, key, parts, &query)?;
    let condition = unmodified_since::condition(state, &mut asked, &parts.headers, condition, timing).await?;
    remove(state, &asked, condition, timing).await
}

/// Deletes the value of a key, for a plain request or for a line of a batch. Answers 204 even if there was no value.
/// `Rondo-Siblings` is the number of versions that remain.
pub(crate) async fn remove(
    state: &HttpState,
    asked: &ObjectRequest,
    condition: Option<Condition>,
    timing: &mut RequestTiming,
) -> HandlerResult {
    let writing = WriteContent { value: None, metadata: Metadata::default(), condition };
    let written = coordinate(state, asked, writing, timing).await?;
    let mut response = empty();
    acknowledge(&mut response, asked, &written);
    if written.siblings > 0 {
        response.headers_mut().insert(SIBLINGS, HeaderValue::from(written.siblings));
    }
    Ok(response)
}

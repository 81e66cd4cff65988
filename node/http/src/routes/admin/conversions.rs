//! `/v1/buckets/{bucket}/conversion`: gives a bucket with data another kind, or a linearizable one another N.

use std::sync::Arc;

use http::StatusCode;
use rondo_server::Cancellation;
use rondo_storage::Key;

use super::buckets::failed;
use super::command::{IGNORE_SPACE, space_check};
use crate::auth::audit::AuditedRequest;
use crate::problem::Problem;
use crate::request::query::{Query, SupportedParams};
use crate::request::{json_body, path};
use crate::router::json;
use crate::routes::{Call, HandlerResult};
use crate::state::HttpState;

const ALLOWED: &str = r#"a JSON object with any of the fields mode, conflict and n, such as {"conflict":"merge"}"#;

/// `GET /v1/buckets/{bucket}/conversion`: how far the conversion has come.
pub(crate) async fn read(Call { state, parts, rest, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    Ok(json(&state.service().conversion_status(&bucket_name(state, rest)?)))
}

/// `POST /v1/buckets/{bucket}/conversion`: begins a conversion. With `plan`, it only checks some keys.
pub(crate) async fn begin(Call { state, parts, incoming, rest, .. }: Call<'_>) -> HandlerResult {
    let query =
        Query::parse(parts.uri.query(), &SupportedParams { values: &["after"], flags: &["plan", IGNORE_SPACE] })?;
    let name = bucket_name(state, rest)?;
    let fields = json_body::parse(&json_body::read(state, parts, incoming).await?, ALLOWED)?;
    let (service, space, after) = (state.service(), space_check(&query), query.get("after"));

    if query.has("plan") {
        if let Some(after) = after {
            Key::new(&name, after).map_err(|_| Problem::parameter("after", after, "the `next` of a plan"))?;
        }
        let plan = service.plan_conversion(&name, &fields, after.map(String::from), space).await;
        return Ok(json(&plan.map_err(|error| failed(&error))?));
    }
    if let Some(after) = after {
        return Err(Problem::parameter("after", after, "after only with plan: a conversion takes all keys"));
    }

    service.begin_conversion(&name, fields, space).await.map_err(|error| failed(&error))?;
    let mut response = json(&service.conversion_status(&name));
    *response.status_mut() = StatusCode::ACCEPTED;
    Ok(response)
}

/// `DELETE /v1/buckets/{bucket}/conversion`: opens the bucket before its conversion has ended.
pub(crate) async fn cancel(Call { state, parts, rest, .. }: Call<'_>) -> HandlerResult {
    let query = Query::parse(parts.uri.query(), &SupportedParams { values: &[], flags: &["accept_loss"] })?;
    let name = bucket_name(state, rest)?;
    let cancellation = if query.has("accept_loss") { Cancellation::AcceptingLoss } else { Cancellation::Harmless };
    let by = parts.extensions.get::<Arc<AuditedRequest>>().map(|request| request.by()).unwrap_or_default();

    state.service().cancel_conversion(&name, cancellation, by).await.map_err(|error| failed(&error))?;
    Ok(json(&state.service().conversion_status(&name)))
}

fn bucket_name(state: &HttpState, rest: &str) -> Result<String, Problem> {
    let name = path::bucket(rest.split('/').next().unwrap_or_default())?;
    path::check_upgraded(state, &name)?;
    Ok(name)
}

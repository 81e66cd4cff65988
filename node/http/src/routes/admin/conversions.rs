//! `/v1/buckets/{bucket}/conversion`: plans, starts, shows and cancels the conversion of a bucket.
//!
//! A conversion changes a bucket's *kind*, which an ordinary update cannot change while the bucket has data: its
//! `mode`, its `conflict` rule, or the N of a linearizable bucket. The cluster rewrites the keys in the background, and
//! the bucket is closed to clients meanwhile.
//!
//! The keys are first copied to an internal staging bucket. The bucket then takes its new kind, and the keys are
//! written back.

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

const BEGIN_PARAMS: SupportedParams = SupportedParams { values: &["after"], flags: &["plan", IGNORE_SPACE] };
/// Describes a valid body, for the response to an invalid one.
const ALLOWED: &str = r#"a JSON object with any of the fields mode, conflict and n, such as {"conflict":"merge"}"#;

/// `GET /v1/buckets/{bucket}/conversion`: the progress of the conversion.
pub(crate) async fn read(Call { state, parts, rest, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    let name = bucket_name(state, rest)?;
    Ok(json(&state.service().conversion_status(&name)))
}

/// `POST /v1/buckets/{bucket}/conversion`: begins a conversion.
///
/// With `?plan=true` it changes nothing, and checks one page of keys. To check the next page, the client passes the
/// plan's `next` as `after`.
pub(crate) async fn begin(Call { state, parts, incoming, rest, .. }: Call<'_>) -> HandlerResult {
    let query = Query::parse(parts.uri.query(), &BEGIN_PARAMS)?;
    let name = bucket_name(state, rest)?;
    let fields = json_body::parse(&json_body::read(state, parts, incoming).await?, ALLOWED)?;

    let service = state.service();
    // Whether to refuse a conversion whose data would not fit on the disks. `?ignore_space=true` turns this off.
    let space = space_check(&query);
    let after = query.get("after");

    if query.has("plan") {
        if let Some(after) = after
            && Key::new(&name, after).is_err()
        {
            return Err(Problem::parameter("after", after, "the `next` of a plan"));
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

/// `DELETE /v1/buckets/{bucket}/conversion`: cancels a conversion, and reopens the bucket.
///
/// Once the bucket has its new kind, this needs `?accept_loss=true`, because the keys that have not been written back
/// yet are lost.
pub(crate) async fn cancel(Call { state, parts, rest, .. }: Call<'_>) -> HandlerResult {
    let query = Query::parse(parts.uri.query(), &SupportedParams { values: &[], flags: &["accept_loss"] })?;
    let name = bucket_name(state, rest)?;
    let cancellation = if query.has("accept_loss") { Cancellation::AcceptingLoss } else { Cancellation::Harmless };
    let by = parts.extensions.get::<Arc<AuditedRequest>>().map(|request| request.by()).unwrap_or_default();

    state.service().cancel_conversion(&name, cancellation, by).await.map_err(|error| failed(&error))?;
    Ok(json(&state.service().conversion_status(&name)))
}

/// Reads the bucket's name from `{bucket}/conversion`.
fn bucket_name(state: &HttpState, rest: &str) -> Result<String, Problem> {
    let name = path::bucket(rest.split('/').next().unwrap_or_default())?;
    // Refuses a grouped bucket until the cluster version supports groups.
    path::check_upgraded(state, &name)?;
    Ok(name)
}

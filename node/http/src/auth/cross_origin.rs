//! Web pages of other origins may use this node from a browser only if `cors_origins` lists their origin (CORS).
//!
//! Before most requests to another origin, a browser asks for permission with a *preflight* request, to which
//! [`answered`] responds. Some POSTs are sent without a preflight, so [`check_post`] refuses those.

use std::convert::Infallible;
use std::time::Duration;

use http::header::{CONTENT_TYPE, ORIGIN};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response};
use tower::{Layer, ServiceExt, service_fn};
use tower_http::cors::{AllowHeaders, AllowOrigin, CorsLayer, ExposeHeaders};

use crate::problem::{Kind, Problem};
use crate::router::Stream;

/// A browser sends a preflight request before a page posts one of these types to another origin.
const PREFLIGHTED_TYPES: [&str; 2] = ["application/json", "application/x-ndjson"];
/// How long a browser may cache the response to a preflight request.
const PREFLIGHT_MAX_AGE: Duration = Duration::from_secs(3_600);

/// The CORS layer for these origins. `*` allows every origin. `None` if the list is empty.
pub(crate) fn allowing(origins: &[String]) -> Option<CorsLayer> {
    if origins.is_empty() {
        return None;
    }

    let allowed = if origins.iter().any(|origin| origin == "*") {
        AllowOrigin::any()
    } else {
        AllowOrigin::list(origins.iter().filter_map(|origin| HeaderValue::from_bytes(origin.as_bytes()).ok()))
    };

    let layer = CorsLayer::new()
        .allow_origin(allowed)
        .allow_methods([Method::GET, Method::HEAD, Method::PUT, Method::PATCH, Method::POST, Method::DELETE])
        .max_age(PREFLIGHT_MAX_AGE)
        .allow_headers(AllowHeaders::mirror_request())
        .expose_headers(ExposeHeaders::any());
    Some(layer)
}

/// Refuses a POST that any web page can make a browser send without a preflight, such as that of a form.
///
/// The page could not read the response, but the request would have its effect. The other methods that change something
/// always need a preflight.
pub(crate) fn check_post(allowed_origins: &[String], parts: &Parts) -> Result<(), Problem> {
    if parts.method != Method::POST {
        return Ok(());
    }

    // A browser adds `Origin` to every POST to another origin.
    let Some(origin) = parts.headers.get(ORIGIN) else { return Ok(()) };
    if allowed_origins.iter().any(|allowed| allowed == "*" || origin == allowed) {
        return Ok(());
    }

    let content_type = parts.headers.get(CONTENT_TYPE).map(HeaderValue::as_bytes).unwrap_or_default();
    let content_type = String::from_utf8_lossy(content_type);
    let media_type = content_type.split(';').next().unwrap_or_default().trim();
    if PREFLIGHTED_TYPES.iter().any(|preflighted| media_type.eq_ignore_ascii_case(preflighted)) {
        return Ok(());
    }

    let types = PREFLIGHTED_TYPES.join(" or ");
    let detail = format!("a web page whose origin is not in cors_origins must post {types}");
    Err(Problem::new(Kind::MediaType, detail).naming("Content-Type", &content_type).allowing(&types))
}

/// Responds to a preflight request. Passes any other request to `handle`, and adds the headers that let the page read
/// the response.
pub(crate) async fn answered<B: Send, F>(
    layer: &CorsLayer,
    request: Request<B>,
    handle: impl Fn(Request<B>) -> F,
) -> Response<Stream>
where
    F: Future<Output = Response<Stream>>,
{
    let handler = service_fn(|request| async { Ok::<_, Infallible>(handle(request).await) });
    match layer.layer(handler).oneshot(request).await {
        Ok(response) => response,
        Err(impossible) => match impossible {},
    }
}

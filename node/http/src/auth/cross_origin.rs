//! Web pages of other origins may use this node from a browser only if `cors_origins` lists their origin (CORS).

use std::convert::Infallible;
use std::time::Duration;

use http::header::{CONTENT_TYPE, ORIGIN};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response};
use tower::{Layer, ServiceExt, service_fn};
use tower_http::cors::{AllowHeaders, AllowOrigin, CorsLayer, ExposeHeaders};

use crate::problem::{Kind, Problem};
use crate::router::Stream;

/// Before a page posts one of these types to another origin, its browser asks for permission.
const ASKED_FOR: [&str; 2] = ["application/json", "application/x-ndjson"];
/// How long a browser may keep the answer to a preflight request.
const ASKED_AGAIN_AFTER: Duration = Duration::from_secs(3_600);

/// The CORS layer for these origins. `*` allows every origin. `None` if the list is empty.
pub(crate) fn allowing(origins: &[String]) -> Option<CorsLayer> {
    let listed = origins.iter().filter_map(|origin| HeaderValue::from_bytes(origin.as_bytes()).ok());
    let allowed = match origins {
        [] => return None,
        origins if origins.iter().any(|origin| origin == "*") => AllowOrigin::any(),
        _ => AllowOrigin::list(listed),
    };
    let methods = [Method::GET, Method::HEAD, Method::PUT, Method::PATCH, Method::POST, Method::DELETE];
    let layer = CorsLayer::new().allow_origin(allowed).allow_methods(methods).max_age(ASKED_AGAIN_AFTER);
    Some(layer.allow_headers(AllowHeaders::mirror_request()).expose_headers(ExposeHeaders::any()))
}

/// Refuses a POST that any web page can make a browser send, such as that of a form. The page could not read the response,
/// but the request would have its effect. For other methods that change something, a browser always asks first.
pub(crate) fn check_post(allowed: &[String], parts: &Parts) -> Result<(), Problem> {
    if parts.method != Method::POST {
        return Ok(());
    }
    let Some(origin) = parts.headers.get(ORIGIN) else { return Ok(()) };
    let sent = String::from_utf8_lossy(parts.headers.get(CONTENT_TYPE).map_or(&[], HeaderValue::as_bytes));
    let essence = sent.split(';').next().unwrap_or_default().trim();
    let was_asked = ASKED_FOR.iter().any(|asked_for| essence.eq_ignore_ascii_case(asked_for));
    if was_asked || allowed.iter().any(|allowed| allowed == "*" || origin == allowed) {
        return Ok(());
    }
    let types = ASKED_FOR.join(" or ");
    let detail = format!("a web page whose origin is not in cors_origins must post {types}");
    Err(Problem::new(Kind::MediaType, detail).naming("Content-Type", &sent).allowing(&types))
}

/// Answers a preflight request, or the request itself with the headers that let the page read the response.
pub(crate) async fn answered<B: Send, F>(
    layer: &CorsLayer,
    request: Request<B>,
    answer: impl Fn(Request<B>) -> F,
) -> Response<Stream>
where
    F: Future<Output = Response<Stream>>,
{
    let plain = service_fn(|request| async { Ok::<_, Infallible>(answer(request).await) });
    match layer.layer(plain).oneshot(request).await {
        Ok(response) => response,
        Err(impossible) => match impossible {},
    }
}

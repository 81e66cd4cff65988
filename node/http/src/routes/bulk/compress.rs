//! Compresses the responses to listings and batches, which can be long. The router wraps those routes in
//! [`compressed`].

use std::convert::Infallible;

use http::{Request, Response};
use tower::{Layer, ServiceExt, service_fn};
use tower_http::CompressionLevel;
use tower_http::compression::CompressionLayer;

use crate::router::{Stream, boxed};

/// Runs `handler`, and compresses its response with the best encoding that the request accepts. Uses the fastest level,
/// because the worker thread serves other requests too.
pub(crate) async fn compressed<B: Send, F>(request: Request<B>, handler: impl Fn(Request<B>) -> F) -> Response<Stream>
where
    F: Future<Output = Response<Stream>>,
{
    let layer = CompressionLayer::new().quality(CompressionLevel::Fastest);
    let uncompressed = service_fn(|request| async { Ok::<_, Infallible>(handler(request).await) });

    match layer.layer(uncompressed).oneshot(request).await {
        Ok(response) => response.map(boxed),
        Err(impossible) => match impossible {},
    }
}

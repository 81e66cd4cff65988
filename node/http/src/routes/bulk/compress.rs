//! Compresses the responses to listings and batches, which can be long.

use std::convert::Infallible;

use http::{Request, Response};
use tower::{Layer, ServiceExt, service_fn};
use tower_http::CompressionLevel;
use tower_http::compression::CompressionLayer;

use crate::router::{Stream, boxed};

/// Compresses the response with the best encoding that the request accepts. Uses the fastest level, because the worker
/// thread serves other requests too.
pub(crate) async fn compressed<B: Send, F>(request: Request<B>, answer: impl Fn(Request<B>) -> F) -> Response<Stream>
where
    F: Future<Output = Response<Stream>>,
{
    let layer = CompressionLayer::new().quality(CompressionLevel::Fastest);
    let plain = service_fn(|request| async { Ok::<_, Infallible>(answer(request).await) });
    match layer.layer(plain).oneshot(request).await {
        Ok(response) => response.map(boxed),
        Err(impossible) => match impossible {},
    }
}

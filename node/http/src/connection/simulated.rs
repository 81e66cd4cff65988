//! Serves a client connection in the simulator.
//!
//! The simulator calls this in place of `serve_connection`. Its clients speak HTTP/1 over an in-memory pipe, so their
//! requests pass through the same router and handlers as real ones.

use std::convert::Infallible;
use std::sync::Arc;

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rondo_host::simulated::BoxFuture;
use tokio::io::DuplexStream;

use crate::router::Http;

/// Answers the requests in a pipe until it ends, without the limits of a real connection.
pub fn serve_simulated(pipe: DuplexStream, http: Arc<Http>) -> BoxFuture<'static, ()> {
    let service = service_fn(move |request| {
        let http = http.clone();
        async move { Ok::<_, Infallible>(http.answer(request, None).await) }
    });

    let connection = http1::Builder::new().header_read_timeout(None).serve_connection(TokioIo::new(pipe), service);
    Box::pin(async move { drop(connection.await) })
}

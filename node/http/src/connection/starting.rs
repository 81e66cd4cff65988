//! Serves the client port of a node that has not opened its store yet, as while it migrates its data.
//!
//! The ordinary server needs the store. This small one takes its place and responds to health checks, so that an
//! orchestrator such as Kubernetes leaves the node running until it has finished.
//!
//! `/livez` asks whether the process is alive, and `/readyz` whether it can serve clients.

use std::convert::Infallible;
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response};
use http_body_util::Full;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rondo_tls::TlsIdentity;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;

use crate::connection::BUFFER_BYTES_MAX;
use crate::connection::timer::client_timeout;
use crate::problem::{Kind, Problem};
use crate::router::{json, with_type};
use crate::state::SharedHttpState;
use crate::telemetry::request_id::RequestIds;

/// Answers `/livez` with 200, and all else with a 503 that says what the node waits for. Runs until it is dropped. A
/// connection takes one request, within the time limit for a head.
pub async fn serve_starting(
    listener: TcpListener,
    http: &SharedHttpState,
    tls: Option<&TlsIdentity>,
    waiting_for: impl Fn() -> String,
) {
    // The sender stays alive and never signals, so the accept loop runs until this future is dropped.
    let (_open, closed) = watch::channel(false);
    let ids = RequestIds::new(std::process::id().into());

    let dispatch = |stream, permit: crate::ConnectionPermit| {
        let responder = Responder { waiting_for: waiting_for(), request_id: ids.request_id() };
        let acceptor = tls.map(only_http1);
        let serving = client_timeout(http.limits.head_timeout(), responder.accept(stream, acceptor));

        tokio::spawn(async move {
            tokio::select! {
                _ = serving => {}
                // The node is at its limit on connections, and a new one takes the place of this one.
                () = permit.close_requested() => {}
            }
        });
    };
    crate::accept(listener, http, closed, dispatch).await;
}

/// A TLS acceptor that does not offer HTTP/2, which this server does not speak.
fn only_http1(identity: &TlsIdentity) -> TlsAcceptor {
    let mut config = Arc::unwrap_or_clone(identity.current().server.clone());
    config.alpn_protocols.clear();
    Arc::new(config).into()
}

/// Responds to the one request of a connection.
struct Responder {
    /// What the node was waiting for when the connection arrived.
    waiting_for: String,
    request_id: String,
}

impl Responder {
    async fn accept(self, stream: std::net::TcpStream, tls: Option<TlsAcceptor>) -> std::io::Result<()> {
        let stream = TcpStream::from_std(stream)?;
        match tls {
            Some(tls) => self.serve(tls.accept(stream).await?).await,
            None => self.serve(stream).await,
        }
    }

    async fn serve(self, stream: impl AsyncRead + AsyncWrite + Unpin) -> std::io::Result<()> {
        let service = service_fn(move |request| {
            let mut response = self.answer(&request);
            if let Ok(id) = HeaderValue::from_str(&self.request_id) {
                response.headers_mut().insert("x-request-id", id);
            }
            std::future::ready(Ok::<_, Infallible>(response))
        });

        let mut builder = http1::Builder::new();
        builder.header_read_timeout(None).max_buf_size(BUFFER_BYTES_MAX).keep_alive(false);
        builder.serve_connection(TokioIo::new(stream), service).await.map_err(std::io::Error::other)
    }

    fn answer(&self, request: &Request<Incoming>) -> Response<Full<Bytes>> {
        let is_read = [Method::GET, Method::HEAD].contains(request.method());
        let is_verbose = request.uri().query().is_some_and(|query| query.starts_with("verbose"));

        match request.uri().path() {
            "/livez" if is_read => with_type("text/plain; charset=utf-8", "ok\n"),
            "/readyz" if is_read && is_verbose => {
                let waiting_for = Some(self.waiting_for.clone());
                let mut response = json(&rondo_api::Readiness { waiting_for, ..Default::default() });
                *response.status_mut() = Kind::NotReady.status();
                response
            }
            _ => {
                let mut problem = Problem::new(Kind::NotReady, format!("waiting for {}", self.waiting_for));
                if !is_read {
                    problem = problem.outcome(rondo_coordinator::Outcome::NotApplied);
                }
                problem.respond(&self.request_id)
            }
        }
    }
}

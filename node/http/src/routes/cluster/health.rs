//! The routes that infrastructure polls: `/livez` and `/readyz` for orchestrators and load balancers, and `/metrics`
//! for Prometheus. They use only what this node already knows, and ask no other node.

use std::collections::BTreeMap;

use bytes::Bytes;
use http::header::ACCEPT;
use http::{HeaderMap, Response};
use http_body_util::Full;
use rondo_metrics::Format;
use rondo_server::Readiness;

use crate::auth::access;
use crate::connection::dismissal;
use crate::problem::{Kind, Problem};
use crate::request::query::{Query, SupportedParams};
use crate::router::{json, with_type};
use crate::routes::{Call, HandlerResult};
use crate::state::HttpState;
use crate::telemetry::cluster_metrics::ClusterMetrics;

/// `GET /livez`: responds with 200 and checks nothing. If the result depended on load or on other nodes, an
/// orchestrator would kill healthy nodes.
pub(crate) async fn live(Call { parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;
    Ok(with_type("text/plain; charset=utf-8", "ok\n"))
}

/// `GET /readyz`: responds with 200 if clients should send requests to this node, and with 503 otherwise.
pub(crate) async fn ready(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    let query = Query::parse(parts.uri.query(), &SupportedParams { values: &[], flags: &["verbose"] })?;
    let readiness = dismissal::readiness(state.service());

    if query.get("verbose").is_some() {
        return Ok(verbose_readiness(state, &readiness, &parts.headers));
    }
    match readiness {
        Readiness::Ready => Ok(with_type("text/plain; charset=utf-8", "ready\n")),
        Readiness::Waiting(what) => Err(Problem::new(Kind::NotReady, format!("waiting for {what}"))),
        Readiness::Draining => Err(state.not_ready()),
    }
}

/// The response to `/readyz?verbose=true`. It has the same status as the plain response, and a JSON body.
fn verbose_readiness(state: &HttpState, readiness: &Readiness, headers: &HeaderMap) -> Response<Full<Bytes>> {
    // The probe needs no access token, but the details about the disk and about other nodes do.
    let may_see_details = access::may_see_details(state, headers);
    let service = state.service();
    let view = service.view();

    let mut body = rondo_api::Readiness {
        ready: *readiness == Readiness::Ready,
        draining: *readiness == Readiness::Draining,
        waiting_for: match readiness {
            Readiness::Waiting(what) => Some(what.clone()),
            _ => None,
        },
        cluster_formed: view.is_some(),
        epoch: view.as_ref().map(|view| view.topology().epoch().0),
        members: view.map_or(0, |view| view.topology().members().len()),
        disk_trouble: service.disk_trouble(),
        unresolved_names: BTreeMap::new(),
    };
    if may_see_details {
        body.unresolved_names = service.overview().unresolved_names();
    } else {
        body.disk_trouble = None;
    }

    let mut response = json(&body);
    if !body.ready {
        *response.status_mut() = state.not_ready().kind().status();
    }
    response
}

/// `GET /metrics`: in the OpenMetrics format if the client accepts it, and otherwise in the Prometheus text format.
pub(crate) async fn metrics(Call { state, parts, .. }: Call<'_>) -> HandlerResult {
    Query::parse(parts.uri.query(), &SupportedParams::NONE)?;

    let mut accepted = parts.headers.get_all(ACCEPT).iter().filter_map(|value| value.to_str().ok());
    let accepts_open_metrics = accepted.any(|value| value.contains("application/openmetrics-text"));
    let format = if accepts_open_metrics { Format::OpenMetrics } else { Format::Prometheus };

    let text = state.metrics().render(ClusterMetrics::of(state), format);
    Ok(with_type(format.content_type(), text))
}

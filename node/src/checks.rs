//! Checks of what belongs to the process and not to its server: certificates, traces, the log, and folders that were set aside.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jiff::Timestamp;
use rondo_api::Check;
use rondo_metrics::Metrics;
use rondo_server::Server;
use rondo_storage::store::folders_set_aside;
use rondo_tls::TlsIdentity;

use crate::log::STDERR;

/// Interval at which a node looks whether a folder that was set aside is still there.
const ASIDE_INTERVAL: Duration = Duration::from_secs(1);

/// Checks that traces and the log reach their readers. `name` is that of this node.
pub(crate) fn add_exports(server: &Server, metrics: &Metrics, name: &str) {
    metrics.register_total("trace_spans_lost", "Spans whose export has failed", rondo_traces::lost_total);
    metrics.register_total("log_lines_dropped", "Lines that stderr did not take", || STDERR.dropped_total());
    let traces =
        Check::Export.advice(format!("{name} cannot export its traces"), "See the node's log for the cause: rondo log");
    server.add_check(move || rondo_traces::is_failing().then(|| traces.clone()));
    let remedy = "Restart the program that reads its stderr. rondo log shows the latest lines";
    let log = Check::Export.advice(format!("the program that reads the log of {name} has stalled"), remedy);
    server.add_check(move || STDERR.is_stalled().then(|| log.clone()));
}

/// Checks that no member with the same keys runs on the machine of this pod. Elsewhere, zones say what fails together.
pub(crate) fn add_machine(server: &Server) {
    let Some(machine) = std::env::var("KUBERNETES_NODE_NAME").ok().filter(|name| !name.is_empty()) else { return };
    let service = server.service();
    service.overview().set_machine(machine);
    tokio::spawn(async move { service.overview().watch_machines().await });
}

/// Checks the certificate in use that ends first.
pub(crate) fn add_certificates(
    server: &Server,
    metrics: &Metrics,
    name: &str,
    clients: Option<Arc<TlsIdentity>>,
    warning_days: u16,
) {
    let peers = server.peer_certificates();
    let first = move || {
        let clients = clients.iter().map(|port| (port.current().expires_s, "the certificate"));
        let peers = peers.iter().map(|files| files.current());
        let peers = peers
            .flat_map(|of| [(of.expires_s, "the peer certificate"), (of.authority_expires_s, "the CA certificate")]);
        clients.chain(peers).min()
    };
    if first().is_none() {
        return;
    }
    let (read, help) = (first.clone(), "When the first certificate in use expires, since 1970");
    metrics.register_gauge("certificate_expiry_timestamp_seconds", help, None, move || {
        read().unwrap_or_default().0 as f64
    });
    let (name, logged) = (name.to_owned(), Cell::new(String::new()));
    server.add_check(move || {
        let now_s = Timestamp::now().as_second();
        let (end_s, what) = first().filter(|(end_s, _)| *end_s < now_s + i64::from(warning_days) * 86_400)?;
        let verb = if end_s < now_s { "expired" } else { "expires" };
        let problem = format!("{what} of {name} {verb} at {}", Timestamp::from_second(end_s).ok()?);
        if logged.replace(problem.clone()) != problem {
            tracing::warn!("{problem}");
        }
        Some(
            Check::Certificate
                .advice(problem, "Renew it, for example with rondo cert. The node does not need a restart"),
        )
    });
}

/// Reports the folders of earlier nodes that were given up with their data, until an operator removes them. Only a start sets
/// one aside.
pub(crate) fn add_set_aside(server: &Server, name: &str, data_dir: &Path) {
    for folder in folders_set_aside(data_dir).unwrap_or_default() {
        let shown = folder.file_name().unwrap_or_default().display();
        let advice = Check::Aside.advice(
            format!("the data directory of {name} contains {shown}, which holds the data of a former member"),
            "If it holds the only copy of any writes, recover them with rondo restore --disks. Then delete that \
             directory",
        );
        let is_there = Arc::new(AtomicBool::new(true));
        let checked = is_there.clone();
        server.add_check(move || checked.load(Ordering::Relaxed).then(|| advice.clone()));
        // A check must not wait for the disk.
        std::thread::spawn(move || {
            while folder.try_exists().unwrap_or(true) {
                std::thread::sleep(ASIDE_INTERVAL);
            }
            is_there.store(false, Ordering::Relaxed);
        });
    }
}

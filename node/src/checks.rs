//! Health checks on the process around the server: its log, traces, machine, certificates and data directory.
//!
//! A check is a function that returns a [`Problem`] while something is wrong. The server runs the checks when it
//! reports the node's health. Each function here is called once at startup, and registers checks and related metrics.
//! `name` is always this node's name.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use jiff::Timestamp;
use rondo_metrics::Metrics;
use rondo_server::{Certificate, Problem, Server};
use rondo_storage::store::folders_set_aside;
use rondo_tls::TlsIdentity;

use crate::log::STDERR;

/// How often a node checks whether a folder that was set aside still exists.
const SET_ASIDE_POLL_INTERVAL: Duration = Duration::from_secs(1);
const SECONDS_PER_DAY: i64 = 86_400;

/// Checks that traces reach their collector, and that the log reaches the reader of stderr.
pub(crate) fn add_exports(server: &Server, metrics: &Metrics, name: &str) {
    metrics.register_total("trace_spans_lost", "Spans whose export has failed", rondo_traces::lost_total);
    metrics.register_total("log_lines_dropped", "Lines that stderr did not take", || STDERR.dropped_total());

    let traces_lost = Problem::TracesLost { member: name.into() };
    server.add_check(move || rondo_traces::is_failing().then(|| traces_lost.clone()));

    let log_stalled = Problem::LogStalled { member: name.into() };
    server.add_check(move || STDERR.is_stalled().then(|| log_stalled.clone()));
}

/// Checks that no other replica of this pod's keys runs on the same machine, where one failure would take down both.
///
/// Outside Kubernetes there is no such check, because zones say which nodes fail together.
pub(crate) fn add_machine(server: &Server) {
    let Ok(machine) = std::env::var("KUBERNETES_NODE_NAME") else { return };
    if machine.is_empty() {
        return;
    }

    let service = server.service();
    // Members tell each other their machines, and the task below compares them.
    service.overview().set_machine(machine);
    tokio::spawn(async move { service.overview().watch_machines().await });
}

/// Checks that no certificate in use expires within `warning_days`. Does nothing if the node does not use TLS.
pub(crate) fn add_certificates(
    server: &Server,
    metrics: &Metrics,
    name: &str,
    client_tls: Option<Arc<TlsIdentity>>,
    warning_days: u16,
) {
    // Certificates are reloaded while the node runs, so the gauge and the check look them up each time.
    let peer_tls = server.peer_certificates();
    let first_expiry = move || {
        let client = client_tls.as_ref().map(|tls| tls.current());
        let peer = peer_tls.as_ref().map(|tls| tls.current());
        let expiries = [
            client.map(|client| (client.expires_s, Certificate::Client)),
            peer.as_ref().map(|peer| (peer.expires_s, Certificate::Peer)),
            peer.as_ref().map(|peer| (peer.authority_expires_s, Certificate::Authority)),
        ];
        expiries.into_iter().flatten().min()
    };
    if first_expiry().is_none() {
        return;
    }

    let expiry_for_gauge = first_expiry.clone();
    let help = "When the first certificate in use expires, since 1970";
    metrics.register_gauge("certificate_expiry_timestamp_seconds", help, None, move || {
        expiry_for_gauge().map_or(0.0, |(at_s, _)| at_s as f64)
    });

    let name = name.to_owned();
    let last_logged = Cell::new(None);
    server.add_check(move || {
        let now_s = Timestamp::now().as_second();
        let (at_s, certificate) = first_expiry()?;
        if at_s >= now_s + i64::from(warning_days) * SECONDS_PER_DAY {
            return None;
        }

        let has_expired = at_s < now_s;
        let problem = Problem::CertificateExpires { member: name.clone(), certificate, at_s, has_expired };

        // The check runs again and again, but logs the problem only when it changes.
        let previous = last_logged.replace(Some(problem.clone()));
        if previous.as_ref() != Some(&problem) {
            tracing::warn!("{problem}");
        }
        Some(problem)
    });
}

/// Reports each folder that was set aside in the data directory, until an operator removes it.
///
/// Such a folder holds the data of a former member that did not pass it on, so it may have the only copy of some
/// writes. Folders are set aside only at startup, so it is enough to list them once.
pub(crate) fn add_set_aside(server: &Server, name: &str, data_dir: &Path) {
    for folder in folders_set_aside(data_dir).unwrap_or_default() {
        let folder_name = folder.file_name().unwrap_or_default().display();
        let problem = Problem::DataSetAside { member: name.into(), folder: folder_name.to_string() };

        // A check must not wait for the disk. It therefore reads a flag, which a thread clears when the folder is gone.
        let exists = Arc::new(AtomicBool::new(true));
        let exists_for_check = exists.clone();
        server.add_check(move || exists_for_check.load(Ordering::Relaxed).then(|| problem.clone()));

        std::thread::spawn(move || {
            while folder.try_exists().unwrap_or(true) {
                std::thread::sleep(SET_ASIDE_POLL_INTERVAL);
            }
            exists.store(false, Ordering::Relaxed);
        });
    }
}

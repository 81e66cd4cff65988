//! Configures the HTTP connection to the trace collector.
//!
//! The OpenTelemetry library reads most `OTEL_*` environment variables itself. This file reads those that decide
//! whether traces are exported at all, and those for the HTTP client: its timeout and its certificates.

use std::error::Error;
use std::time::Duration;

use opentelemetry_otlp::{Protocol, SpanExporter, WithExportConfig as _, WithHttpConfig as _};
use reqwest::blocking::Client;
use reqwest::{Certificate, Identity};

/// The URL path at which a collector accepts traces.
const TRACES_PATH: &str = "/v1/traces";

/// The default timeout of an export, as OpenTelemetry specifies it.
const DEFAULT_TIMEOUT_MS: u64 = 10_000;

/// Reads an environment variable. An empty variable counts as not set.
pub(crate) fn variable(name: &str) -> Option<String> {
    let value = std::env::var(name).ok()?;
    let value = value.trim();
    if value.is_empty() { None } else { Some(value.to_owned()) }
}

/// Reads an option of the exporter. The variable for traces takes precedence over the one for all kinds of telemetry.
fn exporter_option(name: &str) -> Option<String> {
    variable(&format!("OTEL_EXPORTER_OTLP_TRACES_{name}")).or_else(|| variable(&format!("OTEL_EXPORTER_OTLP_{name}")))
}

fn is_set_to(value: Option<String>, word: &str) -> bool {
    value.is_some_and(|value| value.eq_ignore_ascii_case(word))
}

/// Builds an exporter for the collector at `endpoint`, or else for the one that the environment names. Returns `None`
/// if no collector is named, or if traces are turned off.
pub(crate) fn build_exporter(endpoint: Option<&str>) -> Result<Option<SpanExporter>, Box<dyn Error>> {
    if is_set_to(variable("OTEL_SDK_DISABLED"), "true") || is_set_to(variable("OTEL_TRACES_EXPORTER"), "none") {
        return Ok(None);
    }

    let mut builder = SpanExporter::builder().with_http().with_protocol(Protocol::HttpBinary);
    if let Some(endpoint) = endpoint {
        // The endpoint may be given with or without the path.
        let base = endpoint.trim_end_matches('/').trim_end_matches(TRACES_PATH);
        builder = builder.with_endpoint([base, TRACES_PATH].concat());
    } else {
        // The library takes the endpoint from the environment, so this only checks that there is a usable one.
        if exporter_option("ENDPOINT").is_none() {
            return Ok(None);
        }
        if is_set_to(exporter_option("PROTOCOL"), "grpc") {
            return Err("OTEL_EXPORTER_OTLP_PROTOCOL is grpc, but Rondo speaks http/protobuf (port 4318)".into());
        }
    }

    let exporter = builder.with_http_client(http_client()?).build()?;
    Ok(Some(exporter))
}

#[allow(deprecated, reason = "as in `rondo-tls`: `ring` has far less C code to compile")]
fn http_client() -> Result<Client, Box<dyn Error>> {
    // An error only means that the process already has a default crypto provider.
    drop(tokio_rustls::rustls::crypto::ring::default_provider().install_default());

    let timeout_ms = exporter_option("TIMEOUT").and_then(|text| text.parse().ok()).filter(|ms| *ms > 0);
    let timeout = Duration::from_millis(timeout_ms.unwrap_or(DEFAULT_TIMEOUT_MS));
    let mut builder = Client::builder().timeout(timeout);

    if let Some(authorities_file) = exporter_option("CERTIFICATE") {
        let authorities = read_pem(&authorities_file)?;
        builder = builder.tls_certs_only(Certificate::from_pem_bundle(authorities.as_bytes())?);
    }

    if let Some(certificate_file) = exporter_option("CLIENT_CERTIFICATE")
        && let Some(key_file) = exporter_option("CLIENT_KEY")
    {
        let certificate = read_pem(&certificate_file)?;
        let key = read_pem(&key_file)?;
        let identity = Identity::from_pem([certificate, key].join("\n").as_bytes())?;
        builder = builder.identity(identity);
    }

    Ok(builder.build()?)
}

fn read_pem(file: &str) -> Result<String, String> {
    rondo_text::read_pem(file.as_ref()).map_err(|error| format!("{file}: {error}"))
}
